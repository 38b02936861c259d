//! Permissions for the history of keys.
//!
//! A client needs permission to read the keys at the time of the request, not at the time of the changes. Users, addresses and
//! programs are shown only to root if authentication is enabled. One request can have a login for each API.

use std::net::IpAddr;
use std::rc::Rc;

use ringd_storage::ids::UnixNanos;
use ringd_storage::payload::v3::KeyRange;
use ringd_storage::payload::v3_auth::By;

use super::credentials::{Caller, Credentials, Proven, Sender, VerifyPlan};
use super::tokens::{ShownToken, Tokens};
use crate::api::history::HistoryRequest;
use crate::core::auth::KeyAccess;
use crate::core::node::Node;
use crate::core::v3::auth::{AccessRequest, Login};
use crate::history::search::ApiSet;
use crate::history::select::with_prefix_range;
use crate::wire::http_request::RequestHead;

const WRONG_LOGIN: &str = "the user, the password or the token is wrong";
const NO_LOGIN: &str = "a login is required to read these keys";
const NO_PERMISSION: &str = "no permission to read these keys";
const NOT_ROOT: &str = "user: only root may search for the changes of a user";

/// The client of a search, and its permissions.
pub struct HistoryReader {
    key: Box<[u8]>,
    is_prefix: bool,
    v2: Option<Rc<Proven>>,
    v3: Option<Rc<Login>>,
    granted: Granted,
    /// The versions of the users and roles of both APIs with which the permissions were checked.
    checked_in: (u64, u64),
}

/// What a client may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Granted {
    /// The APIs in which the client may read the keys.
    keys: ApiSet,
    /// The APIs for whose changes the client may see the user, the address and the program.
    clients: ApiSet,
}

