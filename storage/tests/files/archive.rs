//! The pieces of an archive, its expiry, and the check that it belongs to one log.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use ringd_storage::archive::{ArchiveQueue, ArchiveWriter, Gap, HELD_NAME, OtherLog, WAITING_BYTES_MAX};
use ringd_storage::dir::datadir::{DataDir, ReadOnlyDirs};
use ringd_storage::ids::{EtcdIndex, MemberId, RaftIndex, SegmentSeq, Term, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::io::medium::{Access, Medium, StoredFile};
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::log::log_reader::LogReader;
use ringd_storage::log::prepare::prepare_spare;
use ringd_storage::log::recover::{inspect, recover};
use ringd_storage::log::salvage::salvage;
use ringd_storage::log::wal::Wal;
use ringd_storage::snapshot::{self, LayerReader, SnapshotMeta, SnapshotWriter, push_item, snapshot_name};

use crate::common::{IDENTITY, append, entry, options, sync};

const SEGMENT_BYTES: u64 = 64 << 10;

struct Member {
    root: tempfile::TempDir,
    data: DataDir,
    log: Wal<FsMedium>,
    queue: ArchiveQueue,
    writer: ArchiveWriter,
    /// The directories of the archive.
    wal: FsMedium,
    snap: FsMedium,
}

fn marker(index: u64) -> SnapshotMarker {
    SnapshotMarker { index: RaftIndex::new(index), term: Term::new(1) }
}

impl Member {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let data = DataDir::open(&root.path().join("data"), None).unwrap();
        let log = Wal::create(data.wal().clone(), IDENTITY, options(SEGMENT_BYTES)).unwrap();
        let queue = ArchiveQueue::open(data.wal().path(), data.snap().path(), WAITING_BYTES_MAX).unwrap();
        let writer = ArchiveWriter::new(data.wal().path(), data.snap().path(), root.path(), IDENTITY);
        writer.claim("first").unwrap();
        let ReadOnlyDirs { wal, snap, .. } = ReadOnlyDirs::find(root.path()).unwrap();
        Self { root, data, log, queue, writer, wal, snap: snap.unwrap() }
    }

    fn write(&mut self) -> u64 {
        let index = self.log.last_raft_index().get() + 1;
        append(&mut self.log, &[entry(1, index, b"value")]);
        sync(&mut self.log);
        index
    }

    fn write_pieces(&mut self, count: usize) {
        for _ in 0..count {
            self.write();
            assert_eq!(self.archive(), []);
        }
    }

    fn seal(&mut self) {
        self.log.add_spare(prepare_spare(self.data.wal(), SEGMENT_BYTES, None, &mut || {}).unwrap());
        self.log.seal().unwrap();
        sync(&mut self.log);
    }

    /// The time of the snapshot equals its index.
    fn publish_snapshot(&self, index: u64, base: Option<u64>) {
        let mut writer = SnapshotWriter::new(SnapshotMeta {
            identity: IDENTITY,
            marker: marker(index),
            etcd_index: EtcdIndex::new(index),
            voters: vec![IDENTITY.member],
            learners: Vec::new(),
            items: 0,
            base: base.map(marker),
            created: UnixNanos::new(index),
        });
        let mut chunk = Vec::new();
        push_item(&mut chunk, &[b"\x01"], |value| value.push(1));
        writer.push_chunk(chunk);
        writer.publish(self.data.snap().clone(), &mut || {}).unwrap();
    }

    /// Archives a segment with one entry and its snapshot.
    fn write_segment(&mut self, base: Option<u64>) {
        let index = self.write();
        self.publish_snapshot(index, base);
        let mut frame = self.log.begin();
        frame.push_snapshot_taken(marker(index));
        frame.finish().unwrap();
        self.seal();
        self.archive();
    }

    fn archive(&mut self) -> Vec<Gap> {
        let mut gaps = Vec::new();
        assert_eq!(self.writer.claim("second").unwrap(), "first");
        self.queue.scan().unwrap();
        assert!(self.writer.copy_log(self.log.synced_end(), &mut |gap| gaps.push(gap)).unwrap());
        self.writer.copy_snapshots().unwrap();
        gaps
    }

    fn archived_base(&self, index: u64) -> Option<SnapshotMarker> {
        LayerReader::open(&self.snap, &snapshot_name(marker(index))).unwrap().meta().base
    }

    fn last_archived(&self) -> u64 {
        inspect(&self.wal, &self.snap).unwrap().last.get()
    }

    /// The number of the first segment and the indexes of the snapshots that remain.
    fn expire(&self, since: u64) -> (u64, Vec<u64>) {
        self.writer.expire(UnixNanos::new(since)).unwrap();
        let found = inspect(&self.wal, &self.snap).unwrap();
        assert_eq!(found.last, self.log.last_raft_index());
        let snapshots = snapshot::list(&self.snap).unwrap().into_iter().map(|(marker, _)| marker.index.get());
        (found.walk.segments[0].header.seq.get(), snapshots.collect())
    }
}

fn names(directory: &FsMedium, suffix: &str) -> Vec<String> {
    directory.list().unwrap().into_iter().filter(|name| name.ends_with(suffix)).collect()
}

