//! `ringwal` inspects the files of ringd and of etcd, without changing them.
//!
//! `ringwal` can read the log of a running member, whose last frame may be incomplete. No content of the files causes a panic.

mod api;
use ringd_cli::arguments;
mod changes;
mod compare;
mod diff;
mod dump;
mod etcd;
mod history;
mod keys;
mod log;
use ringd_cli::man;
mod output;
mod plot;
use ringd_cli::point;
mod progress;
mod rescue;
mod similar;
mod sizes;
mod source;
mod stat;
mod temporary;
mod top;
mod unpack;
mod verify;
mod verify_etcd;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, CommandFactory, Parser, Subcommand};
use ringd_input::terminal::report;
use ringd_storage::etcd::inspect::ReadError;
use ringd_storage::io::damage::DamageList;

/// Inspects the log and the snapshots of ringd and etcd, without changing them
///
/// Works while the member is running. DIR and PATH are a data directory, or its member or wal directory. For etcd, they can
/// also be a .wal file, db or a snapshot file. For ringd, PATH can also be a .wal file, an unused log segment (spare-N) or
/// a .snap file. A backup can be packed with gzip, zip or tar, and - stands for standard input.
///
/// All commands name damaged places, and read what follows them.
///
/// Exit codes: 0 success, 1 damaged data, 2 any other error.
#[derive(Debug, Parser)]
#[command(name = "ringwal", version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Limit for a backup that is unpacked into the temporary directory (TMPDIR)
    #[arg(long, global = true, value_name = "SIZE", default_value = "32GiB", value_parser = parse_limit)]
    max_unpacked: u64,
}

fn parse_limit(text: &str) -> Result<u64, String> {
    ringd_input::parse_size(text).map_err(|_| "expected a size, such as 64GiB".to_owned())
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the changes of keys, and who made them. The latest comes last
    Log(log::LogArgs),
    /// Show when each key was last changed, and by whom
    Blame(keys::AtArgs),
    /// Print the value of a key, now or in the past
    Show(keys::ShowArgs),
    /// List the keys of a directory, now or in the past
    Ls(keys::AtArgs),
    /// Compare the keys at two moments, or in two sources: + new, - deleted, ~ changed, ? unknown
    Diff(diff::DiffArgs),
    /// Show which keys fill the store, or which keys, clients or members cause the most writes
    Top(top::TopArgs),
    /// Draw the number of writes over time
    Plot(plot::PlotArgs),
    /// Print each log record, or each item of a snapshot. Continues after damaged data
    Dump(DumpArgs),
    /// Check whether a member would start on these files, and find their damage. Says how to repair it
    Verify(PathArgs),
    /// Write a snapshot of etcd from a damaged member, and list what is lost or uncertain
    ///
    /// Exits with 0 if it has written the snapshot, also if something is lost.
    Rescue(rescue::RescueArgs),
    /// Print the numbers and sizes of segments, records and snapshots
    Stat(PathArgs),
    /// Print the manual page
    Man,
}

impl Command {
    /// The damage that the command has skipped without printing it.
    const fn damage(&self) -> Option<&DamageList> {
        let common = match self {
            Self::Log(args) => &args.common,
            Self::Blame(args) | Self::Ls(args) | Self::Show(keys::ShowArgs { key: args, .. }) => &args.common,
            Self::Diff(args) => &args.common,
            Self::Top(args) => &args.common,
            Self::Plot(args) => &args.common,
            Self::Dump(_) | Self::Verify(_) | Self::Rescue(_) | Self::Stat(_) | Self::Man => return None,
        };
        Some(&common.damage)
    }

    /// If the path is that of a packed backup, replaces it by that of the content.
    fn unpack(&mut self, limit: u64, notes: &mut Vec<String>) -> Result<(), CommandError> {
        let (path, backup) = match self {
            Self::Log(log::LogArgs { common, .. })
            | Self::Blame(keys::AtArgs { common, .. })
            | Self::Ls(keys::AtArgs { common, .. })
            | Self::Show(keys::ShowArgs { key: keys::AtArgs { common, .. }, .. })
            | Self::Diff(diff::DiffArgs { common, .. })
            | Self::Top(top::TopArgs { common, .. })
            | Self::Plot(plot::PlotArgs { common, .. }) => (&mut common.path, &mut common.backup),
            Self::Dump(DumpArgs { common, .. })
            | Self::Rescue(rescue::RescueArgs { common, .. })
            | Self::Verify(common)
            | Self::Stat(common) => (&mut common.path, &mut common.backup),
            Self::Man => return Ok(()),
        };
        *backup = unpack::unpack(path, limit, notes)?.map(|content| std::mem::replace(path, content));
        Ok(())
    }
}

#[derive(Debug, Args)]
struct PathArgs {
    /// Data directory, wal directory, .wal file, .snap file, or etcd's db or snapshot
    path: PathBuf,
    /// Directory of the log, if the member has a separate one
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    /// The packed file from which `path` comes.
    #[arg(skip)]
    backup: Option<PathBuf>,
}

