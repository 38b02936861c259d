//! Chooses the API for a command if `ETCDCTL_API` isn't set. The manual states these rules in `programs.md`:
//!
//! 1. A command or an option that only one API has selects that API, and so does a moment `rev:N`.
//! 2. An endpoint of the form `HOST:PORT` selects v3, and so does a server whose v2 API is off or can't be used.
//! 3. `get` prints the v3 key if v2 has no such key. `log`, `show` and `restore` use v3 if only v3 has or had the key.
//! 4. `user`, `role` and `auth` use v3 if only v3 has keys, users or roles.
//! 5. A command that needs a login uses v3 if only the variables of v3 have one.
//! 6. Everything else uses v2, because scripts for v2 don't set the variable.
//!
//! The request for the list of members, which precedes each command of the v2 API, also tells whether that API is on.

use ringd_client::{Client, ClientError, Failure, GetOptions, clean_path};
use ringd_storage::etcd::inspect::EtcdFiles;

use crate::command::{Apis, CommandSpec, Invocation, find};
use crate::flags::{self, Arg, FlagError};
use crate::input::{self, list_items};
use crate::key_history::{HistoryKey, has_changes};
use crate::output::{V2Exit, V2Result, eprintln};
use crate::terminal::stderr_is_terminal;
use crate::v2::keys::{self, is_missing_key};
use crate::v2::{self, Request};
use crate::v3::line::{CommandLine, LineError};
use crate::v3::{self, probe};

/// The options that have a moment as their value.
const MOMENT_FLAGS: [&str; 3] = ["at", "since", "until"];
/// The roles that the v2 API creates by itself.
const BUILT_IN_ROLES: [&str; 2] = ["root", "guest"];

/// What remains to be done after [`run`].
pub enum Outcome {
    /// The command has ended.
    Ended(V2Result),
    /// The command is for the v3 API. The flags include the settings that were given for the v2 API.
    V3(CommandLine),
}

/// Whether only the v3 API has the command or one of its options. `parsed` is the command line as parsed for the v2 API.
pub fn is_only_for_v3(apis: &'static Apis, args: &[Arg], parsed: &Result<Request, v2::LineError>) -> bool {
    let (line, in_v3) = v3::parse(apis, args);
    let is_known_in_v3 = !line.path.is_empty() && matches!(in_v3, Ok(()) | Err(LineError::Value(_)));
    match parsed {
        Ok(Request::Run(_, call)) => is_known_in_v3 && has_foreign_option(args, call, line.path.len() > 1),
        // Only this help has the options for Kubernetes, which work without the variable.
        Ok(Request::Print(_)) => {
            let mut names = args.iter().map(|arg| &**arg).skip_while(|arg| *arg == "help");
            in_v3.is_ok() && matches!(names.next(), Some("log" | "restore"))
        }
        // The v3 API accepts abbreviated commands. Only complete names select it, because a misspelled command of the v2 API
        // could be an abbreviation of another command.
        Err(v2::LineError::Command(name)) => line.path.iter().any(|command| command.name == name),
        Err(v2::LineError::Flag { error: FlagError::NotDefined(_), .. }) => {
            let is_new = |command: &&CommandSpec| find(apis.v2.commands, command.name).is_none();
            is_known_in_v3 || line.path.first().is_some_and(is_new)
        }
        Err(v2::LineError::Flag { .. }) => false,
    }
}

/// Whether the v2 API has taken an option for an argument. Like in etcdctl, its commands on keys ignore options after the key,
/// so scripts may have global options of the v2 API there. Commands in a group, such as `user add`, reject them.
fn has_foreign_option(args: &[Arg], call: &Invocation, is_in_group: bool) -> bool {
    let given = args.split(|arg| &**arg == "--").next().unwrap_or_default();
    let is_ignored = |name: &str| !is_in_group && call.apis.v2.globals.iter().any(|flag| flag.names.contains(&name));
    call.args.iter().any(|arg| given.contains(arg) && flags::flag_name(arg).is_some_and(|name| !is_ignored(name)))
}

