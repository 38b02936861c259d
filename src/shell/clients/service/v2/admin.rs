//! Users, roles, changes of members, and the log level in the v2 API.

use bytes::Bytes;
use ringd_storage::payload::AuthWrite;
use ringd_storage::payload::command::Command;

use crate::api::router::{Method, MethodVerdict, Route};
use crate::api::v2::auth::{self, INSUFFICIENT, INVALID_PATH};
use crate::api::v2::members::{self, INTERNAL, MessageError};
use crate::config::url::Url;
use crate::core::cluster::membership::{MemberChange, MemberRejection};
use crate::core::event::ClientToken;
use crate::core::input::Input;
use crate::core::node::admission::{ClientWrite, Obstacle, Verdict};
use crate::core::outcome::{ProposalFailure, ProposalOutcome};
use crate::core::v2::auth::V2AuthRejection;
use crate::shell::auth::credentials::Api;
use crate::shell::auth::identity::Proofs;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::failure::NO_ROOM_AT_LEADER;
use crate::shell::clients::call::responder::{Form, Responder, ResponseContext};
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::call::writers::WritePurpose;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::ops::{pages, status};
use crate::shell::clients::service::permissions;
use crate::shell::host::clock;
use crate::wire::http_body::BodyError;
use crate::wire::http_response::{JSON, ResponseHead, TEXT, append_response, append_response_bytes};

/// etcd's message if the quota has no space for more users and roles.
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// Whether this module serves a route.
pub fn has(route: &Route<'_>, method: Method) -> bool {
    match route {
        Route::AuthEnable | Route::AuthUsers | Route::AuthUser(_) | Route::AuthRoles | Route::AuthRole(_) => true,
        Route::Members | Route::MembersLeader | Route::Member(_) => {
            matches!(method, Method::Put | Method::Post | Method::Delete)
        }
        Route::LocalLog => method == Method::Put,
        _ => false,
    }
}

/// Why a change of members is rejected by `--strict-reconfig-check`, because it could cost the quorum.
fn quorum_risk(front: &Frontend, change: &MemberChange) -> Option<String> {
    let node = front.member.node.borrow();
    let config = node.config();
    if !config.strict_reconfig_check {
        return None;
    }
    if let Err(rejection) = node.members().check_quorum(change) {
        return Some(rejection.to_string());
    }

    // As in the last versions of etcd with this API, an added member has to start before the next one is added.
    let unstarted = node.members().unstarted();
    let missing = if matches!(change, MemberChange::Add(_)) && !unstarted.is_empty() {
        unstarted
    } else {
        front.member.peers.check_health(node.members(), config.id, change).err()?
    };
    let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
    Some(format!(
        "etcdserver: unhealthy cluster: this change of members could cost the quorum while {} has not been connected for \
         five seconds",
        missing.join(", ")
    ))
}

/// A request that is being served.
struct AdminCall<'a> {
    calls: &'a mut Calls,
    call: &'a HttpCall<'a>,
    out: &'a mut Vec<u8>,
}

/// The name in the path of a user or role. One slash at the end is ignored.
fn name_in(path: &[u8]) -> &[u8] {
    path.strip_suffix(b"/").unwrap_or(path)
}

fn has_invalid_name(route: &Route<'_>) -> bool {
    matches!(route, Route::AuthUser(path) | Route::AuthRole(path) if name_in(path).contains(&b'/'))
}

/// Answers a request that needs root. As in etcd, an invalid path is reported first.
pub fn deny(front: &Frontend, route: &Route<'_>, context: ResponseContext, out: &mut Vec<u8>) {
    let (status, message) = if has_invalid_name(route) { (400, INVALID_PATH) } else { (401, INSUFFICIENT) };
    append_message(&front.responder, out, status, message, None, context);
}

