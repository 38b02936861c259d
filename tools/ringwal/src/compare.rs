//! `ringwal diff` of two sources: compares their v3 keys at the newest revision that both have.

use std::io::Write as _;
use std::ops::RangeInclusive;
use std::path::Path;

use ringd_core::history::change::ApiVersion;
use ringd_core::history::entries::{KeyEntry, each_below};
use ringd_core::history::replay::PointInTime;
use ringd_core::v3::KeyValue;
use ringd_storage::ids::Revision;
use serde_json::json;

use crate::diff::{DiffArgs, Selection, print_differences};
use crate::history::{HistoryReader, TimeSpan, keys_below, no_keys};
use crate::output::Out;
use crate::{CommandError, DirArgs, ExitStatus};

/// The revisions whose states a source has. Of etcd, the database counts, because a diverged member has the right log.
fn revisions(source: &DirArgs) -> Result<RangeInclusive<Revision>, CommandError> {
    let mut newest = HistoryReader::at(source, None, &no_keys())?;
    let (last, etcd) = (newest.replay().revision(), newest.etcd().filter(|etcd| etcd.database.is_some()));
    let (first, last) = match etcd {
        Some(etcd) => (Some(etcd.compacted()), last.or(Some(etcd.revision))),
        None => (HistoryReader::open(source, TimeSpan::default(), &no_keys())?.replay().revision(), last),
    };

    let unknown = || format!("{} has only requests, whose revisions are unknown", source.path.display());
    first.zip(last).map(|(first, last)| first..=last).ok_or_else(|| CommandError::Message(unknown()))
}

fn at(sources: [&DirArgs; 2], revisions: [Revision; 2], key: &str) -> Result<[HistoryReader; 2], CommandError> {
    let open =
        |side: usize| HistoryReader::at(sources[side], Some(PointInTime::Revision(revisions[side])), &keys_below(key));
    Ok([open(0)?, open(1)?])
}

/// A version that doesn't depend on the place of its value.
fn whole(reader: &mut HistoryReader, kv: &KeyValue) -> KeyValue {
    reader.replay().with_value(kv).unwrap_or_else(|_| kv.clone())
}

fn have_same_keys([one, other]: &mut [HistoryReader; 2], key: &str) -> bool {
    let states = [&*one.replay(), &*other.replay()];
    let [mut ones, mut others] = states.map(|state| each_below(&state.machine, key, Some(ApiVersion::V3), true));
    loop {
        match (ones.next(), others.next()) {
            (None, None) => return true,
            (Some(KeyEntry::V3(one)), Some(KeyEntry::V3(other)))
                if one == other || states[0].with_value(&one) == states[1].with_value(&other) => {}
            _ => return false,
        }
    }
}

/// The next revision, and its changes of the selected keys.
fn next_revision(reader: &mut HistoryReader, key: &str) -> Result<Option<(Revision, Vec<KeyValue>)>, CommandError> {
    let is_selected = keys_below(key);
    while let Some(step) = reader.next()? {
        if let Some(first) = step.done.changes.first() {
            let selected = step.done.changes.iter().filter(|change| is_selected(&change.kv.parts()));
            return Ok(Some((
                first.kv.parts().mod_revision,
                selected.map(|change| whole(reader, &change.kv)).collect(),
            )));
        }
    }
    Ok(None)
}

/// The first revision at which the sources differ.
fn first_difference(
    sources: [&DirArgs; 2],
    common: &RangeInclusive<Revision>,
    key: &str,
) -> Result<Option<Revision>, CommandError> {
    let mut readers = at(sources, [*common.start(); 2], key)?;
    if !have_same_keys(&mut readers, key) {
        return Ok(Some(*common.start()));
    }

    let mut next = [next_revision(&mut readers[0], key)?, next_revision(&mut readers[1], key)?];
    while let [Some(one), Some(other)] = &next
        && one.0.max(other.0) <= *common.end()
    {
        if one.0 == other.0 && one.1 != other.1 {
            return Ok(Some(one.0));
        }

        // A member that has received a snapshot lacks some revisions.
        let behind = usize::from(other.0 < one.0);
        next[behind] = next_revision(&mut readers[behind], key)?;
    }
    Ok(None)
}

/// `path` is the second source, and `name` its name on the command line.
pub fn run(
    args: &DiffArgs,
    (path, name): (&Path, &Path),
    key: &str,
    notes: &mut Vec<String>,
    out: &mut Out,
) -> Result<ExitStatus, CommandError> {
    if args.api == Some(ApiVersion::V2) {
        return Err(CommandError::Message(
            "two sources are compared at a revision, which v2 keys don't have".to_owned(),
        ));
    }
    let other = DirArgs { path: path.to_owned(), backup: None, wal_dir: None, archive: None, ..args.common.clone() };
    let (sources, names) = ([&args.common, &other], [args.common.given().display(), name.display()]);

    let spans = [revisions(sources[0])?, revisions(sources[1])?];
    let common = *spans[0].start().max(spans[1].start())..=*spans[0].end().min(spans[1].end());
    let extents =
        [0, 1].map(|side| format!("{} has rev:{} to rev:{}", names[side], spans[side].start(), spans[side].end()));
    notes.push(extents.join("; "));

    // Without a common revision, each source has its newest state.
    let (oldest, newest, has_common) = (*common.start(), *common.end(), !common.is_empty());
    let compared = spans.map(|span| if has_common { newest } else { *span.end() });
    let first = if has_common { first_difference(sources, &common, key)? } else { None };

    let selection = Selection { key, api: Some(ApiVersion::V3), compares_revisions: true };
    let count = match print_differences(args, &selection, at(sources, compared, key)?, notes, out) {
        // Only differences are printed.
        Err(CommandError::OutputClosed) if has_common => return Ok(ExitStatus::Damaged),
        printed => printed?,
    };
    let first = first.or((has_common && count > 0).then_some(newest));

    let summary = match first {
        _ if args.common.json => {
            json!({"compared": compared, "differingKeys": count, "firstDifference": first}).to_string()
        }
        Some(first) => {
            let when = if first == oldest { ", the oldest revision that both have, or earlier" } else { "" };
            format!("they first differ at rev:{first}{when}; {count} keys differ at rev:{newest}")
        }
        None if has_common => format!("they are equal from rev:{oldest} to rev:{newest}"),
        None => format!("they have no common revision; {count} keys differ between their newest states"),
    };
    let printed = writeln!(out, "{summary}");
    if first.is_some() { Ok(ExitStatus::Damaged) } else { Ok(printed.map(|()| ExitStatus::Fine)?) }
}
