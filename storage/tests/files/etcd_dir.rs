//! etcd's data directory in a trial, and the exchange. `tests/replace` checks the same files with etcd itself.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use ringd_storage::dir::datadir::DataDir;
use ringd_storage::etcd::bolt::Shape;
use ringd_storage::etcd::bolt_writer::BoltWriter;
use ringd_storage::etcd::dir::{DirError, EtcdDir, holds_etcd};
use ringd_storage::etcd::exchange;
use ringd_storage::etcd::inspect::{EtcdFiles, LogEntries};
use ringd_storage::etcd::snap::EtcdSnapshot;
use ringd_storage::etcd::trial_files::{NewSnapshot, TrialFiles};
use ringd_storage::ids::{ClusterId, MemberId, RaftIndex, Term};
use ringd_storage::io::damage::DamageList;
use ringd_storage::io::medium::Medium as _;
use ringd_storage::log::format::{HardState, Identity, SnapshotMarker};
use ringd_storage::log::record::{Entry, EntryKind};
use ringd_storage::log::wal::{Wal, WalOptions};

const OWNER: Identity = Identity { cluster: ClusterId::new(7), member: MemberId::new(9) };
const FIRST_FILE: &str = "member/wal/0000000000000000-0000000000000000.wal";

fn begin(data: &Path, wal: Option<&Path>) -> (DataDir, TrialFiles) {
    EtcdDir::create(data, wal, OWNER).unwrap().begin_trial().unwrap()
}

fn entry(index: u64, term: u64, data: Vec<u8>) -> Entry {
    Entry { term: Term::new(term), index: RaftIndex::new(index), kind: EntryKind::Normal, data, context: Vec::new() }
}

fn state(term: u64, commit: u64) -> Option<HardState> {
    Some(HardState { term: Term::new(term), vote: OWNER.member, commit: RaftIndex::new(commit) })
}

fn append(files: &mut TrialFiles, indexes: impl IntoIterator<Item = u64>, term: u64, commit: u64) {
    let entries: Vec<_> = indexes.into_iter().map(|index| entry(index, term, vec![b'x'; 600])).collect();
    files.append(&entries, state(term, commit)).unwrap();
}

fn database(applied: u64) -> Vec<u8> {
    let (mut shape, mut bytes) = (Shape::default(), Vec::new());
    for _ in 0..2 {
        bytes.clear();
        let mut writer = BoltWriter::begin(shape, &mut bytes);
        writer.put(b"consistent_index", &applied.to_be_bytes(), &mut bytes);
        writer.end_bucket(b"meta", &mut bytes);
        shape = writer.finish(&mut bytes);
    }
    bytes
}

fn snapshot(index: u64, term: u64) -> EtcdSnapshot {
    let marker = SnapshotMarker { index: RaftIndex::new(index), term: Term::new(term) };
    EtcdSnapshot { marker, voters: vec![OWNER.member], learners: vec![MemberId::new(u64::MAX)], store: b"{}".into() }
}

fn new_snapshot(files: &TrialFiles, index: u64, term: u64) -> NewSnapshot {
    let new = files.new_database().unwrap();
    new.file().write_all(&database(index)).unwrap();
    new.finish(snapshot(index, term)).unwrap()
}

fn checkpoint(files: &mut TrialFiles, index: u64, term: u64) -> bool {
    let mut new = new_snapshot(files, index, term);
    let is_installed = files.install_checkpoint(&mut new).unwrap();
    files.remove_obsolete(&mut Vec::new()).unwrap();
    is_installed
}

/// The entries after the snapshot.
fn entries(dir: &EtcdDir) -> Vec<Entry> {
    let mut entries = dir.entries(dir.snapshot.as_ref().map_or(RaftIndex::ZERO, |snapshot| snapshot.marker.index));
    std::iter::from_fn(|| entries.next().unwrap().map(Entry::from)).collect()
}

fn indexes_and_terms(dir: &EtcdDir) -> Vec<(u64, u64)> {
    entries(dir).iter().map(|entry| (entry.index.get(), entry.term.get())).collect()
}

