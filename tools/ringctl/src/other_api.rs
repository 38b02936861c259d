//! Messages about the other API, which has its own keys and users.

use ringd_input::terminal::stdout;

use crate::command::API_VARIABLE;
use crate::help::NAME;
use crate::input;
use crate::output::eprintln;
use crate::terminal::stderr_is_terminal;

fn other(api: &str) -> &'static str {
    if api == "2" { "3" } else { "2" }
}

/// After a command of API `api` has found no `what`, names the `command` that searches in the other API. Only
/// people at a terminal get this message, and that of [`print_unchanged`].
pub fn print_if_nothing_found(api: &str, what: &str, command: &str) {
    if stdout().is_terminal() && stderr_is_terminal() {
        let other = other(api);
        eprintln(&format!("API {other} has its own {what}: {API_VARIABLE}={other} {NAME} {command}"));
    }
}

/// After a command of API `api` has changed users or authentication, prints that the other API is unchanged. `command` makes
/// the same change in the other API.
pub fn print_unchanged(api: &str, command: &str) {
    if stderr_is_terminal() {
        let other = other(api);
        eprintln(&format!(
            "This applies to API {api}. API {other} is unchanged, because it has its own users: {API_VARIABLE}={other} {NAME} \
             {command}"
        ));
    }
}

/// After a command that only the v3 API has failed with `error`, explains that earlier commands may have used the v2 API.
pub fn print_if_account_is_missing(error: &str) {
    let is_missing = ["user name not found", "role name not found", "root user does not exist"];
    if input::variable(API_VARIABLE).is_none() && is_missing.iter().any(|words| error.contains(words)) {
        eprintln(&format!(
            "This command uses API 3, but `user add` and `role add` may have used API 2, which has its own users and roles. \
             Set {API_VARIABLE}=3, and repeat all commands."
        ));
    }
}
