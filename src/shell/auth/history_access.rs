//! Permissions for the history of keys.
//!
//! A client needs permission to read the keys at the time of the request, not at the time of the changes. Users, addresses and
//! programs are shown only to root if authentication is enabled. One request can have a login for each API.
//! `--ringd-key-history=root` limits the keys to those for which the client may see these details.

use std::net::IpAddr;

use ringd_storage::payload::v3::KeyRange;

use super::access::AccessControl;
use super::credentials::{Api, Sender, VerifyPlan};
use super::identity::Proofs;
use crate::api::history::HistoryRequest;
use crate::config::access::KeyHistory;
use crate::core::node::Node;
use crate::core::v2::auth::KeyAccess;
use crate::core::v3::auth::AccessRequest;
use crate::history::search::ApiSet;
use crate::history::select::with_prefix_range;

const WRONG_LOGIN: &str = "the user, the password or the token is wrong";
const NO_LOGIN: &str = "a login is required to read these keys";
const NO_PERMISSION: &str = "no permission to read these keys";
const ONLY_ROOT: &str = "only root may read the history of keys (--ringd-key-history=root)";
const TURNED_OFF: &str = "the history of keys is turned off (--ringd-key-history=off)";
const NO_V2: &str = "the v2 API is turned off (--enable-v2=false)";
const NOT_ROOT: &str = "user: only root may search for the changes of a user";
/// The directories that [`HistoryReader::widen`] tries. A key can have any number of them.
const WIDENED_DEPTH_MAX: usize = 8;

/// The result of [`versions`].
pub type Versions = [(u64, bool); 2];

