//! The entries in the tables of commands, and the arguments, flags and other values that a running command receives.

use std::cell::Cell;
use std::pin::Pin;

use ringd_client::{Client, ClientError, Endpoint};

use crate::flags::{Arg, FlagSpec, FlagValues};
use crate::output::{V2Result, plain_error, usage_error};
use crate::terminal::exit_on_interrupt;
use crate::v3::error::{V3Error, V3Result};
use crate::v3::print::ResponsePrinter;

use ringd_cli::edit_distance;

use edit_distance::edit_distance;

/// Selects the API: 2 or 3. etcdctl has the same variable.
pub const API_VARIABLE: &str = "ETCDCTL_API";
/// Maximum edit distance of similar names.
const EDIT_DISTANCE_MAX: usize = 2;
/// The exit code of shells for a program that Ctrl-C has ended.
const INTERRUPTED: i32 = 128 + signal_hook::consts::SIGINT;

pub struct Apis {
    pub v2: ApiSpec,
    pub v3: ApiSpec,
}

/// The commands and flags of one of etcd's APIs.
pub struct ApiSpec {
    /// The name of the program in help texts.
    pub program: &'static str,
    pub number: &'static str,
    pub commands: &'static [CommandSpec],
    pub globals: &'static [FlagSpec],
}

pub struct CommandSpec {
    pub name: &'static str,
    pub summary: &'static str,
    /// The arguments in the usage line.
    pub arguments: &'static str,
    /// Further text for the command's help. Empty: none.
    pub description: &'static str,
    pub flags: &'static [FlagSpec],
    /// Whether global flags of the v2 API can also follow the command's name. etcdctl's commands only accept them before it.
    pub takes_globals: bool,
    pub action: CommandAction,
}

pub enum CommandAction {
    /// A command of the v2 API, or one that works without a server.
    Blocking(fn(&Invocation) -> V2Result),
    /// A command of the v3 API.
    Async(AsyncFunction),
    Group(&'static [CommandSpec]),
}

pub type AsyncFunction = for<'a> fn(&'a AsyncInvocation) -> Pin<Box<dyn Future<Output = V3Result> + 'a>>;

pub const fn command(
    name: &'static str,
    summary: &'static str,
    arguments: &'static str,
    action: CommandAction,
) -> CommandSpec {
    CommandSpec { name, summary, arguments, description: "", flags: &[], takes_globals: false, action }
}

impl CommandSpec {
    pub const fn with_flags(self, flags: &'static [FlagSpec]) -> CommandSpec {
        CommandSpec { flags, ..self }
    }

    pub const fn with_globals(self) -> CommandSpec {
        CommandSpec { takes_globals: true, ..self }
    }

    pub const fn with_description(self, description: &'static str) -> CommandSpec {
        CommandSpec { description, ..self }
    }
}

pub fn find(commands: &'static [CommandSpec], name: &str) -> Option<&'static CommandSpec> {
    commands.iter().find(|command| command.name == name)
}

/// The names that begin with `word` or are similar to it, as suggestions for an unknown name. Names of one or two
/// characters are left out, because they are similar to every short word.
pub fn similar_names<'a>(word: &str, names: impl Iterator<Item = &'a str>) -> Vec<String> {
    let word = word.to_lowercase();
    let is_similar =
        |name: &&str| !word.is_empty() && (name.starts_with(&word) || edit_distance(&word, name) <= EDIT_DISTANCE_MAX);
    names.filter(is_similar).filter(|name| name.len() > EDIT_DISTANCE_MAX).map(str::to_owned).collect()
}

/// The input of a blocking command.
pub struct Invocation {
    pub apis: &'static Apis,
    pub globals: FlagValues,
    pub flags: FlagValues,
    pub args: Vec<Arg>,
    /// The connection with which the API was chosen. The command continues with it.
    pub connection: Cell<Option<Connection>>,
}

