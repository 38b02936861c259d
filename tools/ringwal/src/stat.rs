//! `ringwal stat`: counts the content of a log and its snapshots. Damaged files are listed, and counted as far as they can be
//! read.

use std::io::{ErrorKind, Write};

use ringd_core::disk::ledger::{FileKind, Ledger};
use ringd_core::history::text::instant;
use ringd_input::terminal;
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::frames::{Found, Frame, Frames};
use ringd_storage::log::record::{EntryKind, EntryRef, Record};
use ringd_storage::payload::command::Proposal;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::{FormatLevel, PayloadError};
use ringd_storage::snapshot::{self, Change, LayerReader, SnapshotError, SnapshotReader, SnapshotStream};
use serde_json::{Map, Value, json};

use crate::source::{InspectedPath, is_removed, is_retired, segment_files};
use crate::{CommandError, ExitStatus, PathArgs};

#[derive(Debug, Default)]
struct LogCounts {
    segments: u64,
    file_bytes: u64,
    frames: u64,
    frame_bytes: u64,
    records: u64,
    entries: u64,
    version: Option<u32>,
    /// The highest format level that an entry or the newest snapshot requires.
    level: Option<FormatLevel>,
    raft: Option<(u64, u64)>,
    wal: Option<(u64, u64)>,
    terms: Option<(u64, u64)>,
    damaged: Vec<String>,
}

pub fn widen(range: &mut Option<(u64, u64)>, value: u64) {
    let (low, high) = range.unwrap_or((value, value));
    *range = Some((low.min(value), high.max(value)));
}

fn range(range: Option<(u64, u64)>) -> Value {
    range.map_or(Value::Null, |(low, high)| json!([low, high]))
}

pub fn run(args: &PathArgs, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    let json = args.json;
    let mut object = Map::new();
    let mut counts = LogCounts::default();
    match InspectedPath::find(&args.path, args.wal_dir.as_deref())? {
        InspectedPath::Etcd(files) => return print(crate::etcd::stat(args, &files)?, json, out),
        InspectedPath::Snapshot(medium, name) => {
            object
                .insert("snapshots".into(), snapshot_value(&medium, &name, &mut counts.damaged).into_iter().collect());
            counts.level = snapshot_level(&medium, &name);
        }
        InspectedPath::Segment(medium, name) => segment(&medium, &name, &mut counts),
        InspectedPath::Directory(found) => {
            let (segments, spares) = segment_files(&found.wal)?;
            segments.iter().for_each(|name| segment(&found.wal, name, &mut counts));
            object.insert("spares".into(), spares.len().into());
            object.insert("live".into(), found.live.into());
            if let Some(snap) = &found.snap {
                let listed = snapshot::list(snap)
                    .map_err(|error| CommandError::Message(format!("{}: {error}", snap.path().display())))?;
                let values = listed.iter().filter_map(|(_, name)| snapshot_value(snap, name, &mut counts.damaged));
                object.insert("snapshots".into(), values.collect());
                counts.level = counts.level.max(listed.last().and_then(|(_, newest)| snapshot_level(snap, newest)));
                if let Some((_, newest)) = listed.last() {
                    object.extend(layers(snap, newest).map(|value| ("newestSnapshot".to_owned(), value)));
                }
                object.extend(disk_bytes(&found.wal, snap).map(|value| ("diskBytes".to_owned(), value)));
            }
        }
    }

    let highest = |values: &Value| values.as_array()?.iter().filter_map(|value| value.get("version")?.as_u64()).max();
    // Only the highest format version is reported, because a program that reads all files must support that one.
    let version = json!({"wal": counts.version, "snapshot": object.get("snapshots").and_then(highest)});
    let fields = [
        ("segments", counts.segments.into()),
        ("fileBytes", counts.file_bytes.into()),
        ("frames", counts.frames.into()),
        ("frameBytes", counts.frame_bytes.into()),
        ("records", counts.records.into()),
        ("entries", counts.entries.into()),
        ("raftIndex", range(counts.raft)),
        ("walIndex", range(counts.wal)),
        ("terms", range(counts.terms)),
        ("formatVersions", version),
        ("formatLevel", counts.level.map_or(Value::Null, |level| level.get().into())),
        ("damaged", counts.damaged.into()),
    ];
    fields.into_iter().for_each(|(name, value)| drop(object.insert(name.to_owned(), value)));
    print(object, json, out)
}

fn print(object: Map<String, Value>, json: bool, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    let is_fine = object["damaged"] == json!([]);
    if json {
        writeln!(out, "{}", Value::Object(object))?;
    } else {
        text(&object, out)?;
    }
    Ok(if is_fine { ExitStatus::Fine } else { ExitStatus::Damaged })
}

fn text(object: &Map<String, Value>, out: &mut dyn Write) -> std::io::Result<()> {
    let width = object.keys().map(String::len).max().unwrap_or(0) + 1;
    for (name, value) in object {
        match value {
            Value::Array(items) if items.iter().any(|item| item.is_object() || item.is_string()) => {
                writeln!(out, "{name:width$} {}", items.len())?;
                for item in items {
                    let item = item.as_str().map_or_else(|| item.to_string(), str::to_owned);
                    writeln!(out, "{:width$} {}", "", terminal::item(&item))?;
                }
            }
            Value::Array(items) if name == "snapshots" || name == "damaged" => {
                writeln!(out, "{name:width$} {}", items.len())?;
            }
            Value::Array(items) => {
                let ends: Vec<String> = items.iter().map(Value::to_string).collect();
                writeln!(out, "{name:width$} {}", ends.join(" to "))?;
            }
            Value::Null => writeln!(out, "{name:width$} none")?,
            other => writeln!(out, "{name:width$} {other}")?,
        }
    }
    Ok(())
}