/// Runs a command of the v2 API, unless the endpoints or the state of the cluster select the v3 API.
pub fn run(args: &[Arg], function: fn(&Invocation) -> V2Result, call: &Invocation) -> Outcome {
    match same_in_v3(args, call) {
        Some(line) => run_shared(function, call, line).unwrap_or_else(|exit| Outcome::Ended(Err(exit))),
        None => Outcome::Ended(function(call)),
    }
}

/// The command in the v3 API, without the global options before it. `None` if the v3 API lacks the command or an option, or if
/// the API makes no difference.
fn same_in_v3(args: &[Arg], call: &Invocation) -> Option<CommandLine> {
    let (_, words) = flags::parse(call.apis.v2.globals, args).ok()?;
    let (mut line, parsed) = v3::parse(call.apis, &words);
    let names: Vec<&str> = line.path.iter().map(|command| command.name).collect();
    let is_abbreviated = names.iter().zip(&words).any(|(name, word)| **name != **word);
    if parsed.is_err() || is_abbreviated || call.globals.has("output") {
        return None;
    }

    match names.as_slice() {
        ["backup" | "completion" | "man"] => return None,
        // In the v2 API, it only reads `/health`, but can't use the certificates of the v3 API.
        ["endpoint", "health"] if !has_v3_certificates() => return None,
        ["member", "add" | "update"] if line.args.len() == 2 => {
            let urls = line.args.pop()?;
            line.flags.set(line.path[1].flags, "peer-urls", &urls);
        }
        _ => {}
    }
    Some(line)
}

/// [`run`] for a command that both APIs have.
fn run_shared(
    function: fn(&Invocation) -> V2Result,
    call: &Invocation,
    mut line: CommandLine,
) -> Result<Outcome, V2Exit> {
    let name = line.path[0].name;
    let listed = line.flags.shown("endpoints").or_else(|| call.listed_endpoints());
    let moments = || MOMENT_FLAGS.iter().filter_map(|flag| line.flags.given(flag));
    let has_index = moments().any(|moment| moment.parse::<u64>().is_ok());
    let has_revision = moments().any(|moment| moment.starts_with("rev:"));
    // No server can say which API a key in etcd's files has.
    let has_etcd_files =
        line.flags.given("data-dir").is_some_and(|path| matches!(EtcdFiles::find(path.as_ref(), None), Ok(Some(_))));
    if name == "endpoint"
        || has_revision
        || has_etcd_files && !has_index
        || listed.as_deref().is_some_and(has_host_and_port)
    {
        call.copy_to_v3(None, &mut line.flags);
        return Ok(Outcome::V3(line));
    }

    // The v2 API ignores `--endpoints` after a key.
    let has_own_endpoints = call.args.iter().any(|arg| flags::flag_name(arg) == Some("endpoints"));
    let mut connection = call.connect()?;
    // With `--no-sync`, there is no answer yet. `get` can wait for its own.
    let first_response = if call.globals.is_set("no-sync") && name != "get" {
        connection.client.members().map(drop)
    } else {
        connection.synced.clone()
    };
    call.copy_to_v3(Some(&connection), &mut line.flags);
    let lacks_only_v2_login = connection.login.is_none() && has_v3_login();

    let is_for_v3 = match &first_response {
        // A reverse proxy may only forward the requests for keys.
        Err(error) if error.is_v2_off() => read_root(&mut connection.client).is_err_and(|error| error.is_v2_off()),
        Err(error) => may_reach_only_v3(error, has_own_endpoints),
        Ok(()) if matches!(name, "user" | "role" | "auth") => {
            let client = &mut connection.client;
            let is_v2_excluded = match client.is_auth_enabled() {
                Ok(true) => lacks_only_v2_login,
                Ok(false) => is_unused(client).unwrap_or(false),
                Err(_) => false,
            };
            is_v2_excluded && probe::is_in_use(call.apis, &line.flags)
        }
        // With authentication in either API, the v2 API would refuse the change.
        Ok(()) if name == "member" && line.path[1].name != "list" && lacks_only_v2_login => {
            connection.client.is_auth_enabled() == Ok(true) || probe::has_auth(call.apis, &line.flags) == Some(true)
        }
        Ok(()) if matches!(name, "log" | "show" | "restore") && !has_index => {
            is_key_of_v3(call, &mut connection.client, &line, lacks_only_v2_login)
        }
        Ok(()) => false,
    };
    if is_for_v3 {
        return Ok(Outcome::V3(line));
    }

    call.connection.set(Some(connection));
    if name != "get" {
        return Ok(Outcome::Ended(function(call)));
    }

    let response = keys::read(call)?;
    let in_v3 = match &response {
        Err(error) if error.is_v2_off() || may_reach_only_v3(error, has_own_endpoints) => return Ok(Outcome::V3(line)),
        Err(error) if is_missing_key(error) || error.is_about_login() && lacks_only_v2_login => {
            probe::print_key(call.apis, line)
        }
        _ => Ok(false),
    };
    if in_v3 == Ok(true) {
        return Ok(Outcome::Ended(Ok(())));
    }
    let printed = keys::print_value(call, response);
    if let (Err(why), true) = (in_v3, stderr_is_terminal()) {
        eprintln(&format!("API 3 may have this key, but has refused the request ({why}). Log in with --user NAME."));
    }
    Ok(Outcome::Ended(printed))
}

