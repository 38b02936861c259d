//! Permissions in the v2 API, and for what both APIs share. `api/access.rs` says which of them a request needs.
//!
//! 1. If authentication is enabled, nothing is read or proposed before the permission was checked.
//! 2. The permission of a request that has waited is checked again before the request is served, and that of a watch
//!    after each change of users and roles.

use std::rc::Rc;

use super::credentials::{Api, Caller, Credentials, Sender, VerifyPlan};
use super::identity::{Proofs, identify};
use super::tokens::Tokens;
use crate::api::router::Method;
use crate::api::v2::auth::permission_key;
use crate::api::v2::keys::KeysRequest;
use crate::config::access::{AccessSettings, KeyHistory};
use crate::core::node::Node;
use crate::core::v2::auth::KeyAccess;
use crate::wire::http_request::RequestHead;

/// The result of a check.
#[derive(Debug)]
pub enum PermissionCheck {
    Granted(Sender),
    Denied,
    /// The password must be verified first.
    Ask(VerifyPlan),
}

impl PermissionCheck {
    /// The user who has got the permission.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        if let Self::Granted(sender) = self { sender.user() } else { None }
    }
}

/// The kind of access to a key.
#[derive(Clone, Copy, Debug)]
pub struct PermissionRequest {
    method: Method,
    recursive: bool,
    /// The request is for events, not for the current state.
    is_watch: bool,
}

impl PermissionRequest {
    /// Access to the key without the keys below it.
    #[must_use]
    pub const fn alone(method: Method) -> Self {
        Self { method, recursive: false, is_watch: false }
    }

    /// Reading a directory, with all keys below it if `recursive` is set.
    #[must_use]
    pub const fn reading(recursive: bool) -> Self {
        Self { method: Method::Get, recursive, is_watch: false }
    }

    /// Writing a key, and all keys below it if `recursive` is set.
    #[must_use]
    pub const fn writing(recursive: bool) -> Self {
        Self { method: Method::Put, recursive, is_watch: false }
    }

    #[must_use]
    pub const fn of(method: Method, request: &KeysRequest<'_>) -> Self {
        Self { method, recursive: request.is_recursive(), is_watch: matches!(request, KeysRequest::Watch { .. }) }
    }
}

/// Checks the permissions of clients.
pub struct AccessControl {
    pub credentials: Rc<Credentials>,
    pub tokens: Tokens,
    pub settings: AccessSettings,
    /// Whether members prove to each other that they know `--ringd-peer-secret-file`.
    pub has_peer_secret: bool,
    /// Whether a permission without `*` only covers its key, even if this is a directory (`--ringd-strict-permissions`).
    pub is_strict: bool,
}

impl AccessControl {
    /// Whether the v2 API is served. As in etcd, a cluster that comes from etcd needs the flag, unless 0.3.0 has turned it on.
    #[inline]
    #[must_use]
    pub fn has_v2(&self, node: &Node) -> bool {
        self.settings
            .has_v2
            .unwrap_or_else(|| node.origin().is_none_or(|origin| origin.is_taken_over && origin.had_v2_keys))
    }

    /// Who may read the history of keys. etcd shows compacted values to nobody, so in a cluster that comes from etcd the default
    /// is root. Without auth, that includes all clients.
    #[must_use]
    pub fn key_history(&self, node: &Node) -> KeyHistory {
        let default = if node.origin().is_some() { KeyHistory::Root } else { KeyHistory::Readers };
        self.settings.key_history.unwrap_or(default)
    }

    /// The user that the proofs name in an API.
    #[inline]
    #[must_use]
    pub fn identify(&self, node: &Node, api: Api, proofs: &Proofs<'_>) -> Sender {
        identify(&self.credentials, &self.tokens, node, api, proofs)
    }

    /// Like [`Self::identify`], for a request that accepts the users of all `apis`.
    pub(super) fn identify_among(&self, node: &Node, api: Api, apis: &[Api], proofs: &Proofs<'_>) -> Sender {
        let mut sender = self.identify(node, api, proofs);
        if let Sender::Unknown(plan) = &mut sender {
            let may_accept = |other| matches!(self.identify(node, other, proofs), Sender::User(_) | Sender::Unknown(_));
            plan.has_other_chance = apis.iter().any(|other| *other != api && may_accept(*other));
        }
        sender
    }

