//! `ringwal top`: shows which keys, clients or members cause the most writes. `sizes` has the other report.

use std::collections::BTreeMap;
use std::io::Write;

use clap::{Args, ValueEnum};
use ringd_core::history::change::{self, EntryContext, LoggedChange};
use ringd_core::history::text::escape;
use ringd_input::terminal;
use ringd_storage::etcd::inspect::EtcdFiles;
use ringd_storage::ids::UnixNanos;
use ringd_values::objects::ObjectKey;
use serde_json::json;

use crate::changes::client_name;
use crate::history::{HistoryReader, TimeSpan, no_keys};
use crate::{CommandError, DirArgs, ExitStatus, sizes};

/// Maximum number of groups that are counted separately. Later ones are counted together.
const GROUPS_MAX: usize = 1 << 18;
const OTHERS: &str = "(others)";

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum GroupBy {
    Prefix,
    Key,
    Kind,
    Namespace,
    Client,
    Member,
}

#[derive(Debug, Args)]
pub struct TopArgs {
    #[command(flatten)]
    pub common: DirArgs,
    /// Show what fills the store: keys, bytes and old versions. The default for etcd's database, and by kind or namespace
    #[arg(long, conflicts_with_all = ["writes", "since", "until"])]
    size: bool,
    /// Count the writes in the log. The default otherwise
    #[arg(long)]
    writes: bool,
    /// The groups. Kinds and namespaces are those of Kubernetes, as the keys name them
    #[arg(long, value_enum, default_value = "prefix")]
    pub by: GroupBy,
    /// Number of directories in a prefix
    #[arg(long, default_value_t = 2)]
    depth: usize,
    /// Number of groups to show
    #[arg(short = 'n', long = "lines", value_name = "N", default_value_t = 20)]
    pub number: usize,
    #[command(flatten)]
    span: TimeSpan,
}

#[derive(Clone, Copy, Debug, Default)]
struct WriteTotals {
    writes: u64,
    refused: u64,
    bytes: u64,
}

/// The first `depth` parts of a key, with the following slash.
fn prefix(key: &[u8], depth: usize) -> &[u8] {
    let slashes = key.iter().enumerate().skip(1).filter(|(_, byte)| **byte == b'/');
    slashes.map(|(at, _)| at).nth(depth.saturating_sub(1)).map_or(key, |end| &key[..=end])
}

/// The totals of a group, or those of all further groups.
pub fn totals_of<T: Default>(groups: &mut BTreeMap<String, T>, name: String) -> &mut T {
    let is_counted = groups.len() < GROUPS_MAX || groups.contains_key(&name);
    groups.entry(if is_counted { name } else { OTHERS.to_owned() }).or_default()
}

impl TopArgs {
    pub fn group_of_key(&self, key: &[u8]) -> String {
        let name = match self.by {
            GroupBy::Prefix => prefix(key, self.depth),
            GroupBy::Kind | GroupBy::Namespace => match (self.by, ObjectKey::guess(key)) {
                (_, None) => b"(not-kubernetes)",
                (GroupBy::Kind, Some(key)) => key.resource.as_bytes(),
                (_, Some(key)) => key.namespace.unwrap_or("(cluster-wide)").as_bytes(),
            },
            GroupBy::Key | GroupBy::Client | GroupBy::Member => key,
        };
        escape(name, false)
    }

    fn shows_sizes(&self) -> Result<bool, CommandError> {
        let files = EtcdFiles::find(&self.common.path, self.common.wal_dir.as_deref())?;
        let has_database = files.map(|files| files.database.is_some());
        let why = match self.by {
            GroupBy::Client | GroupBy::Member if self.size => {
                "--size needs groups of keys: --by prefix, key, kind or namespace"
            }
            _ if self.size && has_database == Some(false) => {
                "--size needs etcd's database: give its data directory, db or a snapshot"
            }
            GroupBy::Member if has_database.is_some() => "etcd's files don't say which member has received a write",
            GroupBy::Client | GroupBy::Member => return Ok(false),
            _ if self.size || self.writes || self.span.since.or(self.span.until).is_some() => return Ok(self.size),
            by => return Ok(has_database.unwrap_or(matches!(by, GroupBy::Kind | GroupBy::Namespace))),
        };
        Err(CommandError::Message(why.to_owned()))
    }

