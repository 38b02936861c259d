//! Copies of a data directory with one file of the log, to change them.

use std::fs;
use std::path::{Path, PathBuf};

use prost::Message;
use ringd_testkit::scratch;

const LOG: &str = "member/wal/0000000000000000-0000000000000000.wal";
pub const DATABASE: &str = "member/snap/db";
const ENTRY: u64 = 2;

#[derive(Clone, Message)]
pub struct Record {
    #[prost(uint64, required, tag = 1)]
    kind: u64,
    #[prost(uint32, required, tag = 2)]
    checksum: u32,
    #[prost(bytes, tag = 3)]
    pub data: Vec<u8>,
}

#[derive(Message)]
struct Entry {
    #[prost(uint64, tag = 3)]
    index: u64,
}

pub struct DirectoryCopy {
    _scratch: tempfile::TempDir,
    pub path: PathBuf,
    pub log: PathBuf,
    pub database: PathBuf,
    /// The original records with their offsets.
    pub records: Vec<(u64, Record)>,
}

impl DirectoryCopy {
    /// The copy of the log lacks the unused space.
    pub fn of(original: &Path) -> Self {
        let scratch = scratch();
        let path = scratch.path().to_owned();
        ["member/wal", "member/snap"].iter().for_each(|name| fs::create_dir_all(path.join(name)).unwrap());
        for file in fs::read_dir(original.join("member/snap")).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), path.join("member/snap").join(file.file_name())).unwrap();
        }

        let (bytes, mut at, mut records) = (fs::read(original.join(LOG)).unwrap(), 0, Vec::new());
        while let Some(length @ 1..) = bytes[at..].first_chunk().map(|head| u32::from_le_bytes(*head) as usize) {
            records.push((at as u64, Record::decode(&bytes[at + 8..][..length]).unwrap()));
            at += 8 + length.next_multiple_of(8);
        }
        fs::write(path.join(LOG), &bytes[..at]).unwrap();
        Self { _scratch: scratch, log: path.join(LOG), database: path.join(DATABASE), path, records }
    }

    /// The number of the record with an entry.
    pub fn find(&self, index: u64) -> usize {
        self.records
            .iter()
            .position(|(_, record)| record.kind == ENTRY && Entry::decode(&*record.data).unwrap().index == index)
            .unwrap()
    }

    /// Writes a log with valid checksums.
    pub fn write_log<'r>(&self, records: impl Iterator<Item = &'r (u64, Record)>) {
        let (mut bytes, mut checksum) = (Vec::new(), 0);
        for (_, record) in records {
            checksum = crc32c::crc32c_append(checksum, &record.data);
            let message = Record { checksum, ..record.clone() }.encode_to_vec();
            let padding = message.len().next_multiple_of(8) - message.len();
            bytes.extend((message.len() as u64 | (0x80 | padding as u64) << 56).to_le_bytes());
            bytes.extend(message.into_iter().chain(vec![0; padding]));
        }
        fs::write(&self.log, bytes).unwrap();
    }

    /// Lets the log begin with an entry, as if etcd had removed its older files.
    pub fn purge_before(&self, index: u64) {
        self.write_log(self.records[..2].iter().chain(&self.records[self.find(index)..]));
    }
}
