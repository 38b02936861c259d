//! Commands on users, roles and authentication. Missing arguments are reported before the cluster is called. Errors have the
//! exit code 1, except those of the request for the list of members, which precedes each command.

use ringd_client::{Permissions, User};
use ringd_input::terminal::item;

use crate::command::Invocation;
use crate::flags::FlagValues;
use crate::output::{self, V2Exit, V2Result};
use crate::{input, open_api, other_api};

const NEW_PASSWORD: &str = "New password: ";

/// The only argument. If there are none or several, fails with the text `missing`.
fn only_argument<'a>(call: &'a Invocation, missing: &str) -> Result<&'a str, V2Exit> {
    match call.args.as_slice() {
        [name] => Ok(name),
        _ => Err(output::plain_error(missing)),
    }
}

fn user(call: &Invocation) -> Result<&str, V2Exit> {
    only_argument(call, "Please provide a username")
}

fn role(call: &Invocation) -> Result<&str, V2Exit> {
    only_argument(call, "Please provide a role name")
}

/// Rejects a new name or password with invisible characters.
fn check_new(what: &str, text: &str) -> V2Result {
    input::check_new(what, text).map_err(|why| output::plain_error(&why))
}

fn print_line(text: &str) -> V2Result {
    output::println(text);
    Ok(())
}

fn print_names(list: &[String]) -> V2Result {
    output::print(&list.iter().map(|name| format!("{}\n", item(name))).collect::<String>());
    Ok(())
}

pub fn user_add(call: &Invocation) -> V2Result {
    let user = user(call)?;
    let mut client = call.client()?;
    let (name, password) = match user.split_once(':') {
        Some((name, password)) => (name, password.to_owned()),
        None => (user, input::password(NEW_PASSWORD)?),
    };
    check_new("the user name", name)?;
    check_new("the password", &password)?;
    client.put_user(name, &password).map_err(|e| output::plain_call_error(&e))?;
    print_line(&format!("User {name} created"))?;
    other_api::print_unchanged("2", "user add");
    Ok(())
}

pub fn user_get(call: &Invocation) -> V2Result {
    let name = user(call)?;
    let found = call.client()?.user(name).map_err(|e| output::plain_call_error(&e))?;
    output::print(&user_text(&found));
    Ok(())
}

/// Like etcdctl, prints as many additional spaces before the roles as there are roles.
fn user_text(user: &User) -> String {
    let blanks = " ".repeat(user.roles.len());
    format!("User: {}\nRoles: {blanks}{}\n", item(&user.name), item(&user.roles.join(" ")))
}

pub fn user_list(call: &Invocation) -> V2Result {
    call.no_arguments()?;
    let users = call.client()?.users().map_err(|e| output::plain_call_error(&e))?;
    if users.is_empty() {
        other_api::print_if_nothing_found("2", "users", "user list");
    }
    print_names(&users)
}

pub fn user_remove(call: &Invocation) -> V2Result {
    let name = user(call)?;
    call.client()?.remove_user(name).map_err(|e| output::plain_call_error(&e))?;
    print_line(&format!("User {name} removed"))?;
    other_api::print_unchanged("2", "user delete");
    Ok(())
}

/// The roles in all `--roles` flags. Like in etcdctl, a value with commas is a single name.
fn roles(call: &Invocation) -> Result<&[String], V2Exit> {
    match call.flags.list("roles") {
        [] => Err(output::plain_error("No roles specified; please use `--roles`")),
        given => Ok(given),
    }
}

pub fn user_grant(call: &Invocation) -> V2Result {
    let roles = roles(call)?;
    let name = user(call)?;
    call.client()?.grant_roles(name, roles).map_err(|e| output::plain_call_error(&e))?;
    print_line(&format!("User {name} updated"))
}

pub fn user_revoke(call: &Invocation) -> V2Result {
    let roles = roles(call)?;
    let name = user(call)?;
    call.client()?.revoke_roles(name, roles).map_err(|e| output::plain_call_error(&e))?;
    print_line(&format!("User {name} updated"))
}

