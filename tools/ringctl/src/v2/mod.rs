//! Parses and runs the commands of the v2 API.

mod auth;
pub mod backup;
mod cluster;
pub mod connect;
mod damage;
mod etcd_dir;
mod history;
mod import;
pub mod keys;
pub mod member;
mod migrate;
pub mod table;
mod watch;

use crate::command::{API_VARIABLE, Apis, CommandAction, CommandSpec, Invocation, find, similar_names};
use crate::flags::{self, Arg, FlagError, FlagValues};
use crate::output::{V2Exit, V2Result, eprintln, print};
use crate::{help, terminal};

/// What a command line requests.
pub enum Request {
    Print(String),
    Run(fn(&Invocation) -> V2Result, Box<Invocation>),
}

/// Why a command line is invalid.
pub enum LineError {
    /// There is no command or help topic with this name.
    Command(String),
    Flag {
        error: FlagError,
        /// The usage, for standard output.
        usage: String,
        /// The command with the names of its groups, such as `member list`, unless the flag precedes the command.
        command: Option<(String, &'static CommandSpec)>,
    },
}

/// Parses the command line `args`.
pub fn parse(apis: &'static Apis, args: &[Arg]) -> Result<Request, LineError> {
    let program = || help::program(apis, &apis.v2);
    let (globals, rest) = flags::parse(apis.v2.globals, args).map_err(|error| {
        let usage = format!("Incorrect Usage. {error}\n\n{}", program());
        LineError::Flag { error, usage, command: None }
    })?;
    if globals.is_set("version") {
        return Ok(Request::Print(help::version()));
    }
    let Some((name, rest)) = rest.split_first().filter(|_| !globals.is_set("help")) else {
        return Ok(Request::Print(program()));
    };
    if matches!(&**name, "help" | "h") {
        let Some(topic) = rest.first() else { return Ok(Request::Print(program())) };
        return Ok(Request::Print(help::command(&apis.v2, &[], find_command(apis.v2.commands, topic)?)));
    }
    parse_command(apis, &mut Vec::new(), find_command(apis.v2.commands, name)?, globals, rest)
}

fn find_command(commands: &'static [CommandSpec], name: &str) -> Result<&'static CommandSpec, LineError> {
    find(commands, name).ok_or_else(|| LineError::Command(name.to_owned()))
}

/// Parses the arguments of `command`, which is below `parents`.
fn parse_command(
    apis: &'static Apis,
    parents: &mut Vec<&'static str>,
    command: &'static CommandSpec,
    mut globals: FlagValues,
    args: &[Arg],
) -> Result<Request, LineError> {
    let parsed = match command.action {
        // Arguments after the name of an inner command belong to that command.
        CommandAction::Group(_) => flags::parse(command.flags, args),
        _ if command.takes_globals => flags::take(apis.v2.globals, args).and_then(|(more, rest)| {
            globals.extend(more);
            flags::parse_reordered(command.flags, &rest)
        }),
        _ => flags::parse_reordered(command.flags, args),
    };
    let (flags, args) = parsed.map_err(|error| {
        let usage = format!("Incorrect Usage: {error}\n\n{}", help::command(&apis.v2, parents, command));
        let name = parents.iter().copied().chain([command.name]).collect::<Vec<_>>().join(" ");
        LineError::Flag { error, usage, command: Some((name, command)) }
    })?;

    if flags.is_set("help") || globals.is_set("help") {
        return Ok(Request::Print(help::command(&apis.v2, parents, command)));
    }

    let commands = match command.action {
        CommandAction::Blocking(function) => {
            return Ok(Request::Run(function, Box::new(Invocation::new(apis, globals, flags, args))));
        }
        CommandAction::Async(_) => unreachable!("API 2 has no asynchronous commands"),
        CommandAction::Group(commands) => commands,
    };
    match args.split_first() {
        None => Ok(Request::Print(help::command(&apis.v2, parents, command))),
        Some((name, rest)) if matches!(&**name, "help" | "h") => {
            let Some(topic) = rest.first() else {
                return Ok(Request::Print(help::command(&apis.v2, parents, command)));
            };
            let inner = find_command(commands, topic)?;
            parents.push(command.name);
            Ok(Request::Print(help::command(&apis.v2, parents, inner)))
        }
        Some((name, rest)) => {
            let inner = find_command(commands, name)?;
            parents.push(command.name);
            parse_command(apis, parents, inner, globals, rest)
        }
    }
}

/// Runs a command, or prints why the command line is invalid.
pub fn run(apis: &Apis, parsed: Result<Request, LineError>) -> V2Result {
    match parsed {
        Ok(Request::Run(function, call)) => function(&call),
        Ok(Request::Print(text)) => {
            print(&text);
            Ok(())
        }
        Err(LineError::Command(topic)) => Err(print_unknown_command(apis, &topic)),
        Err(LineError::Flag { error, usage, command }) => {
            print(&usage);
            eprintln(&error);
            if let (FlagError::NotDefined(flag), Some((name, command)), true) =
                (&error, command, terminal::stderr_is_terminal())
            {
                explain_unknown_flag(apis, flag, &name, command);
            }
            Err(V2Exit::BadArguments)
        }
    }
}

fn explain_unknown_flag(apis: &Apis, flag: &str, name: &str, command: &CommandSpec) {
    let is_known = |flags: &[flags::FlagSpec]| flags.iter().any(|known| known.names.contains(&flag));
    if is_known(apis.v2.globals) {
        eprintln(&format!("Global options precede the command: {} --{flag} ... {name}", help::NAME));
    } else if find(apis.v3.commands, command.name).is_some_and(|same| is_known(same.flags)) || is_known(apis.v3.globals)
    {
        eprintln(&format!("--{flag} is an option of API 3: {API_VARIABLE}=3 {} {name} --{flag} ...", help::NAME));
    }
}

fn print_unknown_command(apis: &Apis, topic: &str) -> V2Exit {
    eprintln(&format!("No help topic for '{topic}'"));
    if find(apis.v3.commands, topic).is_some() {
        eprintln(&format!("'{topic}' is a command of API 3: {API_VARIABLE}=3 {} {topic} ...", help::NAME));
    } else if terminal::stderr_is_terminal() {
        let similar = similar_names(topic, apis.v2.commands.iter().map(|command| command.name));
        similar.iter().for_each(|name| eprintln(&format!("Did you mean '{name}'?")));
    }
    V2Exit::NoTopic
}