/// The regular files in a directory, except for the lock.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let files = paths.filter(|path| path.is_file() && !path.ends_with("LOCK"));
    files.map(|path| (path.file_name().unwrap().into(), fs::read(path).unwrap())).collect()
}

/// The first file of the log without the zeros at its end.
fn written(data: &Path) -> Vec<u8> {
    let mut bytes = fs::read(data.join(FIRST_FILE)).unwrap();
    bytes.truncate((bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1).next_multiple_of(8));
    bytes
}

/// Replaces the first file of the log, and returns the number of entries or the position of the damage.
fn count_with(data: &Path, bytes: &[u8]) -> Result<usize, u64> {
    fs::remove_file(data.join(FIRST_FILE)).unwrap();
    fs::write(data.join(FIRST_FILE), bytes).unwrap();
    match EtcdDir::inspect(data, None) {
        Err(DirError::Damaged { at, .. }) => Err(at),
        dir => Ok(entries(&dir.unwrap()).len()),
    }
}

#[test]
fn a_repeated_index_replaces_the_end_of_the_log() {
    let data = tempfile::tempdir().unwrap();
    let (_own, mut files) = begin(data.path(), None);
    append(&mut files, 1..=5, 1, 1);
    append(&mut files, 3..=4, 2, 2);
    // With --force-new-cluster, etcd replaces entries by others of the same term.
    let forced = entry(4, 2, b"forced".into());
    files.append(&[forced.clone(), entry(5, 3, Vec::new())], None).unwrap();

    let dir = EtcdDir::inspect(data.path(), None).unwrap();
    assert_eq!(indexes_and_terms(&dir), [(1, 1), (2, 1), (3, 2), (4, 2), (5, 3)]);
    assert_eq!((dir.identity, &entries(&dir)[3]), (OWNER, &forced));
    assert_eq!(dir.hard_state, HardState { vote: MemberId::default(), ..state(3, 2).unwrap() });
    assert!(matches!(EtcdDir::open(data.path(), None), Err(DirError::InUse { .. })));
}

#[test]
fn only_an_incomplete_record_is_the_end_of_the_log() {
    let data = tempfile::tempdir().unwrap();
    let (_own, mut files) = begin(data.path(), None);
    let [second, last, end] = [1, 2, 3].map(|index| {
        files.append(&[entry(index, 1, vec![b'x'; 100])], None).unwrap();
        written(data.path()).len()
    });
    let count = |bytes: &[u8]| count_with(data.path(), bytes);

    // etcd 3 fills the file with zeros in advance. In etcd 2, the file ends after the last write.
    let whole = [written(data.path()), vec![0; 4096]].concat();
    assert_eq!((count(&whole), count(&whole[..end])), (Ok(3), Ok(3)));
    for length in last..end {
        let mut filled = whole.clone();
        filled[length..end].fill(0);
        assert_eq!(count(&filled), Ok(if filled == whole { 3 } else { 2 }), "{length}");
        assert_eq!(count(&whole[..length]), Ok(2), "{length}");
    }

    for wrong in [0_u64, 1, 1000, 1 << 40] {
        let mut damaged = whole.clone();
        damaged[second..second + 8].copy_from_slice(&wrong.to_le_bytes());
        assert_eq!(count(&damaged), Err(second as u64), "{wrong}");
    }
    let mut flipped = whole;
    flipped[last + 50] ^= 1;
    assert_eq!(count(&flipped), Err(last as u64));
}

