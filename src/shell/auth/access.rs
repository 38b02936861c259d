//! Permissions in the v2 API.
//!
//! 1. If authentication is enabled, nothing is read or proposed before the permission was checked.
//! 2. The permission of a request that has waited is checked again before the request is served, and that of a watch
//!    after each change of users and roles.

use std::rc::Rc;

use super::credentials::{Caller, Credentials, Proven, Sender, VerifyPlan};
use crate::api::auth::permission_key;
use crate::api::keys::KeysRequest;
use crate::api::route::{Method, Route};
use crate::core::auth::KeyAccess;
use crate::core::node::Node;
use crate::wire::http_request::RequestHead;

/// The result of a check.
#[derive(Debug)]
pub enum PermissionCheck {
    /// For access to a key, contains the user if the client has sent a password. Otherwise contains `None`.
    Granted(Option<Rc<Proven>>),
    Denied,
    /// The password must be verified first.
    Ask(VerifyPlan),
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

    #[must_use]
    pub const fn of(method: Method, request: &KeysRequest<'_>) -> Self {
        Self { method, recursive: request.is_recursive(), is_watch: matches!(request, KeysRequest::Watch { .. }) }
    }
}

/// See the module documentation.
pub struct AccessControl {
    pub credentials: Rc<Credentials>,
    /// Whether a permission without `*` only covers its key, even if this is a directory (`--ringd-strict-permissions`).
    pub is_strict: bool,
}

impl AccessControl {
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
        let sender = self.credentials.sender(node.auth(), caller, head.authorization);
        if let Sender::Unknown(plan) = sender {
            return PermissionCheck::Ask(plan);
        }
        if !self.allows(node, &sender, &permission_key(head.path, path), request) {
            return PermissionCheck::Denied;
        }
        PermissionCheck::Granted(if let Sender::User(proven) = sender { Some(proven) } else { None })
    }

    /// Checks the access to users, roles, members and the log level. If authentication is enabled, only root may see
    /// users and roles, or change anything.
    #[must_use]
    pub fn to_administration(
        &self,
        node: &Node,
        caller: &Caller,
        head: &RequestHead<'_>,
        (method, route): (Method, &Route<'_>),
    ) -> PermissionCheck {
        let is_secret = matches!(route, Route::AuthUsers | Route::AuthUser(_) | Route::AuthRoles | Route::AuthRole(_));
        if !node.auth().is_enabled() || (!is_secret && matches!(method, Method::Get | Method::Head)) {
            return PermissionCheck::Granted(None);
        }
        match self.credentials.sender(node.auth(), caller, head.authorization) {
            Sender::Unknown(plan) => PermissionCheck::Ask(plan),
            sender if sender.user().is_some_and(|user| node.auth().is_root(user)) => PermissionCheck::Granted(None),
            _ => PermissionCheck::Denied,
        }
    }

    fn allows(&self, node: &Node, sender: &Sender, key: &[u8], request: PermissionRequest) -> bool {
        if matches!(sender, Sender::Refused | Sender::Unknown(_)) {
            return false;
        }
        let PermissionRequest { method, recursive, is_watch } = request;
        let write = !matches!(method, Method::Get | Method::Head);
        if !self.is_strict {
            return node.auth().allows(sender.user(), key, KeyAccess { write, recursive });
        }
        // The response for a directory contains the keys in it, and POST creates a key below the given one.
        let lists = || !write && !is_watch && node.store().look(path_of(key)).is_ok_and(|found| found.is_dir());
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
    login: Option<Rc<Proven>>,
}

impl PermissionGrant {
    /// `login` is the content of [`PermissionCheck::Granted`].
    #[must_use]
    pub fn new(head: &RequestHead<'_>, path: &[u8], request: PermissionRequest, login: Option<Rc<Proven>>) -> Self {
        Self { key: permission_key(head.path, path).into(), request, login }
    }

    /// The path in the store.
    #[must_use]
    pub fn path(&self) -> &[u8] {
        path_of(&self.key)
    }

    /// Whether the permission would still be granted.
    #[must_use]
    pub fn is_valid(&self, access: &AccessControl, node: &Node, caller: &Caller) -> bool {
        let sender = || access.credentials.sender_again(node.auth(), caller, self.login.as_ref());
        !node.auth().is_enabled() || access.allows(node, &sender(), &self.key, self.request)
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