/// Serves a request for which [`has`] returns true. The permission was checked.
pub fn serve(calls: &mut Calls, call: &HttpCall<'_>, route: &Route<'_>, out: &mut Vec<u8>) -> Next {
    let (front, method) = (calls.front, call.method);
    let mut admin = AdminCall { calls, call, out };
    if has_invalid_name(route) {
        return admin.message(400, INVALID_PATH, None);
    }
    if matches!(route.check_method(method), MethodVerdict::NotAllowed { allow: Some(_) }) {
        pages::serve(front, call, route, admin.out);
        return Next::Served;
    }

    let bytes_max = route.body_bytes_max(method, 0).min(front.limits.http1.body_bytes_max);
    if call.request.body == Err(BodyError::TooLarge) && bytes_max > 0 {
        let message = format!("the body is longer than the {bytes_max} bytes that this endpoint accepts");
        return admin.message(413, &message, Some(front.responder.cluster_id()));
    }

    match route {
        Route::LocalLog => status::set_log_level(front, call, admin.out),
        Route::AuthUser(path) => admin.user(name_in(path)),
        Route::AuthRole(path) => admin.role(name_in(path)),
        Route::AuthEnable | Route::AuthUsers | Route::AuthRoles => admin.auth(route),
        Route::Member(id) => admin.members(id),
        Route::MembersLeader => admin.members(b"leader"),
        _ => admin.members(b""),
    }
}