#[test]
fn a_missing_sector_is_damage_if_a_later_write_proves_a_sync() {
    let data = tempfile::tempdir().unwrap();
    let (own, mut files) = begin(data.path(), None);
    append(&mut files, 1..=5, 1, 0);
    let mut unsynced = written(data.path());
    append(&mut files, [6], 1, 5);
    let mut synced = written(data.path());
    drop((own, files));

    synced[1024..1536].fill(0);
    assert!(count_with(data.path(), &synced).is_err());
    unsynced[1024..1536].fill(0);
    assert_eq!(count_with(data.path(), &unsynced), Ok(1));

    let mut dir = EtcdDir::open(data.path(), None).unwrap();
    assert!(dir.torn_end.is_some());
    append(&mut dir.begin_trial().unwrap().1, [2], 2, 2);
    let dir = EtcdDir::inspect(data.path(), None).unwrap();
    assert_eq!((indexes_and_terms(&dir), dir.torn_end), (vec![(1, 1), (2, 2)], None));
}

#[test]
fn a_long_log_continues_in_a_new_file() {
    let data = tempfile::tempdir().unwrap();
    let (_own, mut files) = begin(data.path(), None);
    files.append(&[entry(1, 1, Vec::new()), entry(2, 1, vec![b'x'; 64_000_000])], state(1, 1)).unwrap();
    append(&mut files, 2..=3, 2, 1);

    assert!(data.path().join("member/wal/0000000000000001-0000000000000003.wal").exists());
    assert_eq!(indexes_and_terms(&EtcdDir::inspect(data.path(), None).unwrap()), [(1, 1), (2, 2), (3, 2)]);
}

#[test]
fn checkpoints_bound_the_directory() {
    let data = tempfile::tempdir().unwrap();
    let (_own, mut files) = begin(data.path(), None);
    for last in [10, 20, 30, 40] {
        append(&mut files, last - 9..=last, 1, last - 5);
        assert!(checkpoint(&mut files, last - 1, 1));
        assert!(!checkpoint(&mut files, last - 2, 1));
        // This hard state was on its way during the checkpoint.
        append(&mut files, [], 1, last - 3);

        let dir = EtcdDir::inspect(data.path(), None).unwrap();
        assert_eq!((indexes_and_terms(&dir), dir.snapshot), (vec![(last, 1)], Some(snapshot(last - 1, 1))));
        assert!(dir.is_in_use && dir.database.unwrap().ends_with("db"));
        assert_eq!(["member/wal", "member/snap"].map(|name| contents(&data.path().join(name)).len()), [2, 2]);
    }
}

#[test]
fn a_snapshot_from_the_leader_replaces_the_log_in_one_step() {
    // The old log ends before the snapshot, or has other entries.
    for last in [3, 9] {
        let data = tempfile::tempdir().unwrap();
        let read = || EtcdDir::inspect(data.path(), None).unwrap();
        let (_own, mut files) = begin(data.path(), None);
        append(&mut files, 1..=last, 1, 2);
        checkpoint(&mut files, 2, 1);

        let mut new = new_snapshot(&files, 6, 2);
        assert_eq!((read().applied.index.get(), read().last_index.get()), (2, last));

        files.install_received(&mut new, state(2, 7)).unwrap();
        assert!(read().database.unwrap().ends_with("0000000000000006.snap.db"));
        assert_eq!((read().applied, entries(&read())), (snapshot(6, 2).marker, Vec::new()));

        append(&mut files, [7], 2, 7);
        assert_eq!(indexes_and_terms(&read()), [(7, 2)]);

        files.remove_obsolete(&mut Vec::new()).unwrap();
        assert!(read().database.unwrap().ends_with("db"));
        assert_eq!(indexes_and_terms(&read()), [(7, 2)]);
        assert_eq!(contents(&data.path().join("member/wal")).len(), 1);
    }
}

