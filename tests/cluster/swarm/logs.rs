//! Follows the write-ahead logs of the members, and collects their committed entries.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ringd_core::etcd::wrap::wrap;
use ringd_core::raft::entries::{entry_from_record, entry_ref};
use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::parse_segment_name;
use ringd_storage::log::log_reader::LogReader;
use ringd_storage::log::record::{Entry, Record};
use ringd_storage::log::walk::WalkError;

/// A segment exists for much longer, unless the history is erased.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a member has written to one log.
#[derive(Clone, Default)]
pub struct Log {
    pub member: usize,
    /// The committed entries by their indexes. Those that the member received in a snapshot are missing.
    pub entries: BTreeMap<u64, Entry>,
    /// The index of each snapshot from a leader.
    pub installed: Vec<u64>,
    committed: u64,
}

impl Log {
    /// The committed entries in the WAL of a stopped etcd, as ringd stores them.
    pub fn of_etcd(member: usize, data_dir: &Path) -> Self {
        let dir = EtcdDir::inspect(data_dir, None).expect("etcd's directory");
        let mut entries = dir.entries(dir.snapshot.as_ref().map_or(RaftIndex::ZERO, |snapshot| snapshot.marker.index));

        let mut log = Self { member, ..Self::default() };
        while let Some(entry) = entries.next().expect("an entry").filter(|entry| entry.index <= dir.hard_state.commit) {
            log.entries.insert(entry.index.get(), entry_ref(&wrap(&entry_from_record(entry))).into());
        }
        log
    }

    /// Adds all frames that have been written so far.
    fn read(&mut self, reader: &mut LogReader<FsMedium>) -> Result<(), WalkError> {
        loop {
            // A frame with a snapshot from the leader also commits that snapshot, but not the entries that it replaces.
            let committed_before = self.committed;
            if reader.read_frame(&mut |record| self.add(record, committed_before))?.is_done() {
                return Ok(());
            }
        }
    }

    fn add(&mut self, record: Record<'_>, committed_before: u64) {
        match record {
            Record::Entry(entry) => {
                let index = entry.index.get();
                assert!(index > committed_before, "m{} has replaced the committed entry {index}", self.member);
                self.entries.split_off(&index);
                self.entries.insert(index, entry.into());
            }
            Record::HardState(state) => self.committed = self.committed.max(state.commit.get()),
            Record::SnapshotMarker { marker, replaces_log } => {
                if replaces_log {
                    self.entries.split_off(&(committed_before + 1));
                    self.installed.push(marker.index.get());
                }
                self.committed = self.committed.max(marker.index.get());
            }
        }
    }
}

/// A thread that reads the log of one process. The process may replace its log, and reuse or erase the segments.
pub struct FollowedLog {
    requests: SyncSender<()>,
    thread: JoinHandle<Vec<Log>>,
}

impl FollowedLog {
    /// `wal_dir` is the value of `--wal-dir`.
    pub fn start(member: usize, data_dir: &Path, wal_dir: Option<&Path>) -> Self {
        let in_trial = data_dir.join("member/member.ringd/wal");
        let usual = wal_dir.map_or_else(|| data_dir.join("member/wal"), Path::to_owned);
        let links = wal_dir.unwrap_or(data_dir).with_extension("links");
        fs::create_dir_all(&links).expect("a directory");

        let (requests, received) = mpsc::sync_channel(0);
        let thread = thread::spawn(move || {
            let mut follower = Follower { member, links, linked: BTreeMap::new(), reader: None, logs: Vec::new() };
            loop {
                let is_last = received.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Disconnected);
                follower.poll(if in_trial.exists() { &in_trial } else { &usual });
                if is_last {
                    follower.forget_segments();
                    return follower.logs;
                }
            }
        });
        Self { requests, thread }
    }

    /// Waits until the thread has read all that the process has written.
    pub fn catch_up(&self) {
        // The thread receives the second request after the poll that follows the first. If it has failed, `finish` says so.
        (0..2).for_each(|_| self.requests.send(()).unwrap_or_default());
    }

    /// Returns the logs of a process that has ended. The last log may not say yet that the entries up to `applied` are committed.
    pub fn finish(self, applied: u64) -> Vec<Log> {
        drop(self.requests);
        let mut logs = self.thread.join().expect("a valid log");
        if let Some(last) = logs.last_mut() {
            last.committed = last.committed.max(applied);
        }

        logs.iter_mut().for_each(|log| drop(log.entries.split_off(&(log.committed + 1))));
        logs
    }
}

/// Reads the segments through hard links, because a member neither reuses nor overwrites a file with another name. A link is
/// removed as soon as its segment has been read, so that the member behaves as usual.
struct Follower {
    member: usize,
    links: PathBuf,
    /// The inode of each segment that has had a link.
    linked: BTreeMap<String, u64>,
    /// `None` if the segments can't be read, because a step has damaged them or they are etcd's.
    reader: Option<LogReader<FsMedium>>,
    logs: Vec<Log>,
}

impl Follower {
    fn poll(&mut self, wal: &Path) {
        let segments = segments_in(wal);
        let is_new = |(name, inode): (&String, &u64)| self.linked.get(name) != Some(inode);
        if !segments.iter().any(is_new) {
            self.read();
            return;
        }

        let is_later = |(name, _): (&String, &u64)| self.linked.last_key_value().is_some_and(|(last, _)| name > last);
        let continues = segments.iter().filter(|segment| is_new(*segment)).all(is_later);
        if continues {
            self.link(wal, &segments);
        }
        if !self.read() || !continues {
            self.begin_log(wal, &segments);
        }

        // The newest segment still grows.
        for name in segments_in(&self.links).into_keys().rev().skip(1) {
            fs::remove_file(self.links.join(name)).expect("a link");
        }
    }

    /// Returns whether the log could be read to its end.
    fn read(&mut self) -> bool {
        if let (Some(reader), Some(log)) = (&mut self.reader, self.logs.last_mut())
            && log.read(reader).is_err()
        {
            self.reader = None;
        }
        self.reader.is_some()
    }

    fn begin_log(&mut self, wal: &Path, segments: &BTreeMap<String, u64>) {
        self.forget_segments();
        self.link(wal, segments);

        let medium = FsMedium::open_live(&self.links, true).expect("a directory");
        self.reader = LogReader::open(medium, RaftIndex::ZERO).ok();
        self.logs.push(Log { member: self.member, ..Log::default() });
        self.read();
    }

    fn link(&mut self, wal: &Path, segments: &BTreeMap<String, u64>) {
        for name in segments.keys() {
            if self.linked.contains_key(name) {
                continue;
            }
            let link = self.links.join(name);
            match fs::hard_link(wal.join(name), &link) {
                Ok(()) => drop(self.linked.insert(name.clone(), fs::metadata(&link).expect("a link").ino())),
                Err(error) => assert_eq!(error.kind(), ErrorKind::NotFound, "{}: {error}", link.display()),
            }
        }
    }

    fn forget_segments(&mut self) {
        self.linked.clear();
        segments_in(&self.links).into_keys().for_each(|name| fs::remove_file(self.links.join(name)).expect("a link"));
    }
}

/// The names and the inodes of the segments in a directory, which may be missing.
fn segments_in(directory: &Path) -> BTreeMap<String, u64> {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let named = files.filter_map(|file| Some((file.file_name().into_string().ok()?, file.metadata().ok()?.ino())));
    named.filter(|(name, _)| parse_segment_name(name).is_some()).collect()
}
