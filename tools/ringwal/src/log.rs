//! `ringwal log`: shows the changes of keys, and who made them.

use std::collections::VecDeque;
use std::io::Write;
use std::thread;
use std::time::Duration;

use clap::Args;
use ringd_core::history::change::{ApiVersion, EntryContext, HistoryPosition, LoggedChange};
use ringd_core::history::select::KeySelection;
use ringd_core::history::text::{escape, instant, short_value, shown_value, time_of_day};
use ringd_core::history::{change, describe};
use ringd_core::membership::Membership;
use ringd_input::terminal::Color;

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
    /// Show complete values, and the values before the change
    #[arg(short, long)]
    patch: bool,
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

/// The parts of a line, with their colours.
type Line = Vec<(String, Option<Color>)>;

struct LineFormat {
    json: bool,
    patch: bool,
    with_key: bool,
    day: String,
}

/// Prints the changes. Keys without changes are explained in `notes`.
pub fn run(args: &LogArgs, notes: &mut Vec<String>, out: &mut Out) -> Result<ExitStatus, CommandError> {
    let mut history = HistoryReader::open(&args.common, args.span)?;
    let mut selection = KeySelection::new(&args.keys, args.api);
    history.load_current(&mut selection)?;

    let json = args.common.json;
    let mut lines = LineFormat { json, patch: args.patch, with_key: !selection.is_single_key(), day: String::new() };
    // With `--lines` or `--reverse`, past changes are printed when the latest ones are known.
    let mut kept_max = args.number.or(args.reverse.then_some(REVERSED_LINES_MAX));
    // Kept lines may be dropped or reversed, so each has its own date instead of a heading per day.
    let is_dated = kept_max.is_some();
    let mut kept = VecDeque::new();
    let (mut left_out, mut idle) = (0u64, 0);
    let mut is_past = true;

    loop {
        history.holds_back = args.follow && kept_max.is_none() && idle < IDLE_POLLS;
        let next = history.next();
        let Ok(Some(step)) = next else {
            // The changes before damaged data are printed, too.
            let text = kept.drain(..);
            let text: Vec<Line> = if args.reverse { text.rev().collect() } else { text.collect() };
            text.iter().try_for_each(|line| out.colored_line(line))?;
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
            let is_wanted = args.action.is_empty() || args.action.iter().any(|action| *action == change.action);
            if !is_begun || !is_wanted || change.refused.is_some() && !args.refused {
                continue;
            }

            let line = lines.line(&change, &cause, &history.machine().members, is_dated);
            let Some(max) = kept_max else {
                if !is_dated && let Some(heading) = lines.heading(&cause) {
                    out.colored_line(&[(heading, Some(Color::Dim))])?;
                }
                out.colored_line(&line)?;
                continue;
            };
            kept.push_back(line);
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

impl LineFormat {
    /// The heading that precedes the first change of a day.
    fn heading(&mut self, cause: &EntryContext<'_>) -> Option<String> {
        self.day = day(cause).filter(|day| !self.json && *day != self.day)?;
        Some(format!("-- {} --", self.day))
    }

    fn line(&self, change: &LoggedChange<'_>, cause: &EntryContext<'_>, members: &Membership, is_dated: bool) -> Line {
        if self.json {
            return vec![(serde_json::Value::Object(change.object(cause, members)).to_string(), None)];
        }

        let number = match change.position {
            HistoryPosition::Index(index) => index.to_string(),
            HistoryPosition::Revision(revision) => format!("rev:{revision}"),
            HistoryPosition::Nowhere => "-".to_owned(),
        };
        let time = cause.at.map_or_else(String::new, time_of_day);
        let time = if is_dated { format!("{} {time}", day(cause).unwrap_or_default()) } else { time };
        let paint = match () {
            () if change.refused.is_some() => Color::Odd,
            () if change.removes => Color::Bad,
            () => Color::Good,
        };
        let mut line =
            vec![(format!("{number:>8}  {time:<12}  "), None), (format!("{:<8}", change.action), Some(paint))];

        let mut words = Vec::new();
        if self.with_key && !change.key.is_empty() {
            words.push(escape(&change.key, false) + if change.is_dir { "/" } else { "" });
        }
        words.extend(self.values(change));
        words.extend(change.removed_directory.map(|with| format!("with {}/", escape(with, false))));
        words.extend(change.ttl.map(|ttl| format!("ttl {ttl}s")));
        words.extend(change.lease.map(|lease| format!("lease {:016x}", lease.get())));
        words.extend((!change.details.is_empty()).then(|| describe::line(&change.details)));

        let mut words: Line = words.into_iter().map(|word| (word, None)).collect();
        if let Some((code, why)) = &change.refused {
            let code = code.map_or_else(String::new, |code| format!("{code} "));
            let why = escape(why.as_bytes(), false).replace("\\x20", " ");
            words.push((format!("refused: {code}{why}"), Some(Color::Odd)));
        }
        words.extend(author(cause, members).map(|who| (who, Some(Color::Dim))));
        words.extend(cause.client.trace.map(|trace| (format!("trace {trace}"), Some(Color::Dim))));
        if !cause.is_committed {
            words.push(("(not known to be committed)".to_owned(), None));
        }

        line.extend(words.into_iter().flat_map(|word| [("  ".to_owned(), None), word]));
        line
    }

    fn values(&self, change: &LoggedChange<'_>) -> Option<String> {
        let shown = |bytes: &[u8]| if self.patch { shown_value(bytes) } else { short_value(bytes) };
        let (before, value) = (change.before.as_deref().map(shown), change.value.map(shown));
        match (before, value) {
            (Some(before), None) if change.removes => Some(format!("{before} → gone")),
            (Some(before), Some(value)) if self.patch && before != value => Some(format!("{before} → {value}")),
            (_, value) => value.filter(|_| change.action != "refresh"),
        }
    }
}

fn day(cause: &EntryContext<'_>) -> Option<String> {
    cause.at.map(|at| instant(at)[..10].to_owned())
}

/// The user, the address and the program of the client, as far as they are known.
pub fn client_name(cause: &EntryContext<'_>) -> String {
    let mut who = escape(cause.user.as_bytes(), false);
    if let Some(address) = cause.client.address {
        who += if who.is_empty() { "" } else { "@" };
        who += &address.to_string();
    }
    if !cause.client.program.is_empty() {
        who += &format!(" ({})", escape(cause.client.program.as_bytes(), false));
    }
    who.trim_start().to_owned()
}

/// The client, and the member that received its request.
pub fn author(cause: &EntryContext<'_>, members: &Membership) -> Option<String> {
    let member = change::member_name(cause.member?, members);
    Some(format!("{} via {member}", client_name(cause)).trim_start().to_owned())
}
