//! `ringwal log`: shows the changes of keys, and who made them.

use std::collections::VecDeque;
use std::io::Write;
use std::thread;
use std::time::Duration;

use clap::Args;
use ringd_cli::decoded::{self, SECRETS_NOTE};
use ringd_cli::feed::UndoArguments;
use ringd_cli::filters;
use ringd_cli::shell_word;
use ringd_core::history::change::{self, ApiVersion, LoggedChange};
use ringd_core::history::search::Feed;
use ringd_core::history::select::KeySelection;
use ringd_core::history::view::HistoryView;
use ringd_input::terminal::Color;

use crate::changes::{ChangePrinter, PendingChange};
use crate::history::{HistoryReader, TimeSpan, keys_below, no_keys};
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
    /// Say what each change has done, and leave out routine ones. A deletion and its consequences are one line, with the
    /// command that undoes them
    #[arg(long, conflicts_with = "refused")]
    feed: bool,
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

    fn feed(&self) -> Feed {
        // The range of an accident must not have deletions that its command can't leave out.
        let shows_all = !self.deleted && self.action.is_empty() && self.keys.len() <= 1;
        Feed::new(HistoryView {
            has_intents: true,
            omits_routine: true,
            folds_accidents: shows_all && !self.common.json && !self.patch && !self.follow,
            has_diff: self.patch,
            secrets: decoded::secrets(self.show_secrets),
            ..HistoryView::default()
        })
    }

    fn undo_arguments(&self) -> UndoArguments {
        let paths = [("data-dir", Some(&self.common.path)), ("wal-dir", self.common.wal_dir.as_ref())];
        let paths = paths.into_iter().filter_map(|(name, path)| Some((name, path?.to_string_lossy())));
        let filters = self.namespace.iter().map(|name| ("namespace", name.into()));
        let options = paths.chain(filters).chain(self.exclude.iter().map(|prefix| ("exclude", prefix.into())));
        UndoArguments {
            options: options.map(|(name, value)| format!(" --{name} {}", shell_word(value.as_bytes()))).collect(),
            key: self.keys.first().filter(|key| *key != "/").map(|key| format!(" {}", shell_word(key.as_bytes()))),
        }
    }
}

/// With `--lines` or `--reverse`, past changes are printed when the latest ones are known.
struct Backlog {
    kept: VecDeque<PendingChange>,
    kept_max: Option<usize>,
    left_out: u64,
}

impl Backlog {
    fn add(&mut self, change: PendingChange, printer: &mut ChangePrinter, out: &mut Out) -> std::io::Result<()> {
        let Some(max) = self.kept_max else { return printer.print(change, out) };
        self.kept.push_back(change);
        if self.kept.len() > max {
            self.kept.pop_front();
            self.left_out += 1;
        }
        Ok(())
    }
}

/// Prints the changes. Keys without changes are explained in `notes`.
pub fn run(args: &LogArgs, notes: &mut Vec<String>, out: &mut Out) -> Result<ExitStatus, CommandError> {
    // Future entries can need any key.
    let mut history =
        HistoryReader::open(&args.common, args.span, &if args.follow { keys_below("/") } else { no_keys() })?;
    let mut selection = KeySelection::new(&args.keys, args.api);
    history.load_current(&mut selection)?;
    if args.follow {
        history.follow()?;
    }

    let json = args.common.json;
    let kept_max = args.number.or(args.reverse.then_some(REVERSED_LINES_MAX));
    let mut printer = ChangePrinter {
        json,
        patch: args.patch,
        decodes: args.decode || args.patch || args.namespace.is_some(),
        secrets: decoded::secrets(args.show_secrets),
        shows_managed_fields: args.show_managed_fields,
        with_key: !selection.is_single_key(),
        // Kept lines may be dropped or reversed.
        is_dated: kept_max.is_some(),
        lacks_times: history.etcd().is_some(),
        undo: args.undo_arguments(),
        ..ChangePrinter::default()
    };
    let mut secrets_note = Some(SECRETS_NOTE.to_owned());
    let mut backlog = Backlog { kept: VecDeque::new(), kept_max, left_out: 0 };
    let mut feed = args.feed.then(|| args.feed());
    let (mut idle, mut is_past) = (0, true);

    loop {
        history.holds_back = args.follow && backlog.kept_max.is_none() && idle < IDLE_POLLS;
        let next = history.next();
        let Ok(Some(mut step)) = next else {
            // The changes before an error are printed, too.
            for line in feed.iter_mut().flat_map(Feed::finish) {
                backlog.add(PendingChange::of_feed(line), &mut printer, out)?;
            }
            while let Some(change) = if args.reverse { backlog.kept.pop_back() } else { backlog.kept.pop_front() } {
                printer.print(change, out)?;
            }
            notes.extend(secrets_note.take_if(|_| printer.has_hidden));
            next?;

            if is_past {
                notes.extend(selection.unchanged().map(|key| explain_missing_key(&args.common, &key)));
                if args.number.is_none() && backlog.left_out > 0 {
                    let note = format!("{} older ones are left out; -n N shows more", backlog.left_out);
                    if json {
                        notes.push(note);
                    } else {
                        writeln!(out, "note: {note}")?;
                    }
                }
                // `--follow` shows every new change.
                (is_past, backlog.kept_max) = (false, None);
            }
            if !args.follow {
                break;
            }

            out.flush()?;
            crate::print_notes(notes);
            crate::print_damage(&args.common.damage);
            thread::sleep(POLL);
            history.follow()?;
            idle += 1;
            continue;
        };

        idle = 0;
        let is_begun = history.has_begun(&step);
        if !selection.may_match(&step) {
            continue;
        }
        if is_begun {
            // A plain line of a put lacks the previous value, which would need a search in etcd's database.
            if printer.lacks_times && !(json || printer.decodes || args.feed) {
                step.done.changes.iter_mut().filter(|event| !event.deleted).for_each(|event| event.prev = None);
            }
            history.replay().read_values(&mut step);
            history.check_end()?;
        }

        let (cause, members) = (change::entry_context(&step), &history.machine().members);
        let changes = change::changes(&step).into_iter().flat_map(|change| selection.filter(change));
        for change in changes.filter(|change| is_begun && args.shows(change)) {
            if let Some(feed) = &mut feed {
                for line in feed.add(&change, &cause, members) {
                    backlog.add(PendingChange::of_feed(line), &mut printer, out)?;
                }
                continue;
            }

            if let Some(heading) = printer.heading(&cause) {
                out.colored_line(&[(heading, Some(Color::Dim))])?;
            }
            backlog.add(printer.prepare(&change, &cause, members), &mut printer, out)?;
        }
    }

    history.print_note(json, notes, out)?;
    Ok(ExitStatus::Fine)
}
