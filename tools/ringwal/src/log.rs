//! `ringwal log`: shows the changes of keys, and who made them.

use std::collections::VecDeque;
use std::io::Write;
use std::thread;
use std::time::Duration;

use clap::Args;
use ringd_cli::decoded::{self, SECRETS_NOTE};
use ringd_cli::filters;
use ringd_core::history::change::{self, ApiVersion, LoggedChange};
use ringd_core::history::select::KeySelection;
use ringd_input::terminal::Color;

use crate::changes::ChangePrinter;
use crate::history::{HistoryReader, TimeSpan};
use crate::output::Out;
use crate::similar::explain_missing_key;
use crate::{CommandError, DirArgs, ExitStatus, api};

/// How many lines `--reverse` keeps in memory without `--lines`.
const REVERSED_LINES_MAX: usize = 10_000;
/// How often `--follow` reads the log.
const POLL: Duration = Duration::from_millis(200);
/// After this many reads without new entries, `--follow` also shows and marks entries that may be uncommitted.
const IDLE_POLLS: u32 = 5;

#[derive(Debug, Args)]
pub struct LogArgs {
    #[command(flatten)]
    pub common: DirArgs,
    /// Show only these keys. A key that ends in / stands for everything below it [default: all keys, and
    /// changes of members, users and alarms]
    #[arg(value_name = "KEY")]
    keys: Vec<String>,
    #[command(flatten)]
    span: TimeSpan,
    /// Show only the latest N changes
    #[arg(short = 'n', long = "lines", value_name = "N")]
    number: Option<usize>,
    /// Show the latest change first. Without --lines, shows only the latest 10000 changes
    #[arg(short, long)]
    reverse: bool,
    /// Show the kind, name and field manager of Kubernetes objects instead of their bytes
    #[arg(long)]
    decode: bool,
    /// Like --decode, and show complete values, the values before the change, and a unified diff
    #[arg(short, long)]
    patch: bool,
    /// Also show the data of Kubernetes Secrets in diffs
    #[arg(long, requires = "patch")]
    show_secrets: bool,
    /// Also compare managedFields and the last-applied copy of Kubernetes objects
    #[arg(long, requires = "patch")]
    show_managed_fields: bool,
    /// Show only deletions and expiries
    #[arg(long)]
    deleted: bool,
    /// Omit the keys that begin with this prefix. Can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = filters::excluded_prefix)]
    exclude: Vec<String>,
    /// Like --decode, for the objects of this Kubernetes namespace only
    #[arg(long, value_name = "NAME", value_parser = filters::namespace)]
    namespace: Option<String>,
    /// Show only these actions, separated by commas. Keys of the v2 API: set, create, update, compareAndSwap, refresh,
    /// delete, compareAndDelete, expire. Keys of the v3 API: put, delete, expire. Other actions are named as in the output
    #[arg(long, value_delimiter = ',', value_name = "ACTION")]
    action: Vec<String>,
    /// Also show refused requests that are in the log, such as failed comparisons
    #[arg(long)]
    refused: bool,
    /// Wait for new changes and show them, too
    #[arg(short, long)]
    pub follow: bool,
    /// Show only keys of this API [default: both]
    #[arg(long, value_parser = api::parser())]
    api: Option<ApiVersion>,
}

impl LogArgs {
    /// Whether a change of a selected key passes the filters.
    fn shows(&self, change: &LoggedChange<'_>) -> bool {
        let value = change.value.or(change.before.as_deref()).unwrap_or_default();
        (self.action.is_empty() || self.action.iter().any(|action| *action == change.action))
            && (self.refused || change.refused.is_none())
            && (!self.deleted || change.removes)
            && !self.exclude.iter().any(|prefix| change.key.starts_with(prefix.as_bytes()))
            && self
                .namespace
                .as_ref()
                .is_none_or(|name| ringd_values::objects::belongs_to(&change.key, value, b"", name))
    }
}

/// Prints the changes. Keys without changes are explained in `notes`.
pub fn run(args: &LogArgs, notes: &mut Vec<String>, out: &mut Out) -> Result<ExitStatus, CommandError> {
    let mut history = HistoryReader::open(&args.common, args.span)?;
    let mut selection = KeySelection::new(&args.keys, args.api);
    history.load_current(&mut selection)?;

    let json = args.common.json;
    // With `--lines` or `--reverse`, past changes are printed when the latest ones are known.
    let mut kept_max = args.number.or(args.reverse.then_some(REVERSED_LINES_MAX));
    let mut printer = ChangePrinter {
        json,
        patch: args.patch,
        decodes: args.decode || args.patch || args.namespace.is_some(),
        secrets: decoded::secrets(args.show_secrets),
        shows_managed_fields: args.show_managed_fields,
        with_key: !selection.is_single_key(),
        // Kept lines may be dropped or reversed.
        is_dated: kept_max.is_some(),
        ..ChangePrinter::default()
    };
    let mut secrets_note = Some(SECRETS_NOTE.to_owned());
    let mut kept = VecDeque::new();
    let (mut left_out, mut idle) = (0u64, 0);
    let mut is_past = true;

    loop {
        history.holds_back = args.follow && kept_max.is_none() && idle < IDLE_POLLS;
        let next = history.next();
        let Ok(Some(step)) = next else {
            // The changes before damaged data are printed, too.
            while let Some(change) = if args.reverse { kept.pop_back() } else { kept.pop_front() } {
                printer.print(change, out)?;
            }
            notes.extend(secrets_note.take_if(|_| printer.has_hidden));
            next?;

            if is_past {
                notes.extend(selection.unchanged().map(|key| explain_missing_key(&args.common, &key)));
                if args.number.is_none() && left_out > 0 {
                    let note = format!("{left_out} older ones are left out; -n N shows more");
                    if json {
                        notes.push(note);
                    } else {
                        writeln!(out, "note: {note}")?;
                    }
                }
                // `--follow` shows every new change.
                (is_past, kept_max) = (false, None);
            }
            if !args.follow {
                break;
            }

            out.flush()?;
            crate::print_notes(notes);
            thread::sleep(POLL);
            idle += 1;
            continue;
        };

        idle = 0;
        let is_begun = history.has_begun(&step);
        if !selection.may_match(&step) {
            continue;
        }

        let cause = change::entry_context(&step);
        for change in change::changes(&step).into_iter().flat_map(|change| selection.filter(change)) {
            if !is_begun || !args.shows(&change) {
                continue;
            }

            let change = printer.prepare(&change, &cause, &history.machine().members);
            let Some(max) = kept_max else {
                if let Some(heading) = printer.heading(&cause) {
                    out.colored_line(&[(heading, Some(Color::Dim))])?;
                }
                printer.print(change, out)?;
                continue;
            };
            kept.push_back(change);
            if kept.len() > max {
                kept.pop_front();
                left_out += 1;
            }
        }
    }

    history.check_end()?;
    history.print_note(json, notes, out)?;
    Ok(ExitStatus::Fine)
}
