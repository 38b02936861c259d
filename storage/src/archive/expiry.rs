//! Removes the files of an archive that only states before a certain time need.

use std::collections::BTreeSet;
use std::io;

use crate::ids::UnixNanos;
use crate::io::fs::FsMedium;
use crate::io::medium::{Access, Medium as _};
use crate::log::format::{SnapshotMarker, parse_segment_name};
use crate::log::scan::SegmentReader;
use crate::snapshot::{self, LayerReader, if_usable, snapshot_name};

/// Keeps a snapshot from before `since` and everything after it, so all states since then can be restored.
pub(super) fn expire(wal: &FsMedium, snap: &FsMedium, since: UnixNanos) -> io::Result<()> {
    let names = wal.list()?;
    // Only a snapshot with a marker in the log can be restored. The headers repeat one marker for each segment.
    let segments = names.iter().filter(|name| parse_segment_name(name).is_some());
    let markers: BTreeSet<_> = segments
        .filter_map(|name| SegmentReader::open(wal.open(name, Access::Read).ok()?).ok()?.header().snapshot)
        .collect();

    for start in markers.into_iter().rev() {
        let name = snapshot_name(start);
        if !LayerReader::open(snap, &name).is_ok_and(|layer| layer.meta().created <= since) {
            continue;
        }

        let (segments, snapshots) = (log_before(wal, &names, start), snapshots_before(snap, start)?);
        if segments.is_empty() && snapshots.is_empty() {
            break;
        }
        // If this snapshot is damaged, the older files may be the only way to its state.
        if snapshot::verify_state(snap, &name).is_ok() {
            segments.iter().try_for_each(|name| super::remove(wal, name))?;
            return snapshots.iter().try_for_each(|name| snap.remove(name));
        }
    }
    Ok(())
}

/// The segments without entries after `start`, and their pieces. The newest sealed segment stays, because it tells readers
/// which pieces are outdated.
fn log_before<'n>(wal: &FsMedium, names: &'n [String], start: SnapshotMarker) -> Vec<&'n String> {
    let continues = |name: &&String| {
        parse_segment_name(name).is_some_and(|(_, first)| first <= start.index.next()) && wal.path().join(name).exists()
    };
    let Some(first) = names.iter().rfind(continues) else { return Vec::new() };
    let is_of_log = |name: &&String| name.get(..first.len()).and_then(parse_segment_name).is_some();
    names.iter().take_while(|name| *name < first).filter(is_of_log).collect()
}

/// The snapshots before `start` on which no later one is based, the newest first.
fn snapshots_before(snap: &FsMedium, start: SnapshotMarker) -> io::Result<Vec<String>> {
    let (mut bases, mut unused) = (BTreeSet::new(), Vec::new());
    for (marker, name) in snapshot::list(snap)?.into_iter().rev() {
        if marker >= start || bases.contains(&marker) {
            bases.extend(if_usable(LayerReader::open(snap, &name))?.and_then(|layer| layer.meta().base));
        } else {
            unused.push(name);
        }
    }
    Ok(unused)
}
