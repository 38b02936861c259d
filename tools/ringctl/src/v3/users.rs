//! `user`, `role` and `auth`.

use ringd_messages::v3::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleListResponse, AuthRoleRevokePermissionRequest, AuthStatusResponse, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserGrantRoleRequest, AuthUserListResponse, AuthUserRevokeRoleRequest, HeadOnly, Method, Permission,
    PermissionType, UserAddOptions, schema,
};

use super::error::{V3Error, V3Exit, V3Result};
use super::keys::{OPEN_END, prefix_end};
use super::print::ResponseText;
use crate::command::AsyncInvocation;
use crate::flags::Arg;
use crate::go::quoted;
use crate::{input, open_api, other_api, output};

/// Sends a change, and prints `message` when it is done.
async fn change(
    call: &AsyncInvocation,
    method: Method,
    request: &impl prost::Message,
    message: impl AsRef<[u8]>,
) -> V3Result {
    let response: HeadOnly = call.client().await?.call(method, request).await?;
    // Any schema with only a header fits.
    call.printer.print(
        &response,
        &schema::CompactionResponse,
        |out| out.line(message),
        |out| out.header(&response.header),
    )
}

fn check_new(what: &str, text: &str) -> V3Result {
    input::check_new(what, text).map_err(V3Error::arguments)
}

/// Reads a new password for `user`.
fn new_password(call: &AsyncInvocation, user: &str) -> Result<String, V3Error> {
    if !call.flags.switch("interactive", true) {
        let line = input::line().map_err(|why| V3Error::arguments(format!("failed to ask password: {why}")))?;
        let password = line.trim();
        // etcdctl would use the first word, or an empty password, with which every client can log in.
        return match password {
            "" => Err(V3Error::arguments("empty password on standard input")),
            _ if password.contains(char::is_whitespace) => {
                Err(V3Error::arguments("the password on standard input contains white space: enter it at the prompt"))
            }
            _ => Ok(password.to_owned()),
        };
    }
    let ask = |prompt: String| input::password(&prompt).map_err(|_| V3Error::printed(V3Exit::BadArguments));
    let password = ask(format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(V3Error::arguments("empty password"));
    }
    if ask(format!("Type password of {user} again for confirmation: "))? != password {
        return Err(V3Error::arguments("given passwords are different"));
    }
    Ok(password)
}

pub async fn user_add(call: &AsyncInvocation) -> V3Result {
    let given = call.only_argument("user add command requires user name as its argument")?;
    let no_password = call.flags.is_set("no-password");
    let (name, password) = match (call.flags.text("new-user-password"), given.split_once(':')) {
        _ if no_password => (&**given, String::new()),
        (Some(password), _) => (&**given, password.to_owned()),
        (None, Some((name, password))) => (name, password.to_owned()),
        (None, None) => (&**given, new_password(call, given)?),
    };
    if name.is_empty() {
        return Err(V3Error::arguments("empty user name is not allowed"));
    }
    check_new("the user name", name)?;
    check_new("the password", &password)?;
    let options = Some(UserAddOptions { no_password });
    let request = AuthUserAddRequest { name: name.to_owned(), password, options, ..Default::default() };
    change(call, Method::UserAdd, &request, format!("User {name} created")).await?;
    other_api::print_unchanged("3", "user add");
    Ok(())
}

pub async fn user_delete(call: &AsyncInvocation) -> V3Result {
    let name = call.only_argument("user delete command requires user name as its argument")?.to_string();
    let message = format!("User {name} deleted");
    change(call, Method::UserDelete, &AuthUserDeleteRequest { name }, message).await?;
    other_api::print_unchanged("3", "user remove");
    Ok(())
}

pub async fn user_get(call: &AsyncInvocation) -> V3Result {
    let name = call.only_argument("user get command requires user name as its argument")?.to_string();
    let client = call.client().await?;
    let response: AuthUserGetResponse =
        client.call(Method::UserGet, &AuthUserGetRequest { name: name.clone() }).await?;
    if call.flags.is_set("detail") {
        output::println(&format!("User: {name}"));
        for role in &response.roles {
            output::print("\n");
            let found = client.call(Method::RoleGet, &AuthRoleGetRequest { role: role.clone() }).await?;
            show_role(call, role, &found)?;
        }
        return Ok(());
    }
    let simple = |out: &mut ResponseText| {
        out.line(format!("User: {name}"));
        let roles: String = response.roles.iter().map(|role| format!(" {role}")).collect();
        out.line(format!("Roles:{roles}"));
    };
    call.printer.print(&response, &schema::AuthUserGetResponse, simple, |out| {
        out.header(&response.header);
        names(out, "Roles", &response.roles);
    })
}

/// `"Roles" : "a" "b"`.
fn names(out: &mut ResponseText, what: &str, names: &[String]) {
    let names: String = names.iter().map(|name| format!(" {}", quoted(name.as_bytes()))).collect();
    out.line(format!("\"{what}\" :{names}"));
}