#[test]
fn pieces_of_the_golden_segment_are_read_as_that_segment() {
    const NAME: &str = "0000000000000001-0000000000000001.wal";
    let golden = include_bytes!("../../testdata/segment_v2_first.wal");
    let root = tempfile::tempdir().unwrap();
    for (range, bytes) in [
        ("0000000000000000-0000000000001010", &golden[..0x1010]),
        ("0000000000001008-0000000000003000", &golden[0x1008..]),
        ("0000000000001010-0000000000001018", b"included"),
        ("0000000000000000-ffffffffffffffff", b"no piece"),
    ] {
        fs::write(root.path().join(format!("{NAME}.{range}.piece")), bytes).unwrap();
    }

    let directory = FsMedium::open(root.path()).unwrap();
    let mut read = vec![0; golden.len()];
    directory.open(NAME, Access::Read).unwrap().read_at(&mut read, 0).unwrap();
    assert!(read == golden && names(&directory, ".wal") == [NAME]);
    assert!(directory.open(NAME, Access::ReadWrite).is_err());
}

#[test]
fn only_synced_frames_are_archived() {
    let mut member = Member::new();
    member.write_pieces(1);
    append(&mut member.log, &[entry(1, 2, b"unsynced")]);
    member.archive();
    assert_eq!((member.last_archived(), names(&member.wal, ".piece").len()), (1, 1));

    sync(&mut member.log);
    member.archive();
    assert_eq!(member.last_archived(), 2);
}

#[test]
fn pieces_are_replaced_by_larger_ones_and_by_the_segment() {
    let (mut member, mut outdated) = (Member::new(), BTreeSet::new());
    let mut count = |member: &Member| {
        member.writer.remove_outdated(&mut outdated).unwrap();
        names(&member.wal, ".piece").len()
    };
    member.write_pieces(62);
    assert_eq!((count(&member), count(&member), member.last_archived()), (62, 2, 62));

    let mut follower = LogReader::open(member.wal.clone(), RaftIndex::ZERO).unwrap();
    member.write();
    member.seal();
    member.write_pieces(1);
    assert_eq!((count(&member), count(&member), member.last_archived()), (3, 1, 64));

    let frames = (0..).take_while(|_| follower.read_frame(&mut |_| {}).unwrap().is_more()).count();
    assert_eq!(frames as u64, member.log.durable().get());
}

#[test]
fn an_interrupted_upload_can_be_restored() {
    let mut member = Member::new();
    member.write_pieces(3);
    member.write_segment(None);
    member.write_pieces(2);
    assert_eq!(member.last_archived(), 6);

    // The snapshot and the pieces of the second segment have overtaken the first segment.
    member.wal.remove(&names(&member.wal, ".wal")[0]).unwrap();
    let pieces = names(&member.wal, ".piece");
    for last in (1..=3).rev() {
        assert_eq!(member.last_archived(), last as u64);
        member.wal.remove(&pieces[last - 1]).unwrap();
    }
}

#[test]
fn a_missing_piece_is_damage_until_the_member_replaces_it() {
    let mut member = Member::new();
    member.write_pieces(4);
    member.wal.remove(&names(&member.wal, ".piece")[2]).unwrap();
    assert!(inspect(&member.wal, &member.snap).is_err());
    assert_eq!(salvage(&member.wal, &member.snap).unwrap().last().get(), 2);

    member.archive();
    assert_eq!(member.last_archived(), 4);
}

#[test]
fn the_archive_continues_after_a_lost_segment() {
    let mut member = Member::new();
    member.write_pieces(1);
    member.write();
    member.seal();
    member.data.wal().remove(&names(member.data.wal(), ".wal")[0]).unwrap();
    let own = names(member.data.wal(), ".wal");
    assert_eq!(names(&member.data.wal().with(member.wal.clone()).unwrap(), ".wal"), own, "searches ignore pieces");

    assert_eq!(member.archive(), [Gap(SegmentSeq::ZERO, SegmentSeq::new(2))]);
    assert_eq!((names(&member.wal, ".wal"), names(&member.wal, ".abandoned").len()), (own, 1));
    member.write_segment(None);
    assert_eq!(member.last_archived(), 3);
}

#[test]
fn an_archive_is_not_continued_by_another_log() {
    let mut member = Member::new();
    member.write_pieces(1);
    let (wal, snap) = (member.data.wal().clone(), member.data.snap().clone());
    let claim = |target: &Path, identity| ArchiveWriter::new(wal.path(), snap.path(), target, identity).claim("new");
    assert!(claim(member.root.path(), Identity { member: MemberId::new(1), ..IDENTITY }).is_err());
    assert!(claim(&member.root.path().join("data"), IDENTITY).is_err());

    // The member starts with an older copy of its directory, and then gets other entries.
    let segment = wal.path().join(&names(&wal, ".wal")[0]);
    let older = fs::read(&segment).unwrap();
    member.write_pieces(1);
    drop(member.log);
    fs::write(segment, older).unwrap();
    assert!(claim(member.root.path(), IDENTITY).is_err());

    let mut log = recover(wal.clone(), &snap, options(SEGMENT_BYTES)).unwrap().wal;
    append(&mut log, &[entry(1, 2, b"other")]);
    sync(&mut log);
    assert!(claim(member.root.path(), IDENTITY).is_err());
}