#[test]
fn the_database_must_fit_the_log() {
    let data = tempfile::tempdir().unwrap();
    let (own, mut files) = begin(data.path(), None);
    append(&mut files, 1..=5, 1, 2);
    checkpoint(&mut files, 2, 1);
    drop((own, files));

    let open_with = |applied| {
        fs::write(data.path().join("member/snap/db"), database(applied)).unwrap();
        EtcdDir::open(data.path(), None)
    };
    assert!(open_with(1).unwrap_err().to_string().contains("there is no 0000000000000002.snap.db"));
    assert!(matches!(open_with(6), Err(DirError::DatabaseAhead { .. })));
    assert_eq!(open_with(4).unwrap().hard_state.commit.get(), 4);

    // The log still has all entries, so it replaces a damaged snapshot.
    fs::write(data.path().join("member/snap/0000000000000001-0000000000000002.snap"), "damaged").unwrap();
    assert_eq!(entries(&open_with(4).unwrap()).len(), 5);

    fs::remove_file(data.path().join(FIRST_FILE)).unwrap();
    assert!(open_with(4).is_err());
    assert!(matches!(EtcdDir::open(data.path(), Some(&data.path().join("other"))), Err(DirError::NoLog { .. })));
}

#[test]
fn an_exchange_is_completed_after_each_of_its_steps() {
    // 0.3.0 and 0.4.0 had both directories beside `member`.
    for (is_separate, is_beside) in [(false, false), (true, false), (false, true), (true, true)] {
        let scratch = tempfile::tempdir().unwrap();
        let data = scratch.path().join("data");
        let wal = if is_separate { scratch.path().join("wal") } else { data.join("member/wal") };
        let (wal_dir, snap) = (is_separate.then_some(wal.as_path()), data.join("member/snap"));

        let (own, mut files) = begin(&data, wal_dir);
        append(&mut files, 1..=3, 1, 2);
        checkpoint(&mut files, 2, 1);
        let options = WalOptions { segment_bytes: 16 << 10, spares: 0, epoch_seed: 1 };
        drop(Wal::create(own.wal().clone(), OWNER, options).unwrap());
        // Both programs use this name.
        own.snap().create("0000000000000001-0000000000000002.snap").unwrap();
        assert!(holds_etcd(&data, wal_dir));

        assert_eq!(fs::read_dir(&data).unwrap().count(), 1, "everything is inside `member`");
        let root = if is_beside { data.clone() } else { data.join("member") };
        fs::rename(data.join("member/member.ringd"), root.join("member.ringd")).unwrap();

        let [staged, kept] = ["member.ringd", "member.etcd"]
            .map(|name| [wal_dir.unwrap_or(&root).join(name).join("wal"), root.join(name).join("snap")]);
        let moves = |from: &Path, to: &Path| -> Vec<_> {
            contents(from).keys().map(|name| (from.join(name), to.join(name))).collect()
        };
        let renames = [
            moves(&wal, &kept[0]),
            moves(&snap, &kept[1]),
            vec![(wal.join("0-2.wal"), wal.join("0-1.wal"))],
            moves(&staged[0], &wal),
            moves(&staged[1], &snap),
            vec![(data.join("member/owner.next"), data.join("member/owner"))],
            vec![(wal.join("0-1.wal"), wal.join("0-0.wal"))],
        ]
        .concat();
        let of_etcd = [contents(&wal), contents(&snap)];

        files.exchange().unwrap();
        let all = || [&kept[0], &kept[1], &wal, &snap, &data.join("member")].map(|path| contents(path));
        let complete = all();
        assert_eq!(complete[..2], of_etcd);
        assert!(DataDir::open(&data, wal_dir).is_err(), "the directory is still locked");
        drop((own, files));

        for done in 0..renames.len() {
            staged.iter().for_each(|path| fs::create_dir_all(path).unwrap());
            renames[done..].iter().rev().for_each(|(from, to)| fs::rename(to, from).unwrap());
            if wal.join("0-2.wal").exists() && !snap.join("db").exists() {
                fs::write(snap.join("db"), "etcd was started").unwrap();
            }
            assert!(matches!(EtcdDir::open(&data, wal_dir), Err(DirError::Exchanged { .. })));

            assert!(exchange::resume(&data, wal_dir).unwrap());
            assert!(all() == complete && !staged.iter().any(|path| path.exists()), "after {done} renames");
        }
        assert!(!exchange::resume(&data, wal_dir).unwrap() && !holds_etcd(&data, wal_dir));
        assert!(DataDir::open(&data, wal_dir).unwrap().has_owner());
    }
}