pub async fn user_list(call: &AsyncInvocation) -> V3Result {
    call.no_arguments("user list command requires no arguments")?;
    let response: AuthUserListResponse = call.client().await?.call(Method::UserList, &()).await?;
    if response.users.is_empty() {
        other_api::print_if_nothing_found("3", "users", "user list");
    }
    call.printer.print(
        &response,
        &schema::AuthUserListResponse,
        |out| response.users.iter().for_each(|user| out.line(user)),
        |out| {
            out.header(&response.header);
            names(out, "Users", &response.users);
        },
    )
}

pub async fn user_passwd(call: &AsyncInvocation) -> V3Result {
    let name = call.only_argument("user passwd command requires user name as its argument")?.to_string();
    let password = new_password(call, &name)?;
    check_new("the password", &password)?;
    let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    change(call, Method::UserChangePassword, &request, "Password updated").await?;
    other_api::print_unchanged("3", "user passwd");
    Ok(())
}

/// The user and the role in the arguments.
fn user_and_role(call: &AsyncInvocation, needs: &str) -> Result<(String, String), V3Error> {
    let [user, role] = call.args.as_slice() else { return Err(V3Error::arguments(needs)) };
    Ok((user.to_string(), role.to_string()))
}

pub async fn user_grant_role(call: &AsyncInvocation) -> V3Result {
    let (user, role) = user_and_role(call, "user grant command requires user name and role name as its argument")?;
    let message = format!("Role {role} is granted to user {user}");
    change(call, Method::UserGrantRole, &AuthUserGrantRoleRequest { user, role }, message).await
}

pub async fn user_revoke_role(call: &AsyncInvocation) -> V3Result {
    let (name, role) = user_and_role(call, "user revoke-role requires user name and role name as its argument")?;
    let message = format!("Role {role} is revoked from user {name}");
    change(call, Method::UserRevokeRole, &AuthUserRevokeRoleRequest { name, role }, message).await
}

pub async fn role_add(call: &AsyncInvocation) -> V3Result {
    let name = call.only_argument("role add command requires role name as its argument")?.to_string();
    check_new("the role name", &name)?;
    let message = format!("Role {name} created");
    change(call, Method::RoleAdd, &AuthRoleAddRequest { name }, message).await
}

pub async fn role_delete(call: &AsyncInvocation) -> V3Result {
    let role = call.only_argument("role delete command requires role name as its argument")?.to_string();
    let message = format!("Role {role} deleted");
    change(call, Method::RoleDelete, &AuthRoleDeleteRequest { role }, message).await
}

pub async fn role_get(call: &AsyncInvocation) -> V3Result {
    let role = call.only_argument("role get command requires role name as its argument")?.to_string();
    let request = AuthRoleGetRequest { role: role.clone() };
    let response: AuthRoleGetResponse = call.client().await?.call(Method::RoleGet, &request).await?;
    show_role(call, &role, &response)
}

fn show_role(call: &AsyncInvocation, role: &str, response: &AuthRoleGetResponse) -> V3Result {
    let simple = |out: &mut ResponseText| {
        out.line(format!("Role {role}"));
        for (title, other) in [("KV Read:", PermissionType::Write), ("KV Write:", PermissionType::Read)] {
            out.line(title);
            let allowed = response.perm.iter().filter(|permission| permission.perm_type != i32::from(other));
            allowed.for_each(|permission| out.indented(&permission_line(permission)));
        }
    };
    call.printer.print(response, &schema::AuthRoleGetResponse, simple, |out| {
        out.header(&response.header);
        for permission in &response.perm {
            let kind = match PermissionType::try_from(permission.perm_type) {
                Ok(PermissionType::Read) => "READ",
                Ok(PermissionType::Write) => "WRITE",
                _ => "READWRITE",
            };
            out.line(format!("\"PermType\" :  {kind}"));
            out.field("Key", quoted(&permission.key));
            out.field("RangeEnd", quoted(&permission.range_end));
        }
    })
}

/// The line about the keys of a permission.
fn permission_line(permission: &Permission) -> Vec<u8> {
    let Permission { key, range_end, .. } = permission;
    if range_end.is_empty() {
        return key.clone();
    }
    let mut line = format_range(key, range_end);
    if prefix_end(key) == *range_end && !key.is_empty() {
        line.extend([b" (prefix ", key.as_slice(), b")"].concat());
    }
    line
}

fn format_range(key: &[u8], end: &[u8]) -> Vec<u8> {
    if end == OPEN_END { [b"[", key, b", <open ended>"].concat() } else { [b"[", key, b", ", end, b")"].concat() }
}

pub async fn role_list(call: &AsyncInvocation) -> V3Result {
    call.no_arguments("role list command requires no arguments")?;
    let response: AuthRoleListResponse = call.client().await?.call(Method::RoleList, &()).await?;
    if response.roles.is_empty() {
        other_api::print_if_nothing_found("3", "roles", "role list");
    }
    call.printer.print(
        &response,
        &schema::AuthRoleListResponse,
        |out| response.roles.iter().for_each(|role| out.line(role)),
        |out| {
            out.header(&response.header);
            names(out, "Roles", &response.roles);
        },
    )
}