pub fn user_passwd(call: &Invocation) -> V2Result {
    let name = user(call)?;
    let mut client = call.client()?;
    let password = input::password(NEW_PASSWORD)?;
    check_new("the password", &password)?;
    client.put_user(name, &password).map_err(|e| output::plain_call_error(&e))?;
    print_line("Password updated")?;
    other_api::print_unchanged("2", "user passwd");
    Ok(())
}

pub fn role_add(call: &Invocation) -> V2Result {
    let name = role(call)?;
    check_new("the role name", name)?;
    let mut client = call.client()?;
    // If this read fails although the role exists, the server rejects the request that adds the role.
    if client.role(name).is_ok() {
        return Err(output::plain_error(&format!("Role {name} already exists")));
    }
    client.add_role(name).map_err(|e| output::plain_call_error(&e))?;
    print_line(&format!("Role {name} created"))
}

pub fn role_get(call: &Invocation) -> V2Result {
    let name = role(call)?;
    let found = call.client()?.role(name).map_err(|e| output::plain_call_error(&e))?;
    let mut text = format!("Role: {}\n", item(&found.name));
    for (title, patterns) in [("KV Read:", &found.permissions.read), ("KV Write:", &found.permissions.write)] {
        text.push_str(title);
        text.push('\n');
        patterns.iter().flatten().for_each(|pattern| text.push_str(&format!("\t{}\n", item(pattern))));
    }
    output::print(&text);
    Ok(())
}

pub fn role_list(call: &Invocation) -> V2Result {
    call.no_arguments()?;
    print_names(&call.client()?.roles().map_err(|e| output::plain_call_error(&e))?)
}

pub fn role_remove(call: &Invocation) -> V2Result {
    let name = role(call)?;
    call.client()?.remove_role(name).map_err(|e| output::plain_call_error(&e))?;
    print_line(&format!("Role {name} removed"))
}

/// The permissions in `--path` and exactly one of the three access flags.
fn permissions(call: &Invocation) -> Result<Permissions, V2Exit> {
    let path = call.flags.text("path").ok_or_else(|| output::plain_error("No path specified; please use `--path`"))?;
    let clean = ringd_client::clean_key(path);
    if path != clean {
        return Err(output::plain_error(&format!("Not canonical path; please use `--path={clean}`")));
    }
    let list = || Some(vec![path.to_owned()]);
    match ["read", "write", "readwrite"].map(|name| call.flags.is_set(name)) {
        [true, false, false] => Ok(Permissions { read: list(), write: None }),
        [false, true, false] => Ok(Permissions { read: None, write: list() }),
        [false, false, true] => Ok(Permissions { read: list(), write: list() }),
        _ => Err(output::plain_error("Please specify exactly one of --read, --write or --readwrite")),
    }
}

pub fn role_grant(call: &Invocation) -> V2Result {
    let permissions = permissions(call)?;
    let name = role(call)?;
    let mut client = call.client()?;
    client
        .role(name)
        .and_then(|_| client.grant_permissions(name, permissions))
        .map_err(|e| output::plain_call_error(&e))?;
    print_line(&format!("Role {name} updated"))
}

pub fn role_revoke(call: &Invocation) -> V2Result {
    let permissions = permissions(call)?;
    let name = role(call)?;
    let mut client = call.client()?;
    client
        .role(name)
        .and_then(|_| client.revoke_permissions(name, permissions))
        .map_err(|e| output::plain_call_error(&e))?;
    print_line(&format!("Role {name} updated"))
}

pub fn enable(call: &Invocation) -> V2Result {
    call.no_arguments()?;
    let (connection, mut v3_flags) = (call.connect()?, FlagValues::default());
    call.copy_to_v3(Some(&connection), &mut v3_flags);
    call.client_of(connection)?.enable_auth().map_err(|e| output::plain_call_error(&e))?;
    print_line("Authentication Enabled")?;
    open_api::warn_about_v3(call.apis, &v3_flags);
    Ok(())
}

pub fn disable(call: &Invocation) -> V2Result {
    call.no_arguments()?;
    call.client()?.disable_auth().map_err(|e| output::plain_call_error(&e))?;
    print_line("Authentication Disabled")?;
    other_api::print_unchanged("2", "auth disable");
    Ok(())
}