    fn group(&self, change: &LoggedChange<'_>, context: &EntryContext<'_>, history: &mut HistoryReader) -> String {
        match self.by {
            GroupBy::Prefix | GroupBy::Key | GroupBy::Kind | GroupBy::Namespace => self.group_of_key(&change.key),
            GroupBy::Member => {
                context.member.map_or_else(String::new, |id| change::member_name(id, &history.machine().members))
            }
            GroupBy::Client => {
                let who = client_name(context);
                if who.is_empty() { "(unknown)".to_owned() } else { who }
            }
        }
    }
}

pub fn run(args: &TopArgs, notes: &mut Vec<String>, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    if args.shows_sizes()? {
        return sizes::run(args, notes, out);
    }

    let mut history = HistoryReader::open(&args.common, args.span, &no_keys())?;
    let (mut groups, mut all): (BTreeMap<String, WriteTotals>, WriteTotals) = (BTreeMap::new(), WriteTotals::default());
    let mut times: Option<(UnixNanos, UnixNanos)> = None;

    while let Some(step) = history.next()? {
        let context = change::entry_context(&step);
        let is_begun = history.has_begun(&step);
        let changes: Vec<LoggedChange<'_>> =
            change::changes(&step).into_iter().filter(|change| change.api.is_some()).collect();
        // Expiry is not caused by clients.
        if !is_begun || changes.is_empty() || changes.iter().all(|change| change.action == "expire") {
            continue;
        }

        if let Some(at) = context.at {
            let (first, last) = times.unwrap_or((at, at));
            times = Some((first.min(at), last.max(at)));
        }
        // The size of an entry is divided equally among its keys. A change from etcd's database may have no entry.
        let share = (context.bytes / changes.len()) as u64;
        for change in &changes {
            for totals in [totals_of(&mut groups, args.group(change, &context, &mut history)), &mut all] {
                totals.writes += u64::from(change.refused.is_none());
                totals.refused += u64::from(change.refused.is_some());
                totals.bytes += if context.raft > 0 {
                    share
                } else {
                    (change.key.len() + change.value.map_or(0, <[u8]>::len)) as u64
                };
            }
        }
    }

    let seconds = times.map_or(0.0, |(first, last)| last.nanos_since(first) as f64 / 1e9).max(1.0);
    let mut sorted: Vec<(String, WriteTotals)> = groups.into_iter().collect();
    sorted.sort_by_key(|(_, totals)| std::cmp::Reverse((totals.writes + totals.refused, totals.bytes)));
    let left_out = sorted.len().saturating_sub(args.number);

    if !args.common.json {
        writeln!(
            out,
            "{:>10} {:>9} {:>8} {:>12} {:>7}  by {:?}",
            "writes", "writes/s", "refused", "bytes", "share", args.by
        )?;
    }
    for (name, totals) in sorted.iter().take(args.number) {
        let share = (totals.writes + totals.refused) as f64 / (all.writes + all.refused).max(1) as f64;
        let rate = history.etcd().is_none().then(|| totals.writes as f64 / seconds);
        if args.common.json {
            let object = json!({
                "name": name, "writes": totals.writes, "writesPerSecond": rate, "refused": totals.refused,
                "bytes": totals.bytes, "share": share,
            });
            writeln!(out, "{object}")?;
        } else {
            let WriteTotals { writes, refused, bytes } = totals;
            let (name, rate) = (terminal::item(name), rate.map_or_else(|| "-".to_owned(), |rate| format!("{rate:.1}")));
            writeln!(out, "{writes:>10} {rate:>9} {refused:>8} {bytes:>12} {:>6.1}%  {name}", 100.0 * share)?;
        }
    }
    if left_out > 0 && !args.common.json {
        writeln!(out, "note: {left_out} more; -n N shows them")?;
    }

    history.print_note(args.common.json, notes, out)?;
    Ok(ExitStatus::Fine)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_end_at_slashes() {
        for (key, depth, expected) in [
            ("/a/b/c", 1, "/a/"),
            ("/a/b/c", 2, "/a/b/"),
            ("/a/b/c", 3, "/a/b/c"),
            ("/a", 2, "/a"),
            ("a/b/c", 1, "a/"),
            ("", 1, ""),
        ] {
            assert_eq!(prefix(key.as_bytes(), depth), expected.as_bytes(), "{key} {depth}");
        }
    }
}