/// The range of keys in the arguments of a permission.
fn permission_range(call: &AsyncInvocation, args: &[Arg]) -> Result<(Vec<u8>, Vec<u8>), V3Error> {
    let (prefix, from_key) = (call.flags.is_set("prefix"), call.flags.is_set("from-key"));
    let key: &[u8] = args[0].as_ref();
    let rejected = match (args.get(1), prefix, from_key) {
        (_, true, true) => "--from-key and --prefix flags are mutually exclusive",
        (Some(_), true, _) => "unexpected endkey argument with --prefix flag",
        (Some(_), _, true) => "unexpected endkey argument with --from-key flag",
        (Some(end), ..) => return Ok((key.to_vec(), AsRef::<[u8]>::as_ref(end).to_vec())),
        // The empty key stands for the first possible one.
        (None, ..) if key.is_empty() => {
            return Ok((b"\0".to_vec(), if prefix || from_key { OPEN_END.to_vec() } else { Vec::new() }));
        }
        (None, true, _) => return Ok((key.to_vec(), prefix_end(key))),
        (None, _, true) => return Ok((key.to_vec(), OPEN_END.to_vec())),
        (None, ..) => return Ok((key.to_vec(), Vec::new())),
    };
    Err(V3Error::arguments(rejected))
}

pub async fn role_grant_permission(call: &AsyncInvocation) -> V3Result {
    let [role, kind, keys @ ..] = call.args.as_slice() else { return Err(V3Error::arguments(GRANT_NEEDS)) };
    if keys.is_empty() {
        return Err(V3Error::arguments(GRANT_NEEDS));
    }
    let perm_type = match kind.to_uppercase().as_str() {
        "READ" => PermissionType::Read,
        "WRITE" => PermissionType::Write,
        "READWRITE" => PermissionType::ReadWrite,
        _ => return Err(V3Error::arguments(format!("invalid permission type: {kind}"))),
    };
    let (key, range_end) = permission_range(call, keys)?;
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    let request = AuthRoleGrantPermissionRequest { name: role.to_string(), perm };
    change(call, Method::RoleGrantPermission, &request, format!("Role {role} updated")).await
}

const GRANT_NEEDS: &str = "role grant command requires role name, permission type, and key [endkey] as its argument";

pub async fn role_revoke_permission(call: &AsyncInvocation) -> V3Result {
    let (role, keys) = call.args.split_first().filter(|(_, keys)| !keys.is_empty()).ok_or_else(|| {
        V3Error::arguments("role revoke-permission command requires role name and key [endkey] as its argument")
    })?;
    let (key, range_end) = permission_range(call, keys)?;
    // The message has the key as it was given.
    let given: &[u8] = keys[0].as_ref();
    let what = if range_end.is_empty() {
        [b"key ", given].concat()
    } else {
        [b"range ", format_range(given, &range_end).as_slice()].concat()
    };
    let message = [b"Permission of ", what.as_slice(), b" is revoked from role ", role.as_ref()].concat();
    let request = AuthRoleRevokePermissionRequest { role: role.to_string(), key, range_end };
    change(call, Method::RoleRevokePermission, &request, message).await
}

pub async fn auth_status(call: &AsyncInvocation) -> V3Result {
    call.no_arguments("auth status command does not accept any arguments")?;
    let response: AuthStatusResponse = call.client().await?.call(Method::AuthStatus, &()).await?;
    let AuthStatusResponse { header, enabled, auth_revision } = &response;
    call.printer.print(
        &response,
        &schema::AuthStatusResponse,
        |out| {
            out.line(format!("Authentication Status: {enabled}"));
            out.line(format!("AuthRevision: {auth_revision}"));
        },
        |out| {
            out.header(header);
            out.field("Enabled", enabled);
            out.field("AuthRevision", auth_revision);
        },
    )
}

const NO_ARGUMENTS: &str = "auth enable and auth disable take no arguments";

/// Enables authentication. If the user `root` exists without the role `root`, creates and grants the role first. This
/// fails if the role exists already.
pub async fn auth_enable(call: &AsyncInvocation) -> V3Result {
    call.no_arguments(NO_ARGUMENTS)?;
    let client = call.client().await?;
    let mut enabled = client.call::<HeadOnly>(Method::AuthEnable, &()).await;
    if enabled.as_ref().is_err_and(|error| error.has_message("root user does not have root role")) {
        let root = || "root".to_owned();
        let _: HeadOnly = client.call(Method::RoleAdd, &AuthRoleAddRequest { name: root() }).await?;
        let grant = AuthUserGrantRoleRequest { user: root(), role: root() };
        let _: HeadOnly = client.call(Method::UserGrantRole, &grant).await?;
        enabled = client.call(Method::AuthEnable, &()).await;
    }
    enabled?;
    output::print("Authentication Enabled\n");
    open_api::warn_about_v2(client.settings().http_client());
    Ok(())
}

pub async fn auth_disable(call: &AsyncInvocation) -> V3Result {
    call.no_arguments(NO_ARGUMENTS)?;
    let _: HeadOnly = call.client().await?.call(Method::AuthDisable, &()).await?;
    output::print("Authentication Disabled\n");
    other_api::print_unchanged("3", "auth disable");
    Ok(())
}
