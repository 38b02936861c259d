//! `ringctl`, a command line client with the commands, the output and the exit codes of etcdctl, so that scripts can use
//! either. Results go to standard output, and everything else to standard error. If etcdctl's error text omits the reason that
//! the server gave, an additional line contains the reason.
//!
//! `ETCDCTL_API` selects the API. Without it, the module `choice` does.

mod age;
mod choice;
mod command;
mod completion;
mod decode;
mod endpoints;
mod erase_history;
mod flags;
mod go;
mod help;
mod hints;
mod history;
mod input;
mod key_history;
use ringd_cli::man;
mod moment;
mod new_dir;
mod open_api;
mod other_api;
mod output;
mod takeover;
mod terminal;
mod top;
mod undo;
mod v2;
mod v3;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;

use choice::Outcome;
use command::{API_VARIABLE, ApiSpec, Apis};
use flags::Arg;
use output::{V2Exit, eprintln};
use v2::Request;

static APIS: Apis = Apis {
    v2: ApiSpec { program: help::NAME, number: "2", commands: v2::table::COMMANDS, globals: v2::table::GLOBAL_FLAGS },
    v3: ApiSpec { program: help::NAME, number: "3", commands: v3::table::COMMANDS, globals: v3::table::GLOBAL_FLAGS },
};

/// The commands of etcdutl, for a link with this name.
static ETCDUTL: Apis = Apis {
    v2: ApiSpec { program: "etcdutl", number: "2", commands: &[], globals: &[] },
    v3: ApiSpec {
        program: "etcdutl",
        number: "3",
        commands: v3::table::ETCDUTL,
        globals: v3::table::ETCDUTL_GLOBAL_FLAGS,
    },
};

pub fn main() -> ExitCode {
    let mut args = std::env::args_os();
    let program = args.next().map(PathBuf::from).unwrap_or_default();
    let args: Vec<Arg> = args.map(Arg::from).collect();
    if program.ends_with("etcdutl") {
        return ExitCode::from(v3::run(&ETCDUTL, &args));
    }

    let exit = run(args.clone());
    if exit != ExitCode::SUCCESS && is_restore_of_file(&args) {
        eprintln(hints::RESTORE_OF_FILE);
    }
    exit
}

/// Whether the command is `restore`, and its key looks like a snapshot.
fn is_restore_of_file(args: &[Arg]) -> bool {
    let (line, _) = v3::parse(&APIS, args);
    // The parser stops at an option that only `snapshot restore` has, which may precede the file.
    matches!(line.path[..], [command] if command.name == "restore")
        && (args.iter().any(|arg| arg.ends_with(".db")) || line.args.iter().any(|arg| Path::new(arg).is_file()))
}

fn run(args: Vec<Arg>) -> ExitCode {
    let api = input::variable(API_VARIABLE).unwrap_or_default();
    match api.as_str() {
        "" | "2" => {}
        "3" => return ExitCode::from(v3::run(&APIS, &args)),
        _ if v2::member::is_endpoint_health(&args) => {}
        _ => {
            eprintln(&format!("unsupported API version {api}"));
            return ExitCode::from(V2Exit::BadArguments as u8);
        }
    }
    let parsed = v2::parse(&APIS, &args);
    if api.is_empty() && choice::is_only_for_v3(&APIS, &args, &parsed) {
        return ExitCode::from(v3::run(&APIS, &args));
    }

    let run = move || match parsed {
        Ok(Request::Run(function, call)) if api.is_empty() => choice::run(&args, function, &call),
        parsed => Outcome::Ended(v2::run(&APIS, parsed)),
    };
    // A deep tree of keys needs a large stack. The system only allocates the part that is used.
    let thread = thread::Builder::new().stack_size(ringd_client::DEEP_STACK_BYTES).spawn(run);
    match thread.map(thread::JoinHandle::join) {
        Ok(Ok(Outcome::Ended(Ok(())))) => ExitCode::SUCCESS,
        Ok(Ok(Outcome::Ended(Err(exit)))) => ExitCode::from(exit as u8),
        Ok(Ok(Outcome::V3(line))) => ExitCode::from(v3::run_chosen(&APIS, line)),
        // The thread has panicked and printed a message. 101 is the exit code of every panic.
        Ok(Err(_)) => ExitCode::from(101),
        Err(error) => {
            eprintln(&format!("ringctl: cannot start: {error}"));
            ExitCode::from(V2Exit::BadArguments as u8)
        }
    }
}
