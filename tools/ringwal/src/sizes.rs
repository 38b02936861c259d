//! `ringwal top --size`: shows which keys fill a store.

use std::collections::BTreeMap;
use std::io::Write;
use std::rc::Rc;

use ringd_core::history::change::ApiVersion;
use ringd_core::history::entries::{KeyEntry, each_below};
use ringd_core::history::replay::etcd::{EtcdHistory, EtcdSource};
use ringd_core::history::replay::{Certainty, History as _, HistoryError, Replay};
use ringd_core::v3::KeyValue;
use ringd_input::terminal;
use ringd_storage::ids::Revision;
use serde_json::json;

use crate::history::{HistoryReader, find_etcd};
use crate::keys::requests_note;
use crate::top::{TopArgs, totals_of};
use crate::{CommandError, ExitStatus};

/// Bytes are those of keys and values. Old versions include deletions.
#[derive(Clone, Copy, Default)]
struct Sizes {
    keys: i64,
    bytes: i64,
    old_versions: i64,
    old_bytes: i64,
}

impl Sizes {
    /// Adds a version, or with a `count` of -1, removes one.
    const fn add(&mut self, count: i64, bytes: usize, is_current: bool) {
        let (number, sum) =
            if is_current { (&mut self.keys, &mut self.bytes) } else { (&mut self.old_versions, &mut self.old_bytes) };
        *number += count;
        *sum += count * bytes as i64;
    }

    const fn total(&self) -> i64 {
        self.bytes + self.old_bytes
    }
}

type Groups = BTreeMap<String, Sizes>;

fn bytes_of(kv: &KeyValue) -> usize {
    kv.key().len() + kv.value_len()
}

/// Adds up the changes, because the state may not fit into memory. Versions that were replaced up to `compacted` don't count.
fn count_changes(
    args: &TopArgs,
    source: &Rc<EtcdSource>,
    compacted: Revision,
) -> Result<(Groups, EtcdHistory), HistoryError> {
    let (mut groups, mut history) = (Groups::new(), EtcdHistory::of_all_versions(source)?);
    while let Some(step) = history.next(None)? {
        // Beside a complete state, requests only repeat what the database has.
        let is_complete = history.replay().revision().is_some();
        for event in
            step.done.changes.iter().filter(|event| !is_complete || Certainty::of(&event.kv) == Certainty::Stored)
        {
            let sizes = totals_of(&mut groups, args.group_of_key(event.kv.key()));
            let kept = i64::from(event.kv.parts().mod_revision > compacted);
            sizes.add(if event.deleted { kept } else { 1 }, bytes_of(&event.kv), !event.deleted);
            if let Some(prev) = event.prev.as_ref().filter(|prev| Certainty::of(prev) < Certainty::Unknown) {
                sizes.add(-1, bytes_of(prev), true);
                sizes.add(kept, bytes_of(prev), false);
            }
        }
    }

    // The log can have a later compaction than the database.
    match history.replay().machine.mvcc.compacted() {
        later if later > compacted => {
            drop((groups, history));
            count_changes(args, source, later)
        }
        _ => Ok((groups, history)),
    }
}

fn count_v2_keys(args: &TopArgs, replay: &Replay, groups: &mut Groups) {
    for entry in each_below(&replay.machine, "/", Some(ApiVersion::V2), true).filter(|entry| !entry.is_dir()) {
        let KeyEntry::V2(node, key, _) = &entry else { continue };
        let value = replay.value_of(node).ok().flatten().unwrap_or_default();
        totals_of(groups, args.group_of_key(key)).add(1, key.len() + value.len(), true);
    }
}

pub fn run(args: &TopArgs, notes: &mut Vec<String>, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    let (mut groups, mut history) = if let Some(mut files) = find_etcd(&args.common)? {
        let compacted =
            |source: &EtcdSource| source.database.as_ref().map(|database| database.head.compacted).unwrap_or_default();
        let (groups, history) = files.read(|source| count_changes(args, source, compacted(source)))??;
        (groups, HistoryReader::of_etcd(history))
    } else {
        let (mut groups, mut history) = (Groups::new(), HistoryReader::without_values(&args.common)?);
        history.machine().mvcc.visit_versions(|kv, is_current| {
            totals_of(&mut groups, args.group_of_key(kv.key())).add(1, bytes_of(kv), is_current);
        });
        (groups, history)
    };
    count_v2_keys(args, history.replay(), &mut groups);
    notes.extend(requests_note(history.replay()));

    let mut sorted = Vec::from_iter(groups.into_iter().filter(|(_, sizes)| sizes.total() > 0));
    sorted.sort_by_key(|(_, sizes)| std::cmp::Reverse(sizes.total()));
    let sum = |field: fn(&Sizes) -> i64| sorted.iter().map(|(_, sizes)| field(sizes)).sum::<i64>();
    let total = sum(Sizes::total);

    if !args.common.json {
        writeln!(
            out,
            "{:>10} {:>12} {:>12} {:>12} {:>7}  by {:?}",
            "keys", "bytes", "old versions", "old bytes", "share", args.by
        )?;
    }
    for (name, sizes @ Sizes { keys, bytes, old_versions, old_bytes }) in sorted.iter().take(args.number) {
        let share = sizes.total() as f64 / total as f64;
        if args.common.json {
            let object = json!({
                "name": name, "keys": keys, "bytes": bytes, "oldVersions": old_versions, "oldBytes": old_bytes, "share": share,
            });
            writeln!(out, "{object}")?;
        } else {
            let (percent, name) = (100.0 * share, terminal::item(name));
            writeln!(out, "{keys:>10} {bytes:>12} {old_versions:>12} {old_bytes:>12} {percent:>6.1}%  {name}")?;
        }
    }

    notes.extend((sorted.len() > args.number).then(|| format!("{} more; -n N shows them", sorted.len() - args.number)));
    let (keys, bytes) = (sum(|sizes| sizes.keys), sum(|sizes| sizes.bytes));
    notes.push(format!(
        "{keys} keys have {bytes} bytes. Old versions have {} bytes, which a compaction frees",
        total - bytes
    ));
    if let Some(database) = history.etcd().and_then(|source| source.database.clone()) {
        let (path, bytes) = (database.path.display(), database.file_bytes);
        notes.push(format!(
            "{path} has {bytes} bytes, with its overhead and the free pages that `etcdctl defrag` removes"
        ));
    }
    Ok(ExitStatus::Fine)
}