#[test]
fn an_exchange_loses_no_files_of_other_threads_or_of_an_earlier_exchange() {
    let data = tempfile::tempdir().unwrap();
    let (own, mut files) = begin(data.path(), None);
    fs::create_dir_all(data.path().join("member/member.etcd/snap")).unwrap();
    fs::write(data.path().join("member/member.etcd/snap/db"), "earlier").unwrap();

    let snap = own.snap().resting(|| ()).unwrap();
    snap.create("0").unwrap();
    let exchange = std::thread::spawn(move || files.exchange().unwrap());
    let mut name = 0_u64;
    while !exchange.is_finished() {
        snap.rename(&name.to_string(), &(name + 1).to_string()).unwrap();
        name += 1;
        std::thread::yield_now();
    }

    assert_eq!(exchange.join().unwrap(), [data.path().join("member/member.etcd")]);
    assert_eq!((snap.path(), snap.list().unwrap()), (&*data.path().join("member/snap"), vec![name.to_string()]));
    assert_eq!(fs::read(data.path().join("member/member.etcd.1/snap/db")).unwrap(), b"earlier");
    let kept = exchange::kept_directories(own.wal().path(), snap.path());
    assert_eq!(kept, ["member.etcd", "member.etcd.1"].map(|name| data.path().join("member").join(name)));
}

#[test]
fn a_trial_replaces_the_files_that_an_earlier_release_had_beside_member() {
    let data = tempfile::tempdir().unwrap();
    drop(begin(data.path(), None));
    fs::rename(data.path().join("member/member.ringd"), data.path().join("member.ringd")).unwrap();

    EtcdDir::open(data.path(), None).unwrap().begin_trial().unwrap();
    assert_eq!(fs::read_dir(data.path()).unwrap().count(), 1);
}

/// The committed entries that a tool finds, and whether it reports damage.
fn inspected(path: &Path) -> (Vec<Entry>, bool) {
    let damage = DamageList::default();
    let mut entries = LogEntries::new(&EtcdFiles::find(path, None).unwrap().expect("etcd's files"), &damage);
    let found = Vec::from_iter(std::iter::from_fn(|| Some(entries.take(RaftIndex::ZERO).unwrap()?.entry)));
    (found, !damage.is_empty())
}

#[test]
fn a_flipped_bit_hides_few_entries_and_revives_no_replaced_one() {
    let data = tempfile::tempdir().unwrap();
    let (_directory, mut files) = begin(data.path(), None);
    for (index, term, commit) in
        [(1, 1, 0), (2, 1, 1), (3, 1, 1), (2, 2, 1), (3, 2, 2), (4, 2, 3), (5, 2, 4), (6, 2, 5), (7, 2, 5)]
    {
        files.append(&[entry(index, term, vec![b'x'; 9])], state(term, commit)).unwrap();
    }
    let (all, original, path) = (inspected(data.path()).0, written(data.path()), data.path().join("copy.wal"));
    assert_eq!(Vec::from_iter(all.iter().map(|entry| entry.term.get())), [1, 2, 2, 2, 2]);

    for bit in 0..8 * original.len() {
        let mut bytes = original.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, bytes).unwrap();

        let (found, is_damaged) = inspected(&path);
        assert!(found.iter().all(|entry| all.contains(entry)), "bit {bit}: {found:?}");
        assert!(found.len() + if is_damaged { 2 } else { 0 } >= all.len(), "bit {bit}: {found:?}");
    }
}

#[test]
fn a_tool_omits_the_entries_that_a_snapshot_has_replaced() {
    let data = tempfile::tempdir().unwrap();
    let (_directory, mut files) = begin(data.path(), None);
    append(&mut files, 1..=5, 1, 2);
    files.install_received(&mut new_snapshot(&files, 9, 2), state(2, 9)).unwrap();
    append(&mut files, [10], 2, 10);
    assert_eq!(Vec::from_iter(inspected(data.path()).0.iter().map(|entry| entry.index.get())), [1, 2, 10]);
}
