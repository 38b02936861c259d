//! Snapshot files in memory, for tests of both APIs whose values move between memory and files.

use std::collections::BTreeMap;

use ringd_storage::ids::{ClusterId, EtcdIndex, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::io::memory::{MemoryFile, MemoryMedium};
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::snapshot::{
    LayerReader, Publish, SnapshotMeta, SnapshotReader, SnapshotWriter, retain, snapshot_name,
};

use super::key_value::KeyValue;

#[derive(Default)]
pub struct SnapshotFiles {
    disk: MemoryMedium,
    /// The files that are open, by the number that locations contain.
    pub open: BTreeMap<u32, MemoryFile>,
    next_number: u32,
    newest: Option<SnapshotMarker>,
    saved: u64,
}

impl SnapshotFiles {
    pub fn has_snapshot(&self) -> bool {
        self.newest.is_some()
    }

    /// The version with its value in memory.
    pub fn with_value(&self, version: &KeyValue) -> KeyValue {
        let Some(location) = version.location() else { return version.clone() };
        version.with_value(&location.read(&self.open[&location.file]).unwrap()).unwrap()
    }

    /// Writes a snapshot that is based on the previous one.
    pub fn save(&mut self, items: Vec<u8>) {
        self.saved += 1;
        let marker = SnapshotMarker { index: RaftIndex::new(self.saved), term: Term::new(1) };
        let mut writer = SnapshotWriter::new(SnapshotMeta {
            identity: Identity { cluster: ClusterId::new(1), member: MemberId::new(1) },
            marker,
            etcd_index: EtcdIndex::ZERO,
            voters: Vec::new(),
            learners: Vec::new(),
            items: 0,
            base: self.newest.replace(marker),
            created: UnixNanos::ZERO,
        });
        writer.push_chunk(items);
        let publish = writer.into_publish(self.disk.clone()).with_value_files(self.open.clone());
        publish.run(&mut || {}, &mut |_| {}).unwrap();
    }

    pub fn reader(&self) -> Option<SnapshotReader<MemoryFile>> {
        self.newest.map(|newest| SnapshotReader::open(&self.disk, &snapshot_name(newest)).unwrap())
    }

    /// Merges all files into one. Returns false if there are none.
    pub fn merge(&self) -> bool {
        let Some((layers, newest)) = self.reader().zip(self.newest) else { return false };
        Publish::merging(self.disk.clone(), &layers).run(&mut || {}, &mut |_| {}).unwrap();
        retain(&self.disk, 1, newest, newest.index).unwrap();
        true
    }

    /// Opens the newest file. Passes its items to `place`, with the numbers of all earlier files. Returns these numbers.
    pub fn open_newest(&mut self, mut place: impl FnMut(&[u8], &[u8], &[u32])) -> Vec<u32> {
        let Some(newest) = self.newest else { return Vec::new() };
        let file = LayerReader::open(&self.disk, &snapshot_name(newest)).unwrap();
        let number = self.next_number;
        self.next_number += 1;
        self.open.insert(number, file.file().clone());
        let mut items = SnapshotReader::alone(file).items_with_locations(number, 1).unwrap();
        let older: Vec<u32> = (0..number).collect();
        while let Some((key, item)) = items.next().unwrap() {
            place(key, item, &older);
        }
        older
    }

    /// Opens the files of the newest snapshot as after a restart, and passes all items to `load`. Returns false if there is no
    /// snapshot.
    pub fn restart(&mut self, mut load: impl FnMut(&[u8], &[u8])) -> bool {
        let Some(reader) = self.reader() else { return false };
        let first = self.next_number;
        self.open = (first..).zip(reader.layers().map(|layer| layer.file().clone())).collect();
        self.next_number += self.open.len() as u32;
        let mut items = reader.items_with_locations(first, 1).unwrap();
        while let Some((key, item)) = items.next().unwrap() {
            load(key, item);
        }
        true
    }
}