impl AdminCall<'_> {
    fn responder(&self) -> &'static Responder {
        &self.calls.front.responder
    }

    /// Answers with a message.
    fn message(&mut self, status: u16, message: &str, cluster_id: Option<&str>) -> Next {
        append_message(self.responder(), self.out, status, message, cluster_id, self.call.context);
        Next::Served
    }

    fn reject(&mut self, error: &MessageError) -> Next {
        self.message(error.status, &error.message, Some(self.responder().cluster_id()))
    }

    fn show(&mut self, body: impl FnOnce(&mut Vec<u8>)) -> Next {
        let responder = self.responder();
        let (date, cluster_id) = (responder.date(clock::now()), Some(responder.cluster_id()));
        let head = ResponseHead { content_type: JSON, cluster_id, ..responder.head(200, self.call.context, &date) };
        append_response(self.out, &head, body);
        Next::Served
    }

    fn show_or_reject(&mut self, body: impl FnOnce(&mut Vec<u8>) -> Result<(), V2AuthRejection>) -> Next {
        let mut rendered = Vec::new();
        match body(&mut rendered) {
            Ok(()) => self.show(|out| out.extend_from_slice(&rendered)),
            Err(rejection) => self
                .reject(&MessageError { status: auth::rejection_status(&rejection), message: rejection.to_string() }),
        }
    }

    fn auth(&mut self, route: &Route<'_>) -> Next {
        let front = self.calls.front;
        match (route, self.call.method) {
            (Route::AuthUsers, _) => self.show(|out| auth::render_users(out, front.member.node.borrow().auth())),
            (Route::AuthRoles, _) => self.show(|out| auth::render_roles(out, front.member.node.borrow().auth())),
            (_, Method::Put) => self.propose_auth(0, AuthWrite::Enable),
            (_, Method::Delete) => self.propose_auth(0, AuthWrite::Disable),
            _ => self.show(|out| auth::render_enabled(out, front.member.node.borrow().auth())),
        }
    }

    fn user(&mut self, name: &[u8]) -> Next {
        let (front, text) = (self.calls.front, String::from_utf8_lossy(name));
        match self.call.method {
            Method::Put => {
                let body = self.call.request.body.unwrap_or_default();
                let user = match auth::parse_user(name, body) {
                    Ok(user) => user,
                    Err(message) => return self.message(400, message, Some(front.responder.cluster_id())),
                };
                let hash = if user.password.is_empty() {
                    None
                } else {
                    match front.access.credentials.hash_of(&self.calls.conn.caller, &user.password) {
                        Ok(hash) => Some(hash),
                        Err(plan) => return permissions::hash_password(self.calls, self.call.id, plan),
                    }
                };
                let next = self.propose_auth(body.len(), user.write(hash.as_deref()));
                if matches!(next, Next::ServedAlone) {
                    self.calls.conn.caller.forget_hash();
                }
                next
            }
            Method::Delete => self.propose_auth(text.len(), AuthWrite::DeleteUser(&text)),
            _ => self.show_or_reject(|out| auth::render_user(out, front.member.node.borrow().auth(), &text)),
        }
    }

    fn role(&mut self, name: &[u8]) -> Next {
        let (front, text) = (self.calls.front, String::from_utf8_lossy(name));
        match self.call.method {
            Method::Put => {
                let body = self.call.request.body.unwrap_or_default();
                match auth::parse_role(name, body) {
                    Ok(role) => self.propose_auth(body.len(), role.write()),
                    Err(message) => self.message(400, message, Some(front.responder.cluster_id())),
                }
            }
            Method::Delete => self.propose_auth(text.len(), AuthWrite::DeleteRole(&text)),
            _ => self.show_or_reject(|out| auth::render_role(out, front.member.node.borrow().auth(), &text)),
        }
    }

    fn members(&mut self, id: &[u8]) -> Next {
        let (responder, context) = (self.responder(), self.call.context);
        if self.call.method != Method::Post && id.is_empty() {
            let (date, cluster_id) = (responder.date(clock::now()), Some(responder.cluster_id()));
            let head = responder.head(405, context, &date);
            let head = ResponseHead { content_type: TEXT, nosniff: true, cluster_id, ..head };
            append_response_bytes(self.out, &head, b"Method Not Allowed\n");
            return Next::Served;
        }

        let body = self.call.request.body.unwrap_or_default();
        let content_type = self.call.request.head.content_type;
        let check_url = |url: &str| Url::parse(url).map(|url| url.as_str().to_owned());
        let peer_urls = || members::parse_peer_urls(content_type, body, check_url);
        let change = match self.call.method {
            Method::Post => peer_urls().map(|urls| MemberChange::Add(members::new_member(urls, clock::now()))),
            Method::Put => {
                members::parse_id(id).and_then(|id| peer_urls().map(|peer_urls| MemberChange::Update { id, peer_urls }))
            }
            _ => members::parse_id(id).map(MemberChange::Remove),
        };
        match change {
            Ok(change) => {
                if let Some(why) = quorum_risk(self.calls.front, &change) {
                    reject_risky_change(responder, self.out, &why, context);
                    return Next::Served;
                }
                let form = Form::Members(Box::new(change.clone()));
                let verdict = self.calls.admit(ClientWrite::Administration, body.len());
                let client = permissions::sign_root_request(self.calls, &self.call.request.head);
                self.propose(form, verdict, client, |token| Input::Members { token, change })
            }
            Err(error) => self.reject(&error),
        }
    }

    fn propose_auth(&mut self, bytes: usize, write: AuthWrite<'_>) -> Next {
        let (front, conn, head) = (self.calls.front, &self.calls.conn, &self.call.request.head);
        // etcd's entries have the result of a change, which follows from the state of this member.
        if front.member.node.borrow().is_in_trial() {
            match self.call.attempt.is_confirmed {
                None => return Next::AfterRound(None),
                Some(false) => return self.message(500, INTERNAL, Some(self.responder().cluster_id())),
                Some(true) => {}
            }
        }

        let client = if matches!(write, AuthWrite::Enable) {
            // Only root of the v3 API can have proven who it is.
            permissions::sign_root_request(self.calls, head)
        } else {
            let node = front.member.node.borrow();
            let sender = front.access.identify(&node, Api::V2, &Proofs::of_v2_request(&conn.caller, head));
            conn.sign(sender.user(), head.user_agent, head.trace(), front.log_clients)
        };
        let can_grow = front.member.node.borrow().auth().can_grow(&write);
        let verdict = self.calls.admit(ClientWrite::Auth { can_grow }, bytes);
        self.propose(Form::Auth, verdict, client, |token| Input::Propose { token, command: Command::Auth(write) })
    }

    /// Proposes a change. Later requests of an HTTP/1 connection wait for the result, which may concern their
    /// permissions.
    fn propose<'w>(
        &mut self,
        form: Form,
        verdict: Verdict,
        client: Bytes,
        input: impl FnOnce(ClientToken) -> Input<'w>,
    ) -> Next {
        match verdict {
            Ok(()) => {
                let token = self.calls.expect_result(self.call.id, WritePurpose::Http(form, self.call.context));
                self.calls.front.member.input(Input::Sender { client });
                self.calls.front.member.input(input(token));
                Next::ServedAlone
            }
            Err(Obstacle::Later) => Next::AfterRoom,
            Err(Obstacle::OverQuota) => self.message(500, NO_SPACE, Some(self.responder().cluster_id())),
            Err(_) => self.message(500, INTERNAL, Some(self.responder().cluster_id())),
        }
    }
}