/// The client of a search, and its permissions.
pub struct HistoryReader {
    key: Box<[u8]>,
    is_prefix: bool,
    v2: Sender,
    v3: Sender,
    granted: Granted,
    /// See [`HistoryReader::widen`].
    widened: Option<(Vec<u8>, Granted)>,
    /// The users and roles with which the permissions were checked.
    checked_in: Versions,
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
    Rejected(u16, &'static str),
    /// A setting of this member prevents the search.
    TurnedOff(&'static str),
}

/// Whether a key can be a path of the v2 API, or the beginning of one. Paths contain no empty names.
fn is_path(key: &[u8]) -> bool {
    key.is_empty() || key.starts_with(b"/") && !key.windows(2).any(|pair| pair == b"//")
}

fn grant(access: &AccessControl, node: &Node, v2: &Sender, v3: &Sender, key: &[u8], is_prefix: bool) -> Granted {
    // If only one API has authentication, its root user may see who made the changes of both.
    let (is_v2_root, is_v3_root) = (v2.is_root(Api::V2, node), v3.is_root(Api::V3, node));
    let clients = match access.root_apis(node) {
        [] => ApiSet { v2: true, v3: true },
        [Api::V2] => ApiSet { v2: is_v2_root, v3: is_v2_root },
        [Api::V3] => ApiSet { v2: is_v3_root, v3: is_v3_root },
        _ => ApiSet { v2: is_v2_root, v3: is_v3_root },
    };

    let path: &[u8] = if key.is_empty() { b"/" } else { key };
    let reading = KeyAccess { write: false, recursive: is_prefix };
    let reads_path = !Api::V2.has_auth(node)
        || !matches!(v2, Sender::Rejected) && node.auth().allows_strictly(v2.user(), path, reading);
    let reads_range = |range: KeyRange<'_>| node.mvcc().authorize(v3.by(node), AccessRequest::Read(range)).is_ok();
    let reads_v3 = if is_prefix { with_prefix_range(key, reads_range) } else { reads_range(KeyRange::one(key)) };

    let is_for_readers = access.key_history(node) == KeyHistory::Readers;
    let keys = ApiSet {
        v2: access.has_v2(node) && is_path(key) && reads_path && (is_for_readers || clients.v2),
        v3: reads_v3 && (is_for_readers || clients.v3),
    };
    Granted { keys, clients }
}

impl HistoryReader {
    /// Determines the client and its permissions, and limits the request to them.
    pub fn identify(
        access: &AccessControl,
        node: &Node,
        proofs: &Proofs<'_>,
        request: &mut HistoryRequest,
    ) -> Result<Self, Obstacle> {
        if access.key_history(node) == KeyHistory::Off {
            return Err(Obstacle::TurnedOff(TURNED_OFF));
        }
        if !access.has_v2(node) && !request.apis().v3 {
            return Err(Obstacle::TurnedOff(NO_V2));
        }

        let with_auth = access.root_apis(node);
        let sender = |api| match with_auth.contains(&api).then(|| access.identify_among(node, api, with_auth, proofs)) {
            Some(Sender::Unknown(plan)) => Err(Obstacle::Verify(plan)),
            sender => Ok(sender.unwrap_or(Sender::Guest)),
        };
        let (v2, v3) = (sender(Api::V2)?, sender(Api::V3)?);
        let (key, is_prefix) = request.keys();
        let granted = grant(access, node, &v2, &v3, key, is_prefix);
        let reader = Self { key: key.into(), is_prefix, v2, v3, granted, widened: None, checked_in: versions(node) };

        let apis = request.apis();
        *apis = ApiSet { v2: apis.v2 && granted.keys.v2, v3: apis.v3 && granted.keys.v3 };
        if *apis == ApiSet::default() {
            return Err(reader.rejection(access.key_history(node), proofs));
        }
        if let HistoryRequest::Changes { query, .. } = request {
            query.shows_clients = granted.clients;
            let is_hidden = query.apis.v2 && !granted.clients.v2 || query.apis.v3 && !granted.clients.v3;
            if is_hidden && query.user.is_some() {
                return Err(Obstacle::Rejected(403, NOT_ROOT));
            }
        }
        Ok(reader)
    }

    /// Extends the search to the highest directory above its key whose v3 keys the client may read, and returns that directory.
    pub fn widen(&mut self, access: &AccessControl, node: &Node) -> Option<Vec<u8>> {
        let directories = memchr::memchr_iter(b'/', &self.key).take(WIDENED_DEPTH_MAX).map(|slash| &self.key[..=slash]);
        let mut wider = directories.chain(self.is_prefix.then_some(&*self.key));
        let (directory, granted) = wider.find_map(|directory| {
            let granted = grant(access, node, &self.v2, &self.v3, directory, true);
            granted.keys.v3.then(|| (directory.to_vec(), granted))
        })?;

        self.widened = Some((directory.clone(), granted));
        Some(directory)
    }

    /// Why the client may read none of the keys.
    fn rejection(&self, key_history: KeyHistory, proofs: &Proofs<'_>) -> Obstacle {
        let is_rejected = |sender: &Sender| matches!(sender, Sender::Rejected);
        let has_login = self.user().is_some();
        // A password is tried in both APIs, and only has to be right in one.
        let is_wrong = if has_login {
            is_rejected(&self.v3) && proofs.has_token()
        } else {
            is_rejected(&self.v2) || is_rejected(&self.v3)
        };
        match (has_login, key_history) {
            _ if is_wrong => Obstacle::Rejected(401, WRONG_LOGIN),
            (false, KeyHistory::Root) => Obstacle::Rejected(401, ONLY_ROOT),
            (false, _) => Obstacle::Rejected(401, NO_LOGIN),
            (true, KeyHistory::Root) => Obstacle::Rejected(403, ONLY_ROOT),
            (true, _) => Obstacle::Rejected(403, NO_PERMISSION),
        }
    }

    fn user(&self) -> Option<&str> {
        self.v2.user().or_else(|| self.v3.user())
    }

    /// The name under which the searches of this client are counted: its user, that of its certificate, or its address.
    pub fn name(&self, certified: Option<&str>, address: Option<IpAddr>) -> String {
        let user = self.user().or(certified).map(str::to_owned);
        user.or_else(|| address.map(|address| address.to_string())).unwrap_or_default()
    }

    /// Returns false if users or roles have changed since the last call, and the client now has fewer or more
    /// permissions for the keys than at the start of the search. The caller must then end the search.
    pub fn is_permitted(&mut self, access: &AccessControl, node: &Node) -> bool {
        if self.checked_in == versions(node) {
            return true;
        }

        self.checked_in = versions(node);
        let (v2, v3) = (self.v2.again(Api::V2, node), self.v3.again(Api::V3, node));
        grant(access, node, &v2, &v3, &self.key, self.is_prefix) == self.granted
            && self
                .widened
                .as_ref()
                .is_none_or(|(directory, granted)| grant(access, node, &v2, &v3, directory, true) == *granted)
    }
}

/// The versions of the users and roles of both APIs, and whether they have auth.
#[must_use]
pub fn versions(node: &Node) -> Versions {
    [Api::V2, Api::V3].map(|api| (api.version(node), api.has_auth(node)))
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
