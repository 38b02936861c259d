//! Calls of the v2 auth API, which manage users and roles, and enable or disable authentication. The bodies of requests
//! have the same bytes as those of etcd's client.

use serde::{Deserialize, Serialize};

use crate::client::{ApiCall, Client};
use crate::encode::escape_path;
use crate::error::ClientError;
use crate::http::HttpResponse;
use crate::members::{read, rejection};

const JSON: &str = "application/json";
const ENABLE: &str = "/v2/auth/enable";

/// A user with the names of its roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub roles: Vec<String>,
}

/// The path patterns that a role may read and write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Permissions {
    #[serde(default)]
    pub read: Option<Vec<String>>,
    #[serde(default)]
    pub write: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
struct KeyPermissions {
    kv: Permissions,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub name: String,
    pub permissions: Permissions,
}

#[derive(Serialize, Deserialize)]
struct RoleBody {
    role: String,
    #[serde(default)]
    permissions: KeyPermissions,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    grant: Option<KeyPermissions>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revoke: Option<KeyPermissions>,
}

/// The fields are in the order of etcd's client, because `--debug` shows the request.
#[derive(Serialize, Default)]
struct UserBody<'a> {
    user: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    password: &'a str,
    roles: Option<&'a [String]>,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    grant: &'a [String],
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    revoke: &'a [String],
}

fn user_target(name: &str) -> String {
    format!("/v2/auth/users/{}", escape_path(name))
}

fn role_target(name: &str) -> String {
    format!("/v2/auth/roles/{}", escape_path(name))
}

fn json<T: Serialize>(body: &T) -> Option<(&'static str, String)> {
    Some((JSON, serde_json::to_string(body).expect("names and lists are plain data")))
}

/// Status 200 and 201 mean success. Other answers become errors.
fn done(response: HttpResponse) -> Result<HttpResponse, ClientError> {
    match response.status {
        200 | 201 => Ok(response),
        _ => Err(rejection(&response)),
    }
}

impl Client {
    fn auth(
        &mut self,
        method: &str,
        target: String,
        body: Option<(&'static str, String)>,
    ) -> Result<HttpResponse, ClientError> {
        done(self.call(&ApiCall { method, body, repeatable: method == "GET", ..ApiCall::get(&target) })?)
    }

    pub fn is_auth_enabled(&mut self) -> Result<bool, ClientError> {
        #[derive(Deserialize)]
        struct Status {
            enabled: bool,
        }
        read::<Status>(&self.auth("GET", ENABLE.into(), None)?).map(|status| status.enabled)
    }

    pub fn enable_auth(&mut self) -> Result<(), ClientError> {
        self.auth("PUT", ENABLE.into(), None).map(drop)
    }

    pub fn disable_auth(&mut self) -> Result<(), ClientError> {
        self.auth("DELETE", ENABLE.into(), None).map(drop)
    }

    /// The names of all users.
    pub fn users(&mut self) -> Result<Vec<String>, ClientError> {
        #[derive(Deserialize)]
        struct Entry {
            user: String,
        }
        #[derive(Deserialize)]
        struct List {
            users: Option<Vec<Entry>>,
        }
        let response = self.auth("GET", "/v2/auth/users".into(), None)?;
        let list: List = read(&response)?;
        Ok(list.users.unwrap_or_default().into_iter().map(|entry| entry.user).collect())
    }

    pub fn user(&mut self, name: &str) -> Result<User, ClientError> {
        #[derive(Deserialize)]
        struct GrantedRole {
            role: String,
        }
        #[derive(Deserialize)]
        struct UserResponse {
            user: String,
            roles: Option<Vec<GrantedRole>>,
        }
        let response = self.auth("GET", user_target(name), None)?;
        let body: UserResponse = read(&response)?;
        Ok(User { name: body.user, roles: body.roles.unwrap_or_default().into_iter().map(|r| r.role).collect() })
    }

    /// Creates a user, or sets the password of an existing one.
    pub fn put_user(&mut self, name: &str, password: &str) -> Result<(), ClientError> {
        let body = UserBody { user: name, password, ..UserBody::default() };
        self.auth("PUT", user_target(name), json(&body)).map(drop)
    }

    pub fn remove_user(&mut self, name: &str) -> Result<(), ClientError> {
        self.auth("DELETE", user_target(name), None).map(drop)
    }

    pub fn grant_roles(&mut self, name: &str, roles: &[String]) -> Result<(), ClientError> {
        let body = UserBody { user: name, grant: roles, ..UserBody::default() };
        self.auth("PUT", user_target(name), json(&body)).map(drop)
    }

    pub fn revoke_roles(&mut self, name: &str, roles: &[String]) -> Result<(), ClientError> {
        let body = UserBody { user: name, revoke: roles, ..UserBody::default() };
        self.auth("PUT", user_target(name), json(&body)).map(drop)
    }

    /// The names of all roles. If the server refuses, the text of the error has only the status, like in etcd's client.
    pub fn roles(&mut self) -> Result<Vec<String>, ClientError> {
        #[derive(Deserialize)]
        struct Entry {
            role: String,
        }
        #[derive(Deserialize)]
        struct List {
            roles: Option<Vec<Entry>>,
        }
        let response = self.call(&ApiCall::get("/v2/auth/roles"))?;
        match response.status {
            200 => {
                let list: List = read(&response)?;
                Ok(list.roles.unwrap_or_default().into_iter().map(|entry| entry.role).collect())
            }
            _ => Err(ClientError::UnexpectedStatus((&response).into())),
        }
    }

    pub fn role(&mut self, name: &str) -> Result<Role, ClientError> {
        let response = self.auth("GET", role_target(name), None)?;
        let body: RoleBody = read(&response)?;
        Ok(Role { name: body.role, permissions: body.permissions.kv })
    }

    pub fn add_role(&mut self, name: &str) -> Result<(), ClientError> {
        self.put_role(name, None, None)
    }

    pub fn remove_role(&mut self, name: &str) -> Result<(), ClientError> {
        self.auth("DELETE", role_target(name), None).map(drop)
    }

    pub fn grant_permissions(&mut self, name: &str, permissions: Permissions) -> Result<(), ClientError> {
        self.put_role(name, Some(permissions), None)
    }

    pub fn revoke_permissions(&mut self, name: &str, permissions: Permissions) -> Result<(), ClientError> {
        self.put_role(name, None, Some(permissions))
    }

    fn put_role(
        &mut self,
        name: &str,
        grant: Option<Permissions>,
        revoke: Option<Permissions>,
    ) -> Result<(), ClientError> {
        let wrap = |permissions: Option<Permissions>| permissions.map(|kv| KeyPermissions { kv });
        let permissions = KeyPermissions::default();
        let body = RoleBody { role: name.to_owned(), permissions, grant: wrap(grant), revoke: wrap(revoke) };
        self.auth("PUT", role_target(name), json(&body)).map(drop)
    }
}
