//! `ringbench`: measures servers with the v2 and v3 APIs of etcd, and disks that hold a write-ahead log.
//!
//! Results go to standard output, errors and the progress bar to standard error.

mod channel;
mod cli;
mod connection;
mod direct;
mod error;
mod failure;
mod fleet;
mod format;
mod interrupt;
mod kubernetes;
mod load;
mod measurement;
mod output;
mod poller;
mod process;
mod progress;
mod quota;
mod report;
mod rng;
mod schedule;
mod stream;
mod target;
mod wal;

use std::fmt::Display;
use std::process::ExitCode;

use clap::CommandFactory;
use ringd_cli::{arguments, man};
use ringd_input::terminal;

use cli::{Cli, Command};
use interrupt::Interrupt;
use load::Verb;

/// The exit status 1 means that a run has failed, and 2 that the command line is wrong.
const DISK_IS_REJECTED: u8 = 3;

fn main() -> ExitCode {
    let interrupt = Interrupt::default();
    let result = match arguments::parse::<Cli>().command {
        Command::Put(options) => load::run_v2(Verb::Put, &options, &interrupt),
        Command::Get(options) => load::run_v2(Verb::Get, &options, &interrupt),
        Command::V3(options) => load::run_v3(&options, &interrupt),
        Command::Kubernetes(options) => kubernetes::run(&options, &interrupt),
        Command::Fleet(options) => return exit_code(fleet::run(&options, &interrupt)),
        Command::Wal(options) => {
            let result = wal::run(&options, &interrupt);
            let is_rejected = matches!(result, Err(wal::WalBenchError::Rejected { .. }));
            let code = exit_code(result);
            return if is_rejected { ExitCode::from(DISK_IS_REJECTED) } else { code };
        }
        Command::Report(options) => return exit_code(report::run(&options)),
        Command::Man => {
            output::print(&man::page(&Cli::command()));
            Ok(())
        }
    };

    let code = exit_code(result);
    interrupt.pass_on();
    code
}

fn exit_code(result: Result<(), impl Display>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            terminal::report(&format!("ringbench: {error}"));
            ExitCode::FAILURE
        }
    }
}