impl PathArgs {
    /// The path on the command line.
    fn given(&self) -> &Path {
        self.backup.as_ref().unwrap_or(&self.path)
    }
}

#[derive(Clone, Debug, Args)]
struct DirArgs {
    /// Data directory of a member, which may be running, or a backup or an archive. For etcd, also a .wal file, db or a snapshot
    #[arg(value_name = "DIR")]
    path: PathBuf,
    /// Directory of the log, if the member has a separate one
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Archive of the same member, which has the older part of its log
    #[arg(long, value_name = "DIR")]
    archive: Option<PathBuf>,
    /// Print JSON, one object per line
    #[arg(long)]
    json: bool,
    #[arg(skip)]
    damage: DamageList,
    /// The packed file from which `path` comes.
    #[arg(skip)]
    backup: Option<PathBuf>,
}

impl DirArgs {
    /// The path on the command line.
    fn given(&self) -> &Path {
        self.backup.as_ref().unwrap_or(&self.path)
    }
}

#[derive(Debug, Args)]
struct DumpArgs {
    #[command(flatten)]
    common: PathArgs,
    /// Print only entries from this raft index on. Leaves out hard states and snapshot markers
    #[arg(long, value_name = "INDEX")]
    from: Option<u64>,
    /// Print only entries up to this raft index. Leaves out hard states and snapshot markers
    #[arg(long, value_name = "INDEX")]
    to: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExitStatus {
    Fine,
    Damaged,
}

/// Why a command failed.
#[derive(Debug)]
enum CommandError {
    /// The reader of the output has closed it. This is no error.
    OutputClosed,
    /// Printed to standard error. Exit code 2.
    Message(String),
    /// Damaged data, printed to standard error. Exit code 1.
    Damage(String),
}

impl From<io::Error> for CommandError {
    /// Only errors of writing the output are converted. Errors of reading files are described where they occur.
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::OutputClosed,
            _ => Self::Message(format!("cannot write the output: {error}")),
        }
    }
}

impl From<ReadError> for CommandError {
    fn from(error: ReadError) -> Self {
        Self::Message(error.to_string())
    }
}

pub fn main() -> ExitCode {
    let Cli { mut command, max_unpacked } = arguments::parse();
    let (mut notes, _cleanup) = (Vec::new(), temporary::Cleanup);
    let result = command.unpack(max_unpacked, &mut notes).and_then(|()| match &command {
        Command::Log(args) if !args.follow => output::through_pager(|out| log::run(args, &mut notes, out)),
        Command::Blame(args) => output::through_pager(|out| keys::blame(args, &mut notes, out)),
        Command::Diff(args) => output::through_pager(|out| diff::run(args, max_unpacked, &mut notes, out)),
        _ => run_without_pager(&command, &mut notes),
    });

    // After the pager has ended, so that the notes stay visible.
    print_notes(&mut notes);
    let is_damaged = command.damage().is_some_and(print_damage);
    match result {
        Ok(ExitStatus::Fine) | Err(CommandError::OutputClosed) => ExitCode::from(u8::from(is_damaged)),
        Ok(ExitStatus::Damaged) => ExitCode::from(1),
        Err(CommandError::Damage(message)) => {
            report(&format!("ringwal: {message}"));
            ExitCode::from(1)
        }
        Err(CommandError::Message(message)) => {
            report(&format!("ringwal: {message}"));
            ExitCode::from(if is_damaged { 1 } else { 2 })
        }
    }
}

/// Prints notes for people to standard error, so that scripts don't read them.
fn print_notes(notes: &mut Vec<String>) {
    for note in notes.drain(..) {
        report(&format!("note: {note}"));
    }
}

/// Returns whether there is any.
fn print_damage(damage: &DamageList) -> bool {
    let places = damage.take();
    places.iter().for_each(|place| report(&format!("ringwal: {place}")));
    if !places.is_empty() {
        report(
            "ringwal: the output may lack changes of any key. Keep the files: `ringwal verify` says what can be done",
        );
    }
    !places.is_empty()
}

fn run_without_pager(command: &Command, notes: &mut Vec<String>) -> Result<ExitStatus, CommandError> {
    let mut stdout = output::buffered();
    let out = &mut stdout;
    let result = match command {
        Command::Log(args) => log::run(args, notes, out),
        Command::Blame(args) => keys::blame(args, notes, out),
        Command::Show(args) => keys::show(args, notes, out),
        Command::Ls(args) => keys::ls(args, notes, out),
        Command::Diff(_) => unreachable!("the command has a pager"),
        Command::Top(args) => top::run(args, notes, out),
        Command::Plot(args) => plot::run(args, notes, out),
        Command::Dump(args) => dump::run(&args.common, &dump::Filter { from: args.from, to: args.to }, out),
        Command::Verify(args) => verify::run(args, out),
        Command::Rescue(args) => rescue::run(args, out),
        Command::Stat(args) => stat::run(args, out),
        Command::Man => Ok(out.write_all(man::page(&Cli::command()).as_bytes()).map(|()| ExitStatus::Fine)?),
    };
    output::finish(stdout, result)
}
