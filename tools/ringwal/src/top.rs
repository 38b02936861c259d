//! `ringwal top`: shows which keys, clients or members cause the most writes.

use std::collections::BTreeMap;
use std::io::Write;

use clap::{Args, ValueEnum};
use ringd_core::history::change::{self, EntryContext, LoggedChange};
use ringd_core::history::text::escape;
use ringd_input::terminal;
use ringd_storage::ids::UnixNanos;
use serde_json::json;

use crate::changes::client_name;
use crate::history::{HistoryReader, TimeSpan};
use crate::{CommandError, DirArgs, ExitStatus};

/// Maximum number of groups that are counted separately. Later ones are counted together.
const GROUPS_MAX: usize = 1 << 18;
const OTHERS: &str = "(others)";

#[derive(Clone, Copy, Debug, ValueEnum)]
enum GroupBy {
    Prefix,
    Key,
    Client,
    Member,
}

#[derive(Debug, Args)]
pub struct TopArgs {
    #[command(flatten)]
    common: DirArgs,
    /// Count the writes for each key prefix, key, client or member
    #[arg(long, value_enum, default_value = "prefix")]
    by: GroupBy,
    /// Number of directories in a prefix
    #[arg(long, default_value_t = 2)]
    depth: usize,
    /// Number of groups to show
    #[arg(short = 'n', long = "lines", value_name = "N", default_value_t = 20)]
    number: usize,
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

impl TopArgs {
    fn group(&self, change: &LoggedChange<'_>, context: &EntryContext<'_>, history: &mut HistoryReader) -> String {
        match self.by {
            GroupBy::Prefix => escape(prefix(&change.key, self.depth), false),
            GroupBy::Key => escape(&change.key, false),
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
    let mut history = HistoryReader::open(&args.common, args.span)?;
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
        // The size of an entry is divided equally among its keys.
        let share = (context.bytes / changes.len()) as u64;
        for change in &changes {
            let mut name = args.group(change, &context, &mut history);
            if groups.len() >= GROUPS_MAX && !groups.contains_key(&name) {
                OTHERS.clone_into(&mut name);
            }
            for totals in [groups.entry(name).or_default(), &mut all] {
                totals.writes += u64::from(change.refused.is_none());
                totals.refused += u64::from(change.refused.is_some());
                totals.bytes += share;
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
        let rate = totals.writes as f64 / seconds;
        if args.common.json {
            let object = json!({
                "name": name, "writes": totals.writes, "writesPerSecond": rate, "refused": totals.refused,
                "bytes": totals.bytes, "share": share,
            });
            writeln!(out, "{object}")?;
        } else {
            let WriteTotals { writes, refused, bytes } = totals;
            let name = terminal::item(name);
            writeln!(out, "{writes:>10} {rate:>9.1} {refused:>8} {bytes:>12} {:>6.1}%  {name}", 100.0 * share)?;
        }
    }
    if left_out > 0 && !args.common.json {
        writeln!(out, "note: {left_out} more; -n N shows them")?;
    }

    history.check_end()?;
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
