//! Runs the commands of the v3 API.

mod bump;
mod check;
mod cluster;
mod connect;
mod downgrade;
mod endpoint;
pub mod error;
mod history;
mod import;
mod json;
mod keys;
mod lease;
pub mod line;
mod locks;
mod maintenance;
mod member;
mod migrate;
mod mirror;
mod offline;
pub mod print;
pub mod probe;
mod revisions;
mod rpc;
mod snapshot;
pub mod table;
mod txn;
mod undo;
mod users;
mod watch;

use self::error::{V3Error, V3Exit, V3Result};
use self::line::{CommandLine, LineError};
use self::print::ResponsePrinter;
use crate::command::{API_VARIABLE, Apis, AsyncInvocation, CommandAction, Invocation, find, similar_names};
use crate::flags::{Arg, FlagValues};
use crate::hints::v3_hint;
use crate::output::{eprint_lines, eprintln, eprintln_error, print};
use crate::{help, other_api, terminal};

/// Whether the first word requests help about the command that follows.
fn asks_for_help(args: &[Arg]) -> bool {
    args.first().is_some_and(|word| &**word == "help")
}

/// Parses the command line `args`. After an error, the [`CommandLine`] contains the parts before the error.
pub fn parse(apis: &'static Apis, args: &[Arg]) -> (CommandLine, Result<(), LineError>) {
    let mut line = CommandLine::default();
    let args = &args[usize::from(asks_for_help(args))..];
    let parsed = line.parse(apis.v3.commands, apis.v3.globals, help::NAME, args);
    (line, parsed)
}

/// Runs the command in `args`. Returns the exit code.
pub fn run(apis: &'static Apis, args: &[Arg]) -> u8 {
    let (line, parsed) = parse(apis, args);
    if let Err(error) = parsed {
        print_line_error(apis, &line, &error);
        return V3Exit::Error.code();
    }
    let Some((command, parents)) = line.path.split_last() else {
        print(&help::program(apis, &apis.v3));
        return 0;
    };
    let parents: Vec<&str> = parents.iter().map(|command| command.name).collect();
    if asks_for_help(args) || line.flags.is_set("help") || matches!(command.action, CommandAction::Group(_)) {
        print(&help::command(&apis.v3, &parents, command));
        return 0;
    }
    let result = run_command(apis, line, connect::apply_environment).inspect_err(print_error);
    if let Err(V3Error { text: Some(text), .. }) = &result {
        other_api::print_if_account_is_missing(text);
    }
    result.map_or_else(|error| error.exit.code(), |()| 0)
}

/// Runs a command line that is also valid for the v2 API. As in that API, flags take precedence over variables. Returns the exit
/// code.
pub fn run_chosen(apis: &'static Apis, line: CommandLine) -> u8 {
    let result = run_command(apis, line, connect::fill_from_environment).inspect_err(print_error);
    result.map_or_else(|error| error.exit.code(), |()| 0)
}

fn run_command(
    apis: &'static Apis,
    line: CommandLine,
    read_environment: fn(&Apis, &mut FlagValues) -> V3Result,
) -> V3Result {
    let CommandLine { path, mut flags, args, before_dashes } = line;
    let run = match path.last().map(|command| &command.action) {
        Some(CommandAction::Async(run)) => run,
        Some(CommandAction::Blocking(run)) => {
            let call = Invocation::new(apis, flags.clone(), flags, args);
            return run(&call).map_err(|_| V3Error::printed(V3Exit::Error));
        }
        Some(CommandAction::Group(_)) | None => return Ok(()),
    };
    read_environment(apis, &mut flags)?;
    let names: Vec<&str> = path.iter().map(|command| command.name).collect();
    let printer = ResponsePrinter::new(&flags, &names.join(" "))?;
    connect::block_on(run(&AsyncInvocation { apis, flags, args, before_dashes, printer }))?
}

/// Prints why a command line is invalid, and suggests similar names.
fn print_line_error(apis: &Apis, line: &CommandLine, error: &LineError) {
    eprintln_error(&format!("Error: {error}"));

    let path: Vec<&str> = line.path.iter().map(|command| command.name).collect();
    let similar = match error {
        LineError::Command { word, .. } => {
            if path.is_empty() && find(apis.v2.commands, word).is_some() {
                eprintln(&format!("'{word}' is a command of API 2: {API_VARIABLE}=2 {} {word} ...", help::NAME));
                return;
            }
            let known = match line.path.last().map(|command| &command.action) {
                Some(CommandAction::Group(inner)) => inner,
                _ => apis.v3.commands,
            };
            similar_names(word, known.iter().map(|command| command.name))
        }
        LineError::UnknownFlag(text) => {
            let own = line.path.iter().flat_map(|command| command.flags);
            let names = own.chain(apis.v3.globals).map(|flag| flag.names[0]);
            let word = text.strip_prefix("unknown flag: --").unwrap_or_default();
            let same = path.first().and_then(|name| find(apis.v2.commands, name));
            if same.is_some_and(|command| command.flags.iter().any(|flag| flag.names.contains(&word))) {
                eprintln(&format!(
                    "--{word} is an option of API 2: {API_VARIABLE}=2 {} {} --{word} ...",
                    help::NAME,
                    path[0]
                ));
                return;
            }
            similar_names(word, names).into_iter().map(|name| format!("--{name}")).collect()
        }
        LineError::Value(_) => Vec::new(),
    };
    if !similar.is_empty() {
        eprint_lines(&format!("\nDid you mean this?\n\t{}", similar.join("\n\t")));
    }

    let path = [&[help::NAME], path.as_slice()].concat().join(" ");
    eprint_lines(&format!("\nRun '{path} --help' for usage."));
}

fn print_error(error: &V3Error) {
    let Some(text) = &error.text else { return };
    eprintln_error(&format!("Error: {text}"));
    error.details.iter().for_each(eprintln);
    if let Some(hint) = v3_hint(text, &error.details).filter(|_| terminal::stderr_is_terminal()) {
        eprintln(hint);
    }
}