/// A client of the v2 API after the request that precedes each command.
pub struct Connection {
    pub client: Client,
    /// The result of the request for the list of members. `Ok` with `--no-sync`.
    pub synced: Result<(), ClientError>,
    /// The endpoints that the user has given, beginning with the one that has answered.
    pub endpoints: Vec<Endpoint>,
    /// `USER:PASSWORD`.
    pub login: Option<String>,
}

impl Invocation {
    pub fn new(apis: &'static Apis, globals: FlagValues, flags: FlagValues, args: Vec<Arg>) -> Invocation {
        Invocation { apis, globals, flags, args, connection: Cell::new(None) }
    }

    pub fn no_arguments(&self) -> V2Result {
        if self.args.is_empty() { Ok(()) } else { Err(plain_error("No arguments accepted")) }
    }

    /// Lets Ctrl-C end a command that runs forever. In the v2 API, this is a success.
    pub fn exit_on_interrupt(&self) -> V2Result {
        exit_on_interrupt(0).map_err(|error| usage_error(&format!("cannot handle interrupts: {error}")))
    }
}

/// The input of an asynchronous command.
#[derive(Clone)]
pub struct AsyncInvocation {
    pub apis: &'static Apis,
    pub flags: FlagValues,
    pub args: Vec<Arg>,
    /// The number of arguments before `--`. `None` if the command line has no `--`.
    pub before_dashes: Option<usize>,
    pub printer: ResponsePrinter,
}

impl AsyncInvocation {
    /// The only argument. If there are none or several, fails with the text `needs`.
    pub fn only_argument(&self, needs: &str) -> Result<&Arg, V3Error> {
        if let [only] = self.args.as_slice() { Ok(only) } else { Err(V3Error::arguments(needs)) }
    }

    pub fn no_arguments(&self, needs: &str) -> V3Result {
        if self.args.is_empty() { Ok(()) } else { Err(V3Error::arguments(needs)) }
    }

    /// Lets Ctrl-C end a command that runs forever.
    pub fn exit_on_interrupt(&self) -> V3Result {
        let registered = exit_on_interrupt(INTERRUPTED);
        registered.map_err(|error| V3Error::general(format!("cannot handle interrupts: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::APIS;

    #[test]
    fn similar_names_are_suggested() {
        let commands = ["get", "put", "del", "snapshot", "member"];
        for (word, wanted) in [("gett", vec!["get"]), ("snap", vec!["snapshot"]), ("frobnicate", vec![]), ("", vec![])]
        {
            assert_eq!(similar_names(word, commands.into_iter()), wanted, "{word}");
        }
    }

    fn check_names(commands: &[CommandSpec]) {
        for (i, command) in commands.iter().enumerate() {
            assert!(commands[..i].iter().all(|c| c.name != command.name), "{} twice", command.name);
            let names: Vec<_> = command.flags.iter().flat_map(|f| f.names).collect();
            assert!(!names.iter().any(|n| **n == "help" || **n == "h"), "{}: help is every command's", command.name);
            for (i, name) in names.iter().enumerate() {
                assert!(!names[..i].contains(name), "{}: --{name} twice", command.name);
            }
            if let CommandAction::Group(inner) = &command.action {
                check_names(inner);
            }
        }
    }

    #[test]
    fn commands_and_flags_have_unique_names() {
        for api in [&APIS.v2, &APIS.v3] {
            check_names(api.commands);
        }
    }

    /// Flags of the v3 API can be anywhere in the command line, so a command can't have a flag with the name of a global one.
    #[test]
    fn flags_of_api_3_differ_from_global_ones() {
        let mut known: Vec<&str> = APIS.v3.globals.iter().flat_map(|flag| flag.names).copied().collect();
        let count = known.len();
        known.sort_unstable();
        known.dedup();
        assert_eq!(known.len(), count);
        let inner = |command: &'static CommandSpec| match command.action {
            CommandAction::Group(inner) => inner,
            _ => &[],
        };
        for command in APIS.v3.commands.iter().flat_map(|command| [command].into_iter().chain(inner(command))) {
            let own = command.flags.iter().flat_map(|flag| flag.names).find(|name| known.contains(name));
            assert_eq!(own, None, "{}", command.name);
        }
    }
}