/// Why a search doesn't begin.
pub enum Obstacle {
    /// The password must be verified first.
    Verify(VerifyPlan),
    Refused(u16, &'static str),
}

/// Whether a key can be a path of the v2 API, or the beginning of one. Paths contain no empty names.
fn is_path(key: &[u8]) -> bool {
    key.is_empty() || key.starts_with(b"/") && !key.windows(2).any(|pair| pair == b"//")
}

fn grant(node: &Node, sender: &Sender, by: Option<By<'_>>, (key, is_prefix): (&[u8], bool)) -> Granted {
    let (v2, v3) = (node.auth(), node.mvcc());
    let path: &[u8] = if key.is_empty() { b"/" } else { key };
    let access = KeyAccess { write: false, recursive: is_prefix };
    let is_known = !matches!(sender, Sender::Refused | Sender::Unknown(_));
    let reads_range = |range: KeyRange<'_>| v3.judge(by, AccessRequest::Read(range)).is_ok();
    let keys = ApiSet {
        v2: is_path(key) && (!v2.is_enabled() || is_known && v2.allows_strictly(sender.user(), path, access)),
        v3: if is_prefix { with_prefix_range(key, reads_range) } else { reads_range(KeyRange::one(key)) },
    };
    let is_v2_root = sender.user().is_some_and(|user| v2.is_root(user));
    let is_v3_root = v3.judge(by, AccessRequest::Root).is_ok();
    // If only one API has authentication, its root user may see who made the changes of both.
    let clients = match (v2.is_enabled(), v3.auth().is_enabled()) {
        (false, false) => ApiSet { v2: true, v3: true },
        (true, true) => ApiSet { v2: is_v2_root, v3: is_v3_root },
        (true, false) => ApiSet { v2: is_v2_root, v3: is_v2_root },
        (false, true) => ApiSet { v2: is_v3_root, v3: is_v3_root },
    };
    Granted { keys, clients }
}

impl HistoryReader {
    /// Determines the client and its permissions, and limits the request to them.
    pub fn identify(
        node: &Node,
        (credentials, tokens, last_token): (&Credentials, &Tokens, &mut Option<Rc<ShownToken>>),
        caller: &Caller,
        (head, now): (&RequestHead<'_>, UnixNanos),
        request: &mut HistoryRequest,
    ) -> Result<Self, Obstacle> {
        let is_basic = |text: &&[u8]| text.get(..6).is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic "));
        let password = head.authorization.filter(is_basic);
        let sender =
            if node.auth().is_enabled() { credentials.sender(node.auth(), caller, password) } else { Sender::Guest };
        let sender = match sender {
            Sender::Unknown(plan) => return Err(Obstacle::Verify(plan)),
            sender => sender,
        };
        let auth = node.mvcc().auth();
        let token = head.header("grpc-metadata-token").or(head.authorization.filter(|text| !is_basic(text)));
        let token = token.filter(|text| !text.is_empty() && auth.is_enabled());
        let login = match token {
            Some(text) => tokens.find(&ShownToken::again(last_token, text), auth, now),
            None => caller.certificate_user().map(|user| &**user).filter(|user| !user.is_empty()).map(|user| {
                Rc::new(Login::new(By { user, revision: auth.revision() }, UnixNanos::new(u64::MAX), None))
            }),
        };
        let (key, is_prefix) = request.keys();
        let granted = grant(node, &sender, login.as_deref().map(Login::by), (key, is_prefix));
        let reader = Self {
            key: key.into(),
            is_prefix,
            v2: if let Sender::User(proven) = &sender { Some(Rc::clone(proven)) } else { None },
            v3: login,
            granted,
            checked_in: versions(node),
        };
        let is_wrong = matches!(sender, Sender::Refused) || token.is_some() && reader.v3.is_none();
        let has_login = sender.user().is_some() || reader.v3.is_some();
        let apis = request.apis();
        *apis = ApiSet { v2: apis.v2 && granted.keys.v2, v3: apis.v3 && granted.keys.v3 };
        if *apis == ApiSet::default() {
            return Err(match (is_wrong, has_login) {
                (true, _) => Obstacle::Refused(401, WRONG_LOGIN),
                (false, false) => Obstacle::Refused(401, NO_LOGIN),
                (false, true) => Obstacle::Refused(403, NO_PERMISSION),
            });
        }
        if let HistoryRequest::Changes { query, .. } = request {
            query.shows_clients = granted.clients;
            let is_hidden = query.apis.v2 && !granted.clients.v2 || query.apis.v3 && !granted.clients.v3;
            if is_hidden && query.user.is_some() {
                return Err(Obstacle::Refused(403, NOT_ROOT));
            }
        }
        Ok(reader)
    }

    /// The name under which the searches of this client are counted: its user, or its address if it has no user.
    pub fn name(&self, caller: &Caller, address: Option<IpAddr>) -> String {
        let v3 = || self.v3.as_ref().map(|login| login.by().user.to_owned());
        let certified = || caller.certificate_user().map(|user| user.to_string());
        let user = self.v2.as_ref().map(|proven| proven.user().to_owned()).or_else(v3).or_else(certified);
        user.or_else(|| address.map(|address| address.to_string())).unwrap_or_default()
    }

    /// Returns false if users or roles have changed since the last call, and the client now has fewer or more
    /// permissions for the keys than at the start of the search. The caller must then end the search.
    pub fn is_permitted(&mut self, node: &Node, credentials: &Credentials, caller: &Caller) -> bool {
        if self.checked_in == versions(node) {
            return true;
        }
        self.checked_in = versions(node);
        let sender = match node.auth().is_enabled() {
            true => credentials.sender_again(node.auth(), caller, self.v2.as_ref()),
            false => Sender::Guest,
        };
        let by = self.v3.as_deref().map(Login::by);
        grant(node, &sender, by, (&self.key, self.is_prefix)) == self.granted
    }
}

fn versions(node: &Node) -> (u64, u64) {
    (node.auth().version(), node.mvcc().auth().revision().get())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_have_no_empty_names() {
        for (key, expected) in [("", true), ("/", true), ("/a/", true), ("a", false), ("/a//b", false), ("//a", false)]
        {
            assert_eq!(is_path(key.as_bytes()), expected, "{key}");
        }
    }
}