/// Whether only the v3 API has the key of a command about the history, or has had it. The cheap questions come first.
fn is_key_of_v3(call: &Invocation, client: &mut Client, line: &CommandLine, lacks_only_v2_login: bool) -> bool {
    let all_keys = (line.flags.is_set("feed") || line.flags.has("since")).then_some(&b""[..]);
    let Some(key) = line.args.first().map(AsRef::as_ref).or(all_keys) else { return false };
    let (path, is_prefix) = (clean_path(key), line.flags.is_set("prefix") || key.is_empty() || key.ends_with(b"/"));

    let is_missing = match client.get(&path, GetOptions::default()) {
        Ok(response) => path == b"/" && response.node.is_none_or(|root| root.nodes.is_empty()),
        Err(error) => is_missing_key(&error) || error.is_v2_off() || error.is_about_login() && lacks_only_v2_login,
    };
    is_missing
        && probe::has_or_had_key(call.apis, &line.flags, key, is_prefix)
        && !has_changes(client, &HistoryKey { api: "2", key: &path }, is_prefix)
}

/// Whether a list of endpoints has one of the form `HOST:PORT`, which the v2 API can't use. It can use a host name alone.
fn has_host_and_port(list: &str) -> bool {
    list_items(list).unwrap_or_default().iter().any(|name| name.contains(':') && !name.contains("://"))
}

fn has_v3_certificates() -> bool {
    ["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_INSECURE_SKIP_TLS_VERIFY"].into_iter().any(is_set)
}

fn has_v3_login() -> bool {
    ["ETCDCTL_USER", "ETCDCTL_AUTH_JWT_TOKEN"].into_iter().any(is_set)
}

fn is_set(variable: &str) -> bool {
    input::variable(variable).is_some()
}

/// Whether a request of the v2 API has failed for lack of a setting that was given for the v3 API: endpoints or certificates.
fn may_reach_only_v3(error: &ClientError, has_own_endpoints: bool) -> bool {
    let ClientError::Unavailable(failures) = error else { return false };
    let may_be_tls = |failure: &Failure| matches!(failure, Failure::Broken { .. } | Failure::Lost { .. });
    has_own_endpoints && error.is_connection_error() || has_v3_certificates() && failures.iter().any(may_be_tls)
}

/// Whether the root directory of the v2 API has keys.
fn read_root(client: &mut Client) -> Result<bool, ClientError> {
    Ok(client.get("/", GetOptions::default())?.node.is_some_and(|root| !root.nodes.is_empty()))
}

/// Whether the v2 API has no users, no keys and no roles of its own.
fn is_unused(client: &mut Client) -> Result<bool, ClientError> {
    let is_built_in = |role: &String| BUILT_IN_ROLES.contains(&role.as_str());
    Ok(client.users()?.is_empty() && !read_root(client)? && client.roles()?.iter().all(is_built_in))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_without_a_scheme_are_found() {
        for list in ["h:1", "127.0.0.1:1", "[::1]:1", "http://h:1, h:2", "\"h:1\""] {
            assert!(has_host_and_port(list), "{list}");
        }
        for list in ["", "h", "http://h:1,https://h", "unix://h:0"] {
            assert!(!has_host_and_port(list), "{list}");
        }
    }
}
