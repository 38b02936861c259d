//! The users and roles of the v2 API as etcd stores them: as JSON in nodes below `/2`.

use std::collections::BTreeMap;

use ringd_storage::payload::{AuthWrite, KeyWrite, WriteMethod};
use serde_json::{Value, json};

use super::{RolePermissions, V2Auth, V2AuthRejection, V2AuthResponse, V2Role, V2User};

/// The directories in the order in which etcd creates them. The node [`ENABLED`] follows.
const DIRECTORIES: [&str; 3] = ["/2", "/2/users", "/2/roles"];
const ENABLED: &str = "/2/enabled";
const USERS: &str = "/2/users/";
const ROLES: &str = "/2/roles/";

impl V2Auth {
    /// Applies a write of etcd below `/2`. Returns whether it has succeeded, and therefore takes an index.
    pub(crate) fn apply_from_etcd(&mut self, write: &KeyWrite<'_>) -> Result<bool, String> {
        let path = String::from_utf8_lossy(write.path);
        let path = path.trim_end_matches('/');
        if let Some(position) = DIRECTORIES.iter().position(|directory| *directory == path) {
            let is_new = !self.prepared && position >= self.etcd_directories;
            self.etcd_directories = self.etcd_directories.max(position + 1);
            return Ok(is_new);
        }

        let (user, role) = (path.strip_prefix(USERS), path.strip_prefix(ROLES));
        let exists = user.is_some_and(|name| self.users.contains_key(name))
            || role.is_some_and(|name| self.roles.contains_key(name))
            || path == ENABLED && self.prepared;
        if write.method == WriteMethod::Delete {
            self.remove_etcd_node(path);
            Ok(exists)
        } else if write.prev_exist.is_none_or(|expected| expected == exists) {
            self.put_etcd_node(path, write.value).map(|()| true)
        } else {
            Ok(false)
        }
    }

    /// Stores a node that isn't a directory.
    pub(crate) fn put_etcd_node(&mut self, path: impl AsRef<[u8]>, json: impl AsRef<[u8]>) -> Result<(), String> {
        let path = String::from_utf8_lossy(path.as_ref());
        let unknown = || format!("etcd's v2 store has the node {path:?}, which is neither a key, a user nor a role");
        let json: Value = serde_json::from_slice(json.as_ref()).map_err(|_| unknown())?;
        let list = |list: &Value| Some(list.as_array()?.iter().filter_map(Value::as_str).map(str::to_owned).collect());

        self.remove_etcd_node(&path);
        if let Some(name) = path.strip_prefix(USERS) {
            let password_hash = json["password"].as_str().unwrap_or_default().to_owned();
            self.users.insert(name.to_owned(), V2User { password_hash, roles: list(&json["roles"]) });
            self.bytes += self.user_bytes(name);
        } else if let Some(name) = path.strip_prefix(ROLES) {
            let patterns = &json["permissions"]["kv"];
            let permissions = RolePermissions { read: list(&patterns["read"]), write: list(&patterns["write"]) };
            self.roles.insert(name.to_owned(), V2Role::new(permissions));
            self.bytes += self.role_bytes(name);
        } else if path == ENABLED {
            (self.prepared, self.enabled) = (true, json == true);
        } else {
            return Err(unknown());
        }
        Ok(())
    }

    /// The paths and values of etcd's nodes. A directory has no value, and is followed by its content.
    pub(crate) fn etcd_nodes(&self) -> Vec<(String, Option<Value>)> {
        let enabled = self.prepared.then(|| (ENABLED.to_owned(), Some(self.enabled.into())));
        let users = self.users.iter().map(|(name, V2User { password_hash, roles })| {
            (format!("{USERS}{name}"), Some(json!({ "user": name, "password": password_hash, "roles": roles })))
        });
        let roles = self.roles.iter().map(|(name, V2Role { permissions, .. })| {
            let patterns = json!({ "read": permissions.read, "write": permissions.write });
            (format!("{ROLES}{name}"), Some(json!({ "role": name, "permissions": { "kv": patterns } })))
        });

        let existing = if self.prepared { DIRECTORIES.len() } else { self.etcd_directories };
        let directories = DIRECTORIES[..existing].iter().map(|&path| (path.to_owned(), None));
        let mut nodes: Vec<_> = directories.chain(enabled).chain(users).chain(roles).collect();
        nodes.sort_by(|one, other| one.0.cmp(&other.0));
        nodes
    }

    /// Passes the writes to `add` by which etcd would make a change, and returns the response for the client. As in etcd, the
    /// result depends on the state before the proposal.
    pub(crate) fn translate(
        &self,
        change: &AuthWrite<'_>,
        mut add: impl FnMut(KeyWrite<'_>),
    ) -> Result<V2AuthResponse, V2AuthRejection> {
        let mut after = self.clone();
        let response = after.apply(change).outcome?;

        let mut put = |path: &str, value: Option<&Value>, exists| {
            let text = value.map(Value::to_string).unwrap_or_default();
            let write = KeyWrite::new(WriteMethod::Put, path.as_bytes());
            add(KeyWrite { value: text.as_bytes(), dir: value.is_none(), prev_exist: Some(exists), ..write });
        };
        if !self.prepared {
            DIRECTORIES.iter().for_each(|path| put(path, None, false));
            put(ENABLED, Some(&false.into()), false);
        }

        let files = |auth: &Self| -> BTreeMap<_, _> {
            let nodes = auth.etcd_nodes().into_iter().filter(|(path, _)| path != ENABLED);
            nodes.filter_map(|(path, value)| Some((path, value?))).collect()
        };
        let (old, new) = (files(self), files(&after));
        for (path, value) in new.iter().filter(|(path, value)| old.get(*path) != Some(value)) {
            put(path, Some(value), old.contains_key(path));
        }
        if after.enabled != self.enabled {
            put(ENABLED, Some(&after.enabled.into()), true);
        }

        let removed = old.keys().filter(|path| !new.contains_key(*path));
        removed.for_each(|path| add(KeyWrite::new(WriteMethod::Delete, path.as_bytes())));
        Ok(response)
    }

    fn remove_etcd_node(&mut self, path: &str) {
        self.version += 1;
        if let Some(name) = path.strip_prefix(USERS) {
            self.bytes -= self.user_bytes(name);
            self.users.remove(name);
        } else if let Some(name) = path.strip_prefix(ROLES) {
            self.bytes -= self.role_bytes(name);
            self.roles.remove(name);
        }
    }
}