fn segment(medium: &FsMedium, name: &str, counts: &mut LogCounts) {
    let opened = Frames::open(medium, name);
    if opened.as_ref().is_err_and(is_retired) {
        return;
    }
    counts.segments += 1;
    let counted = opened.map_err(|error| error.to_string()).and_then(|frames| count(frames, counts));
    if let Err(error) = counted {
        counts.damaged.push(format!("{}: {error}", medium.path_of(name)));
    }
}

/// The format level that an entry requires. Entries that this version can't read begin with their level.
fn level_of(entry: &EntryRef<'_>) -> FormatLevel {
    match (entry.kind, Proposal::decode(entry.data)) {
        (EntryKind::Normal, Ok(proposal)) => proposal.command.format_level(),
        (EntryKind::Normal, Err(PayloadError::Version { version })) => FormatLevel::new(version.into()),
        _ => FormatLevel::LEVEL_1,
    }
}

fn count(mut frames: Frames<FsFile>, counts: &mut LogCounts) -> Result<(), String> {
    let (header, bytes) = (*frames.segment.header(), frames.segment.bytes());
    counts.file_bytes += bytes;
    counts.version = counts.version.max(Some(header.version()));

    loop {
        let expect = frames.wal_index();
        let frame = match frames.examine() {
            // The running member has removed the segment.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(format!("offset {}: {error}", frames.offset())),
            Ok(Found::Next { frame, .. }) => frame,
            Ok(Found::Other(Frame { offset, header })) => {
                return Err(format!("offset {offset}: WAL index {} where {expect} belongs", header.wal_index));
            }
            Ok(Found::Gap(gap)) if gap.voucher.is_some() => {
                return Err(format!("offset {}: frame {expect} is damaged", gap.offset));
            }
            Ok(Found::Gap(_)) => return header.check_length(bytes).map_err(|error| error.to_string()),
        };

        counts.frames += 1;
        counts.frame_bytes += frame.header.total_bytes();
        widen(&mut counts.wal, expect.get());
        let at = frame.offset;
        for record in frames.records(&frame).map_err(|error| format!("offset {at}: {error}"))? {
            counts.records += 1;
            if let Record::Entry(entry) = record.map_err(|error| format!("offset {at}: {error}"))? {
                counts.entries += 1;
                widen(&mut counts.raft, entry.index.get());
                widen(&mut counts.terms, entry.term.get());
                counts.level = counts.level.max(Some(level_of(&entry)));
            }
        }
        frames.pass(&frame);
    }
}

/// The size of each kind of file. Only the running member knows the files that it has deleted.
fn disk_bytes(wal: &FsMedium, snap: &FsMedium) -> Option<Value> {
    let ledger = Ledger::measure(wal, snap).ok()?;
    let kinds = FileKind::ALL.into_iter().filter(|kind| *kind != FileKind::Deleting);
    Some(Value::Object(kinds.map(|kind| (kind.name().to_owned(), ledger.bytes(kind).into())).collect()))
}

/// The size of the snapshot `name` with all its layers, and how many of these bytes newer layers have made obsolete.
/// Returns `None` if a layer can't be read. [`snapshot_value`] reports damaged files.
fn layers(medium: &FsMedium, name: &str) -> Option<Value> {
    let reader = SnapshotReader::open(medium, name).ok()?;
    let bytes = reader.bytes();
    let garbage = bytes.saturating_sub(SnapshotStream::with_lost_values(&reader).ok()?.bytes());
    Some(json!({"layers": reader.layers().count(), "bytes": bytes, "garbageBytes": garbage}))
}

/// The format level that the snapshot requires, if the snapshot can be read. The file's version doesn't distinguish
/// levels 1 and 2, so the class of the last item decides: items are sorted by class, and level 2 has the higher classes.
fn snapshot_level(medium: &FsMedium, name: &str) -> Option<FormatLevel> {
    let reader = LayerReader::open(medium, name).ok()?;
    if reader.format_level() >= FormatLevel::LEVEL_3 {
        return Some(reader.format_level());
    }
    let mut last = None;
    let mut visit = |key: &[u8], _: Change<'_>| {
        last = key.first().copied();
        Ok::<_, SnapshotError>(())
    };
    reader.for_each_in_block(reader.blocks().checked_sub(1)?, &mut visit).ok()?;
    ItemClass::format_level(last?)
}

/// Returns `None` if the snapshot was removed since it was listed.
fn snapshot_value(medium: &FsMedium, name: &str, damaged: &mut Vec<String>) -> Option<Value> {
    Some(match LayerReader::open(medium, name) {
        Ok(reader) => {
            let meta = reader.meta();
            json!({
                "name": name,
                "version": reader.version(),
                "bytes": reader.bytes(),
                "raftIndex": meta.marker.index.get(),
                "term": meta.marker.term.get(),
                "etcdIndex": meta.etcd_index.get(),
                "base": meta.base.map(snapshot::snapshot_name),
                "items": meta.items,
                "blocks": reader.blocks(),
                "voters": meta.voters.iter().map(ToString::to_string).collect::<Vec<_>>(),
                "learners": meta.learners.iter().map(ToString::to_string).collect::<Vec<_>>(),
                "created": instant(meta.created),
            })
        }
        Err(error) if is_removed(&error) => return None,
        Err(error) => {
            damaged.push(error.to_string());
            json!({"name": name, "error": error.fault.to_string()})
        }
    })
}
