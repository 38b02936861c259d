//! Messages about the other API, which has its own keys and users. Only people at a terminal get them.

use ringd_input::terminal::stdout;

use crate::command::API_VARIABLE;
use crate::help::NAME;
use crate::output::eprintln;
use crate::terminal::stderr_is_terminal;

fn other(api: &str) -> &'static str {
    if api == "2" { "3" } else { "2" }
}

/// After a command of API `api` has found no `what`, names the `command` that searches in the other API.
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
