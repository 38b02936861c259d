//! Decides who the client of a request is, for all listeners and transports. Proxies only pass the proofs on.
//!
//! | API | first choice | otherwise |
//! |---|---|---|
//! | v2 | a password | the client certificate, if its user exists, except in JSON calls |
//! | v3 | a token | in HTTP requests that aren't calls, a password; in gRPC calls and for direct clients, the client certificate |
//!
//! A proxy for HTTP presents its own certificate, and etcd's clients rely on the fact that this opens no v3 key. Whoever can send
//! gRPC calls through a proxy has the certificate's permissions in etcd, too. A browser presents its certificate for any web page.
//! ringctl is neither, and says so in the TLS handshake ([`ringd_trust::DIRECT_HTTP_1`]).

use std::rc::Rc;

use ringd_storage::ids::UnixNanos;
use ringd_storage::payload::v3_auth::By;

use super::credentials::{Api, Caller, Credentials, Sender};
use super::tokens::{ShownToken, Tokens};
use crate::core::node::Node;
use crate::core::v3::auth::{AccessRequest, Login};
use crate::wire::http_request::RequestHead;

/// How a request has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Grpc,
    /// A call of the v3 API in JSON.
    Json,
    /// Any other HTTP request.
    Http,
}

/// What a request presents to prove who its client is.
pub struct Proofs<'a> {
    caller: &'a Caller,
    kind: RequestKind,
    /// The header `Authorization` of an HTTP request.
    authorization: Option<&'a [u8]>,
    token: Option<Rc<ShownToken>>,
    /// When the request arrived, for the time limit of the token.
    now: UnixNanos,
}

fn is_basic(text: &[u8]) -> bool {
    text.get(..6).is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic "))
}

impl<'a> Proofs<'a> {
    /// The proofs of an HTTP request that isn't a call. `last_token` is that of the connection.
    pub fn of_request(
        caller: &'a Caller,
        head: &RequestHead<'a>,
        last_token: &mut Option<Rc<ShownToken>>,
        now: UnixNanos,
    ) -> Self {
        let token = head.header("grpc-metadata-token").or(head.authorization.filter(|text| !is_basic(text)));
        let token = token.or_else(|| head.header("grpc-metadata-authorization")).filter(|text| !text.is_empty());
        let token = token.map(|text| ShownToken::again(last_token, text));
        let authorization = head.authorization.filter(|text| is_basic(text));
        Self { caller, kind: RequestKind::Http, authorization, token, now }
    }

    /// The proofs of a request that only concerns the v2 API. As in etcd, any `Authorization` counts as a password.
    #[must_use]
    pub const fn of_v2_request(caller: &'a Caller, head: &RequestHead<'a>) -> Self {
        Self { caller, kind: RequestKind::Http, authorization: head.authorization, token: None, now: UnixNanos::ZERO }
    }

    /// The proofs of a call of the v3 API.
    #[must_use]
    pub const fn of_call(caller: &'a Caller, token: Option<Rc<ShownToken>>, is_json: bool, now: UnixNanos) -> Self {
        let kind = if is_json { RequestKind::Json } else { RequestKind::Grpc };
        Self { caller, kind, authorization: None, token, now }
    }

    /// Whether the request has a token that isn't a password.
    pub fn has_token(&self) -> bool {
        self.token.as_ref().is_some_and(|token| !is_basic(token.text()))
    }

    /// The password with its user, in the format of the header `Authorization`. Clients of the v3 API can only send tokens, so a
    /// token may have this format, too.
    fn password(&self) -> Option<&[u8]> {
        let token = || self.token.as_deref().map(ShownToken::text).filter(|text| is_basic(text));
        self.authorization.filter(|text| !text.is_empty()).or_else(token)
    }
}

/// The user that the proofs name in an API.
#[inline]
pub fn identify(credentials: &Credentials, tokens: &Tokens, node: &Node, api: Api, proofs: &Proofs<'_>) -> Sender {
    let is_http = proofs.kind == RequestKind::Http;
    if api == Api::V3
        && let Some(token) = proofs.token.as_ref().filter(|token| !(is_http && is_basic(token.text())))
    {
        return tokens.find(token, node.mvcc().auth(), proofs.now).map_or(Sender::Rejected, Sender::Token);
    }
    if let Some(password) = proofs.password() {
        return credentials.check(api, node, proofs.caller, password);
    }

    let certified = proofs.caller.certificate_user().filter(|user| match api {
        Api::V2 => proofs.kind != RequestKind::Json && api.password_hash(node, user).is_some(),
        Api::V3 => (proofs.kind == RequestKind::Grpc || proofs.caller.is_direct()) && !user.is_empty(),
    });
    certified.map_or(Sender::Guest, |user| Sender::Certified(Rc::clone(user)))
}

impl Sender {
    /// The sender of a request that is still in progress, after users have changed. A token outlasts its time limit.
    #[must_use]
    pub fn again(&self, api: Api, node: &Node) -> Self {
        match self {
            Self::Guest => Self::Guest,
            Self::User(proven) if proven.is_current(api, node) => Self::User(Rc::clone(proven)),
            Self::Certified(user) if api == Api::V2 && api.password_hash(node, user).is_none() => Self::Guest,
            Self::Certified(user) => Self::Certified(Rc::clone(user)),
            Self::Token(login) if node.mvcc().auth().knows(login.by()) => Self::Token(Rc::clone(login)),
            Self::User(_) | Self::Token(_) | Self::Rejected | Self::Unknown(_) => Self::Rejected,
        }
    }

    /// The user of a sender in the v3 API, with the revision of users and roles in which it was identified.
    #[must_use]
    pub fn by(&self, node: &Node) -> Option<By<'_>> {
        match self {
            Self::Token(login) => Some(login.by()),
            _ => self.user().map(|user| By { user, revision: node.mvcc().auth().revision() }),
        }
    }

    /// Like [`Self::by`], for a call that outlasts this value.
    #[must_use]
    pub fn into_login(self, node: &Node) -> Option<Rc<Login>> {
        match self {
            Self::Token(login) => Some(login),
            _ => self.by(node).map(|by| Rc::new(Login::new(by, UnixNanos::new(u64::MAX), None))),
        }
    }

    /// Whether a sender is root of an API that has auth.
    #[must_use]
    pub fn is_root(&self, api: Api, node: &Node) -> bool {
        api.has_auth(node)
            && match api {
                Api::V2 => self.user().is_some_and(|user| node.auth().is_root(user)),
                Api::V3 => node.mvcc().authorize(self.by(node), AccessRequest::Root).is_ok(),
            }
    }
}
