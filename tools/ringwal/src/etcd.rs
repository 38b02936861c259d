//! `ringwal dump` and `stat` for etcd's files.

use std::rc::Rc;

use ringd_cli::etcd::EtcdPath;
use ringd_core::etcd::wrap::wrap;
use ringd_core::history::describe;
use ringd_core::history::replay::etcd::EtcdSource;
use ringd_core::raft::entries::{entry_from_record, entry_ref};
use ringd_storage::etcd::inspect::{EtcdFiles, Found, REVISION_LIMIT, ReadError, Records, StoredVersions};
use ringd_storage::etcd::snap::EtcdSnapshot;
use ringd_storage::etcd::wal_reader::WalRecord;
use ringd_storage::io::damage::{Damage, DamageList};
use ringd_storage::log::record::Record;
use ringd_storage::payload::item_class::ItemClass;
use serde_json::{Map, Value, json};

use crate::dump::{Filter, Printer};
use crate::stat::widen;
use crate::{CommandError, PathArgs};

fn object(value: Value) -> Map<String, Value> {
    if let Value::Object(object) = value { object } else { unreachable!("the value is an object") }
}

/// Reads all files, and runs `more`. Both are repeated if a running etcd removes something.
pub fn read<T>(
    args: &PathArgs,
    damage: &DamageList,
    more: impl Fn(&EtcdSource) -> T,
) -> Result<(Rc<EtcdSource>, T), CommandError> {
    let mut files = EtcdPath::find(&args.path, args.wal_dir.as_deref(), damage)?.ok_or(ReadError::Outdated)?;
    let (source, result) = files.read(|source| (Rc::clone(source), more(source)))?;
    for (_, path) in &source.files.snapshots {
        EtcdFiles::read_snapshot(path, damage)?;
    }
    Ok((source, result))
}

pub fn stat(args: &PathArgs, files: &EtcdFiles) -> Result<Map<String, Value>, CommandError> {
    let (mut reader, mut records, mut entries) = (Records::new(&files.log, &DamageList::default()), 0_u64, 0_u64);
    let (mut indexes, mut terms) = (None, None);
    loop {
        match reader.read().map_err(ReadError::from)? {
            Found::End => break,
            Found::Damage => continue,
            Found::Record(WalRecord::Entry(entry), _) => {
                entries += 1;
                widen(&mut indexes, entry.index.get());
                widen(&mut terms, entry.term.get());
            }
            Found::Record(..) => {}
        }
        records += 1;
    }

    let damage = DamageList::default();
    let (source, ()) = read(args, &damage, |_| ())?;
    let database = source.database.as_ref().map(|database| {
        json!({
            "bytes": database.file_bytes, "clusterVersion": database.head.version.to_string(), "raftIndex": source.applied(),
            "compacted": database.head.compacted, "revision": source.revision, "versions": source.versions,
        })
    });
    Ok(object(json!({
        "format": "etcd",
        "segments": files.log.len(),
        "fileBytes": files.log.iter().filter_map(|file| file.path.metadata().ok()).map(|file| file.len()).sum::<u64>(),
        "records": records,
        "entries": entries,
        "raftIndex": indexes,
        "terms": terms,
        "database": database,
        "snapshots": Vec::from_iter(files.snapshots.iter().filter_map(|(_, path)| Some(json!({"name": path.file_name()?.to_str()})))),
        "damaged": Vec::from_iter(damage.take().iter().map(Damage::to_string)),
    })))
}

/// Prints the log. Without one, prints the other files.
pub fn dump(files: &EtcdFiles, filter: &Filter, printer: &mut Printer<'_>) -> Result<(), CommandError> {
    let damage = DamageList::default();
    if !files.log.is_empty() {
        return dump_log(files, filter, &damage, printer);
    }

    for (_, path) in &files.snapshots {
        EtcdFiles::read_snapshot(path, &damage)?.iter().try_for_each(|found| printer.print(snapshot(found)))?;
    }
    if let Some(database) = files.open_database(&damage)?.map(Rc::new) {
        let head = &database.head;
        printer.print(object(json!({"type": "database", "index": head.applied, "compacted": head.compacted})))?;
        for (key, value) in &head.items {
            // The import makes these fields up.
            let mut item = describe::item(key, value);
            item.retain(|name, _| !["expiration", "renewed", "since", "changed"].contains(&name.as_str()));
            printer.print(item)?;
        }

        let (mut versions, mut message) = (StoredVersions::new(&database), Vec::new());
        while let Some(version) = versions.next_until(REVISION_LIMIT)? {
            message.clear();
            version.record().encode_into(&mut message);
            printer.print(describe::item(&[ItemClass::KeyVersion as u8], &message))?;
        }
    }
    print_damage(&damage, printer)
}

fn dump_log(
    files: &EtcdFiles,
    filter: &Filter,
    damage: &DamageList,
    printer: &mut Printer<'_>,
) -> Result<(), CommandError> {
    let mut reader = Records::new(&files.log, damage);
    loop {
        let (record, place) = match reader.read().map_err(ReadError::from)? {
            Found::Record(record, place) => (record, place),
            Found::Damage => {
                print_damage(damage, printer)?;
                continue;
            }
            Found::End => break,
        };

        let mut line = match record {
            WalRecord::Entry(entry) if !filter.wants(&Record::Entry(entry)) => continue,
            WalRecord::Entry(entry) => describe::record(&Record::Entry(entry_ref(&wrap(&entry_from_record(entry))))),
            _ if filter.from.or(filter.to).is_some() => continue,
            WalRecord::HardState(state) => describe::record(&Record::HardState(state)),
            WalRecord::Snapshot(found) => snapshot(&found),
            WalRecord::Metadata(own) => object(
                json!({"type": "metadata", "cluster": own.cluster.to_string(), "member": own.member.to_string()}),
            ),
        };
        line.insert("file".into(), files.log[place.file].path.file_name().unwrap_or_default().to_string_lossy().into());
        line.insert("offset".into(), place.offset.into());
        printer.print(line)?;
    }

    let end = reader.position();
    if end.is_torn {
        let what = "the last record is incomplete: the write is still in progress, or was interrupted";
        printer.note("torn", &files.log[end.file].path.to_string_lossy(), end.offset, what)?;
    }
    Ok(())
}

fn snapshot(EtcdSnapshot { marker, voters, learners, .. }: &EtcdSnapshot) -> Map<String, Value> {
    let mut line = object(json!({"type": "snapshot", "term": marker.term, "index": marker.index}));
    for (name, ids) in [("voters", voters), ("learners", learners)].into_iter().filter(|(_, ids)| !ids.is_empty()) {
        line.insert(name.to_owned(), ids.iter().map(ToString::to_string).collect());
    }
    line
}

fn print_damage(damage: &DamageList, printer: &mut Printer<'_>) -> Result<(), CommandError> {
    damage.take().iter().try_for_each(|place| printer.damage(&place.file, place.offset, &place.what))
}