#[test]
fn expiry_keeps_all_that_later_states_need() {
    let mut member = Member::new();
    for base in [None, None, Some(2), Some(3), Some(4)] {
        member.write_segment(base);
    }
    assert_eq!(member.expire(0), (1, vec![1, 2, 3, 4, 5]));
    assert_eq!(member.expire(3), (4, vec![2, 3, 4, 5]));
    assert_eq!(member.expire(100), (5, vec![2, 3, 4, 5]));

    // A merge replaces a layer.
    member.publish_snapshot(4, None);
    member.archive();
    assert_eq!(member.expire(100), (5, vec![4, 5]));
}

/// A file that waits may be given up, and the member then reports a gap.
#[test]
fn merged_snapshots_do_not_wait_and_only_the_newest_is_archived() {
    let mut member = Member::new();
    for base in [None, Some(1), Some(2)] {
        member.write_segment(base);
    }

    for index in [2, 3] {
        member.publish_snapshot(index, None);
        assert_eq!(member.queue.scan().unwrap().files, 0);
    }
    member.archive();
    assert_eq!([2, 3].map(|index| member.archived_base(index)), [Some(marker(1)), None]);
}

#[test]
fn a_merged_snapshot_is_archived_although_its_layer_was_given_up() {
    let mut member = Member::new();
    member.write_segment(None);
    member.publish_snapshot(2, Some(1));
    member.queue.scan().unwrap();

    member.publish_snapshot(2, None);
    fs::remove_file(member.data.snap().path().join(HELD_NAME).join(snapshot_name(marker(2)))).unwrap();
    member.archive();
    assert_eq!(member.archived_base(2), None);
}

#[test]
fn a_damaged_merged_snapshot_replaces_no_layer() {
    let mut member = Member::new();
    for base in [None, Some(1)] {
        member.write_segment(base);
    }

    member.publish_snapshot(2, None);
    member.data.snap().open(&snapshot_name(marker(2)), Access::ReadWrite).unwrap().write_at(b"bad", 0).unwrap();
    member.archive();
    assert_eq!(member.archived_base(2), Some(marker(1)));
}

#[test]
fn a_damaged_snapshot_lets_nothing_expire() {
    let mut member = Member::new();
    (0..3).for_each(|_| member.write_segment(None));
    member.snap.open(&snapshot_name(marker(3)), Access::ReadWrite).unwrap().write_at(b"bad", 0).unwrap();
    assert_eq!(member.expire(100), (3, vec![2, 3]));
}

/// Runs `work` while each read of a file fails.
fn while_unreadable<T>(directory: &FsMedium, name: &str, work: impl FnOnce() -> T) -> T {
    let path = directory.path().join(name);
    let content = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    symlink(name, &path).unwrap();

    let result = work();
    fs::remove_file(&path).unwrap();
    fs::write(path, content).unwrap();
    result
}

#[test]
fn a_failed_read_of_a_layer_does_not_let_its_base_expire() {
    let mut member = Member::new();
    for base in [None, None, Some(2), None, Some(3)] {
        member.write_segment(base);
    }

    let result = while_unreadable(&member.snap, &snapshot_name(marker(5)), || member.writer.expire(UnixNanos::new(4)));
    assert!(result.is_err());
    assert_eq!(member.expire(4), (5, vec![2, 3, 4, 5]));
}

#[test]
fn a_failed_read_does_not_make_the_archive_of_a_peer_an_unrelated_one() {
    let mut member = Member::new();
    (0..2).for_each(|_| member.write_segment(None));
    let (wal, snap) = (member.data.wal().path(), member.data.snap().path());
    let peer = ArchiveWriter::new(wal, snap, member.root.path(), Identity { member: MemberId::new(1), ..IDENTITY });

    assert!(while_unreadable(&member.wal, &names(&member.wal, ".wal")[0], || peer.other_log()).is_err());
    assert_eq!(peer.other_log().unwrap(), Some(OtherLog::Peer(IDENTITY.member)));
}

#[test]
fn damage_in_archived_bytes_does_not_make_the_log_another_one() {
    // The header, the first frame and the last archived frame. In a sealed segment, no frame needs to follow.
    for (offset, is_sealed) in [(50, true), (4096 + 60, false), (4096 + 96 + 60, false), (4096 + 96 + 60, true)] {
        let mut member = Member::new();
        member.write();
        member.write_pieces(1);
        if is_sealed {
            member.seal()
        } else {
            _ = member.write()
        }

        let wal = member.data.wal();
        let name = wal.list().unwrap().into_iter().find(|name| name.ends_with(".wal")).unwrap();
        wal.open(&name, Access::ReadWrite).unwrap().write_at(b"#", offset).unwrap();
        assert_eq!(member.writer.claim("second").ok().as_deref(), Some("first"), "offset {offset}");
    }
}