    /// Checks the access to a key. Must only be called if authentication is enabled.
    #[must_use]
    pub fn to_key(
        &self,
        node: &Node,
        caller: &Caller,
        head: &RequestHead<'_>,
        path: &[u8],
        request: PermissionRequest,
    ) -> PermissionCheck {
        let sender = self.identify(node, Api::V2, &Proofs::of_v2_request(caller, head));
        if let Sender::Unknown(plan) = sender {
            return PermissionCheck::Ask(plan);
        }
        if !self.allows(node, &sender, &permission_key(head.path, path), request) {
            return PermissionCheck::Denied;
        }
        PermissionCheck::Granted(sender)
    }

    /// The APIs whose root may change what both APIs share. Users of a v2 API that is turned off only count if nothing else
    /// protects the cluster, because nobody can change their passwords.
    #[must_use]
    pub fn root_apis(&self, node: &Node) -> &'static [Api] {
        match (Api::V2.has_auth(node), Api::V3.has_auth(node)) {
            (true, true) if self.has_v2(node) => &[Api::V3, Api::V2],
            (_, true) => &[Api::V3],
            (true, false) => &[Api::V2],
            (false, false) => &[],
        }
    }

    /// Checks that the client is root in one of `apis`, unless none of them has auth.
    #[must_use]
    pub fn to_root(&self, node: &Node, apis: &[Api], proofs: &Proofs<'_>) -> PermissionCheck {
        let mut check = PermissionCheck::Granted(Sender::Guest);
        for &api in apis.iter().filter(|api| api.has_auth(node)) {
            check = match (self.identify_among(node, api, apis, proofs), check) {
                (sender, _) if sender.is_root(api, node) => return PermissionCheck::Granted(sender),
                (_, PermissionCheck::Ask(plan)) | (Sender::Unknown(plan), _) => PermissionCheck::Ask(plan),
                _ => PermissionCheck::Denied,
            };
        }
        check
    }

    /// Whether a sender has a permission in the v2 API, which must have auth.
    #[must_use]
    pub fn allows(&self, node: &Node, sender: &Sender, key: &[u8], request: PermissionRequest) -> bool {
        if matches!(sender, Sender::Rejected | Sender::Unknown(_)) {
            return false;
        }
        let PermissionRequest { method, recursive, is_watch } = request;
        let write = !matches!(method, Method::Get | Method::Head);
        if !self.is_strict {
            return node.auth().allows(sender.user(), key, KeyAccess { write, recursive });
        }
        // The response for a directory contains the keys in it, and POST creates a key below the given one.
        let lists = || !write && !is_watch && node.store().lookup(path_of(key)).is_ok_and(|found| found.is_dir());
        let recursive = recursive || method == Method::Post || lists();
        node.auth().allows_strictly(sender.user(), key, KeyAccess { write, recursive })
    }
}

/// The path in the store for a key in a permission.
fn path_of(key: &[u8]) -> &[u8] {
    match key.strip_suffix(b"/").unwrap_or(key) {
        b"" => b"/",
        path => path,
    }
}

/// The permission of a v2 watch, which is checked again after each change of users and roles.
#[derive(Debug)]
pub struct PermissionGrant {
    key: Box<[u8]>,
    request: PermissionRequest,
    sender: Sender,
}

impl PermissionGrant {
    /// `sender` is the content of [`PermissionCheck::Granted`].
    #[must_use]
    pub fn new(head: &RequestHead<'_>, path: &[u8], request: PermissionRequest, sender: Sender) -> Self {
        Self { key: permission_key(head.path, path).into(), request, sender }
    }

    /// The path in the store.
    pub fn path(&self) -> &[u8] {
        path_of(&self.key)
    }

    /// Whether the permission would still be granted.
    #[must_use]
    pub fn is_valid(&self, access: &AccessControl, node: &Node) -> bool {
        !Api::V2.has_auth(node) || access.allows(node, &self.sender.again(Api::V2, node), &self.key, self.request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_have_no_trailing_slash() {
        for (key, path) in [("", "/"), ("/", "/"), ("/a", "/a"), ("/a/", "/a"), ("/a/b/", "/a/b")] {
            assert_eq!(path_of(key.as_bytes()), path.as_bytes(), "{key}");
        }
    }
}
