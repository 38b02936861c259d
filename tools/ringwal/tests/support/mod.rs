//! Creates data directories with the storage crate, and runs `ringwal` with them.
#![allow(dead_code, reason = "each test binary uses a part of it")]

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use ringd_storage::dir::datadir::DataDir;
use ringd_storage::ids::{ClusterId, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::Identity;
use ringd_storage::log::record::{Entry, EntryKind};
use ringd_storage::log::wal::{Wal, WalOptions};
use ringd_storage::payload::command::{Command as Replicated, Proposal};
use ringd_storage::payload::{KeyWrite, ProposalId, WriteMethod};
use serde_json::Value;

pub const IDENTITY: Identity = Identity { cluster: ClusterId::new(0xc0ffee), member: MemberId::new(0xabcd) };
pub const AT: UnixNanos = UnixNanos::new(1_700_000_000_000_000_000);

pub fn ringwal(args: &[&str], path: &Path) -> Output {
    Command::new(env!("CARGO_BIN_EXE_ringwal")).args(args).arg(path).output().unwrap()
}

pub fn text(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap() + &String::from_utf8_lossy(&output.stderr)
}

pub fn json_lines(output: &Output) -> Vec<Value> {
    let text = String::from_utf8(output.stdout.clone()).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

pub fn write<'a>(path: &'a [u8], value: &'a [u8]) -> KeyWrite<'a> {
    KeyWrite { value, ..KeyWrite::new(WriteMethod::Put, path) }
}

pub fn proposal(command: Replicated<'_>) -> Vec<u8> {
    let id = ProposalId { origin: IDENTITY.member, seq: 7 };
    let mut data = Vec::new();
    Proposal { id, at: AT, command }.encode_into(&mut data);
    data
}

pub fn entry(index: u64, kind: EntryKind, data: Vec<u8>) -> Entry {
    Entry { term: Term::new(2), index: RaftIndex::new(index), kind, data, context: Vec::new() }
}

pub struct TestLog {
    pub root: tempfile::TempDir,
    pub data: DataDir,
    pub wal: Wal<FsMedium>,
}

impl TestLog {
    pub fn path(&self) -> &Path {
        self.root.path()
    }

    pub fn append(&mut self, entries: &[Entry]) {
        let mut frame = self.wal.begin();
        entries.iter().for_each(|entry| frame.push_entry(&entry.as_ref()));
        frame.finish().unwrap();
    }

    pub fn sync(&mut self) {
        let ticket = self.wal.begin_sync().unwrap().unwrap();
        ticket.run().unwrap();
        self.wal.finish_sync(ticket);
    }

    pub fn segment(&self) -> PathBuf {
        let mut found: Vec<_> = std::fs::read_dir(self.data.wal().path()).unwrap().map(|e| e.unwrap().path()).collect();
        found.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
        found.sort();
        found.remove(0)
    }
}

pub fn empty_log() -> TestLog {
    let root = tempfile::tempdir().unwrap();
    let data = DataDir::open(root.path(), None).unwrap();
    let options = WalOptions { segment_bytes: 256 << 10, spares: 1, epoch_seed: 5 };
    let wal = Wal::create(data.wal().clone(), IDENTITY, options).unwrap();
    TestLog { root, data, wal }
}