fn append_message(
    responder: &Responder,
    out: &mut Vec<u8>,
    status: u16,
    message: &str,
    cluster_id: Option<&str>,
    context: ResponseContext,
) {
    let date = responder.date(clock::now());
    let head = ResponseHead { content_type: JSON, cluster_id, ..responder.head(status, context, &date) };
    append_response(out, &head, |out| members::render_message(out, message));
}

/// Rejects a change of members that could cost the quorum. The body of etcd's response has no reason, so a header and
/// the log contain it.
fn reject_risky_change(responder: &Responder, out: &mut Vec<u8>, why: &str, context: ResponseContext) {
    tracing::warn!("{why}, rejecting the change of members");
    let (date, cluster_id) = (responder.date(clock::now()), Some(responder.cluster_id()));
    let head =
        ResponseHead { content_type: JSON, cluster_id, reason: Some(why), ..responder.head(500, context, &date) };
    append_response(out, &head, |out| members::render_message(out, INTERNAL));
}

/// Writes the response to a change that was applied or has failed.
pub fn render_outcome(
    responder: &Responder,
    out: &mut Vec<u8>,
    form: &Form,
    outcome: &ProposalOutcome,
    context: ResponseContext,
) {
    let date = responder.date(clock::now());
    let cluster_id = Some(responder.cluster_id());
    let (status, message) = match (form, outcome) {
        (Form::Auth, ProposalOutcome::Auth(Ok(done))) => {
            let status = auth::done_status(done);
            let head = ResponseHead { content_type: JSON, cluster_id, ..responder.head(status, context, &date) };
            append_response(out, &head, |out| auth::render_done(out, done));
            return;
        }
        (Form::Members(change), ProposalOutcome::Members(Ok(()))) => {
            let status = members::change_status(change);
            let content_type = if status == 204 { "" } else { JSON };
            let head = ResponseHead { content_type, cluster_id, ..responder.head(status, context, &date) };
            append_response(out, &head, |out| members::render_changed(out, change));
            return;
        }
        (Form::Auth, ProposalOutcome::Auth(Err(rejection))) => {
            (auth::rejection_status(rejection), rejection.to_string())
        }
        (Form::Members(change), ProposalOutcome::Members(Err(rejection))) => {
            if *rejection == MemberRejection::NotEnoughStarted {
                return reject_risky_change(responder, out, &rejection.to_string(), context);
            }
            let MessageError { status, message } = members::change_rejected(change, *rejection);
            (status, message)
        }
        (_, ProposalOutcome::Failed(ProposalFailure::Unsupported(why))) => (500, why.as_ref().to_owned()),
        (_, ProposalOutcome::Failed(ProposalFailure::NoRoomAtLeader)) => (500, NO_ROOM_AT_LEADER.to_owned()),
        // As in etcd, the response doesn't describe other errors.
        _ => (500, INTERNAL.to_owned()),
    };
    append_message(responder, out, status, &message, cluster_id, context);
}
