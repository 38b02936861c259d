//! Snapshots that consist of layers: their state is correct after any changes, also after a crash, and damage in any layer is
//! reported.

use std::collections::BTreeMap;

use crate::common::{IDENTITY, SEGMENT_BYTES, options};
use crate::values::{push_level, push_version};
use proptest::prelude::*;
use ringd_storage::ids::{EtcdIndex, RaftIndex, Term, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::io::medium::{Access, Medium, StoredFile};
use ringd_storage::io::memory::{MemoryMedium, Surviving};
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::log::recover::{contents, recover};
use ringd_storage::log::salvage::salvage;
use ringd_storage::log::wal::Wal;
use ringd_storage::snapshot::{
    self, BLOCK_BYTES, Kept, LONG_VALUE_BYTES, PUBLISH_STEPS, Publish, Removal, SnapshotError, SnapshotFault,
    SnapshotMeta, SnapshotReader, SnapshotStream, SnapshotWriter, SortedRuns, push_item, push_removal, retain,
};

type State = BTreeMap<Vec<u8>, Vec<u8>>;

pub const fn marker(index: u64) -> SnapshotMarker {
    SnapshotMarker { index: RaftIndex::new(index), term: Term::new(1) }
}

pub fn name(index: u64) -> String {
    snapshot::snapshot_name(marker(index))
}

pub fn meta(index: u64, base: Option<u64>) -> SnapshotMeta {
    SnapshotMeta {
        identity: IDENTITY,
        marker: marker(index),
        etcd_index: EtcdIndex::new(index),
        voters: vec![IDENTITY.member],
        learners: Vec::new(),
        items: 0,
        base: base.map(marker),
        created: UnixNanos::new(5),
    }
}

/// A change of the state between two snapshots.
#[derive(Clone, Debug)]
enum Step {
    Put(Vec<u8>, u16),
    Remove(Vec<u8>),
    RemoveAll(Vec<u8>),
}

/// Applies changes, and encodes them as a store does: each removal, and the final value of each key that was put.
fn change(state: &mut State, steps: &[Step]) -> Vec<u8> {
    let (mut chunk, mut changed) = (Vec::new(), std::collections::BTreeSet::new());
    for step in steps {
        match step {
            Step::Put(key, length) => {
                state.insert(key.clone(), vec![*length as u8; usize::from(*length)]);
                changed.insert(key.clone());
            }
            Step::Remove(key) => {
                state.remove(key);
                push_removal(&mut chunk, &[key], Removal::Key);
            }
            Step::RemoveAll(prefix) => {
                state.retain(|key, _| !key.starts_with(prefix));
                push_removal(&mut chunk, &[prefix], Removal::Prefix);
            }
        }
    }
    for key in changed {
        if let Some(value) = state.get(&key) {
            push_item(&mut chunk, &[&key], |out| out.extend_from_slice(value));
        }
    }
    chunk
}

fn write(disk: &MemoryMedium, index: u64, base: Option<u64>, chunk: Vec<u8>) {
    let mut writer = SnapshotWriter::new(meta(index, base));
    writer.push_chunk(chunk);
    writer.publish(disk.clone(), &mut || {}).unwrap();
}

fn read(disk: &MemoryMedium, index: u64) -> Result<State, SnapshotError> {
    let (mut state, mut last) = (State::new(), None);
    SnapshotReader::open(disk, &name(index))?.for_each(|key, value| {
        assert!(last.as_deref() < Some(key), "keys ascend");
        last = Some(key.to_vec());
        state.insert(key.to_vec(), value.to_vec());
        Ok::<_, SnapshotError>(())
    })?;
    Ok(state)
}

/// Keys of a few letters, so that many are equal or prefixes of each other. None ends with a slash.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let letters = proptest::collection::vec(prop_oneof![Just(b'/'), Just(b'-'), Just(b'a'), Just(b'b')], 0..5);
    letters.prop_map(|mut key| {
        key.truncate(key.iter().rposition(|letter| *letter != b'/').map_or(0, |at| at + 1));
        key
    })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => (key(), prop_oneof![9 => 0u16..50, 1 => 20_000u16..60_000]).prop_map(|(key, length)| Step::Put(key, length)),
        2 => key().prop_map(Step::Remove),
        1 => key().prop_map(|key| Step::RemoveAll([&key[..], b"/"].concat())),
    ]
}

#[test]
fn an_index_of_many_long_keys_is_written_and_read_in_parts() {
    let (disk, mut state) = (MemoryMedium::new(), State::new());
    let steps: Vec<Step> = (0..20).map(|number| Step::Put(vec![number; 40_000], 3)).collect();
    write(&disk, 1, None, change(&mut state, &steps));
    assert!(read(&disk, 1).unwrap() == state);
    let file = disk.open(&name(1), Access::ReadWrite).unwrap();
    file.write_at(b"x", file.len_bytes().unwrap() - 300_000).unwrap();
    assert!(matches!(read(&disk, 1).unwrap_err().fault, SnapshotFault::Crc("footer")));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(300) })]

    #[test]
    fn sorting_on_the_disk_results_in_the_same_file(
        steps in proptest::collection::vec(step(), 0..60),
        run_items in 1usize..20,
        is_layer: bool,
    ) {
        let mut chunks = Vec::new();
        let mut put = std::collections::BTreeSet::new();
        // Each chunk has one item, so that a put and a removal of the same key can be in different runs.
        for step in steps {
            if !matches!(&step, Step::Put(key, _) if !put.insert(key.clone())) {
                chunks.push(change(&mut State::new(), &[step]));
            }
        }
        let (base, disks) = (is_layer.then_some(9), [MemoryMedium::new(), MemoryMedium::new()]);
        disks.iter().for_each(|disk| write(disk, 9, None, Vec::new()));
        write(&disks[0], 10, base, chunks.concat());
        let mut runs = SortedRuns::create(&disks[1]).unwrap();
        chunks.chunks(run_items).for_each(|run| runs.add(run.to_vec()).unwrap());
        Publish::from_runs(disks[1].clone(), meta(10, base), runs).run(&mut || {}, &mut |_| {}).unwrap();
        let [expected, found] = disks.map(|disk| {
            let file = disk.open(&name(10), Access::Read).unwrap();
            let mut bytes = vec![0; file.len_bytes().unwrap() as usize];
            file.read_at(&mut bytes, 0).unwrap();
            bytes
        });
        prop_assert!(found == expected);
    }

    #[test]
    fn every_snapshot_has_the_state_of_its_time(
        layers in proptest::collection::vec(proptest::collection::vec(step(), 0..30), 1..7),
        kept in 1usize..4,
    ) {
        let (disk, mut state, mut moments) = (MemoryMedium::new(), State::new(), Vec::new());
        for (at, steps) in layers.iter().enumerate() {
            let chunk = change(&mut state, steps);
            write(&disk, 10 + at as u64, (at > 0).then(|| 9 + at as u64), chunk);
            moments.push(state.clone());
        }
        let newest = 9 + layers.len() as u64;
        for (at, moment) in moments.iter().enumerate() {
            prop_assert_eq!(&read(&disk, 10 + at as u64).unwrap(), moment);
        }
        let left = retain(&disk, kept, marker(newest), RaftIndex::ZERO).unwrap().unwrap();
        let oldest = left.oldest.index.get();
        prop_assert_eq!(oldest, (newest + 1).saturating_sub(kept as u64).max(10));
        prop_assert_eq!(left.layers as u64, oldest - 9, "all files below it are needed");
        // Members send each other the same file that a merge creates.
        let mut stream = SnapshotStream::new(&SnapshotReader::open(&disk, &name(oldest)).unwrap()).unwrap();
        let mut sent = Vec::new();
        while stream.read_piece(&mut sent).unwrap().is_more() {}
        prop_assert_eq!(sent.len() as u64, stream.bytes());
        let layers = SnapshotReader::open(&disk, &name(oldest)).unwrap();
        let (merged, _) = Publish::merging(disk.clone(), &layers).run(&mut || {}, &mut |_| {}).unwrap();
        prop_assert_eq!(disk.contents(&merged).unwrap(), sent);
        let left = retain(&disk, kept, marker(newest), RaftIndex::ZERO).unwrap().unwrap();
        prop_assert_eq!((left.layers, left.oldest.index.get()), (1, oldest));
        let disk = disk.crash(&mut |_| 0);
        prop_assert_eq!(snapshot::list(&disk).unwrap().len() as u64, newest + 1 - oldest);
        for index in oldest..=newest {
            prop_assert_eq!(&read(&disk, index).unwrap(), &moments[index as usize - 10]);
        }
    }

    #[test]
    fn a_flipped_bit_is_reported_with_the_name_of_the_layer(
        layer in 0u64..3, at in any::<prop::sample::Index>(), bit in 0u8..8,
    ) {
        let disk = three_layers().0;
        let bytes = disk.contents(&name(10 + layer)).unwrap().len();
        prop_assert!(disk.flip_bit(&name(10 + layer), at.index(bytes) as u64, bit));
        let error = snapshot::verify(&disk, &name(12)).unwrap_err();
        prop_assert!(error.to_string().contains(&name(10 + layer)), "{}", error);
        let oldest = snapshot::verify(&disk, &name(10));
        prop_assert_eq!(oldest.is_err(), layer == 0, "a snapshot only needs older layers");
    }
}

/// Snapshots at 10, 11 and 12, and the state of the newest one.
fn three_layers() -> (MemoryMedium, State) {
    let (disk, mut state) = (MemoryMedium::new(), State::new());
    let put = |from: u32, to: u32| (from..to).map(|n| Step::Put(format!("/key/{n:05}").into_bytes(), n as u16 % 99));
    let steps: [Vec<Step>; 3] = [
        put(0, 3000).collect(),
        put(1000, 1500).chain([Step::RemoveAll(b"/key/00".to_vec()), Step::Remove(b"/key/01400".to_vec())]).collect(),
        put(500, 600).chain([Step::RemoveAll(b"/key/012".to_vec())]).collect(),
    ];
    for (at, steps) in steps.iter().enumerate() {
        let chunk = change(&mut state, steps);
        write(&disk, 10 + at as u64, (at > 0).then(|| 9 + at as u64), chunk);
    }
    (disk, state)
}

#[test]
fn a_crash_at_any_step_of_a_merge_loses_nothing() {
    let (_, state) = three_layers();
    for steps in 0..=PUBLISH_STEPS.len() {
        for seed in 0..40u32 {
            let disk = three_layers().0;
            let mut merge = Publish::merging(disk.clone(), &SnapshotReader::open(&disk, &name(12)).unwrap());
            (0..steps).for_each(|_| assert!(merge.step(&mut || {}).unwrap().is_some()));
            // Old snapshots may be removed during a merge.
            let kept = retain(&disk, 1, marker(12), RaftIndex::ZERO).unwrap().unwrap();
            assert_eq!(kept.layers, if steps >= 4 { 1 } else { 3 });
            let mut random = seed;
            let after = disk.crash(&mut |what| {
                random = random.wrapping_mul(1_103_515_245).wrapping_add(12345);
                match what {
                    Surviving::Name(_) => random >> 16 & 1,
                    Surviving::Sector { writes, .. } => (random >> 16) % (writes + 1),
                }
            });
            snapshot::remove_leftovers(&after).unwrap();
            assert_eq!(read(&after, 12).unwrap(), state, "{steps} steps, seed {seed}");
        }
    }
}

/// A large snapshot at 10 with fifty layers, and the size of that base.
fn many_layers() -> (MemoryMedium, u64) {
    let (disk, mut state) = (MemoryMedium::new(), State::new());
    let keys: Vec<Step> = (0..10_000).map(|n| Step::Put(format!("/key/{n:05}").into_bytes(), 50)).collect();
    write(&disk, 10, None, change(&mut state, &keys));
    for index in 11..=60 {
        write(&disk, index, Some(index - 1), change(&mut state, &keys[..1]));
    }

    let bytes = disk.contents(&name(10)).unwrap().len() as u64;
    (disk, bytes)
}

/// A start with a damaged log salvages the directory for its advice, before it can rejoin.
#[test]
fn a_salvage_does_not_read_the_base_for_each_layer() {
    let (disk, bytes) = many_layers();
    assert_eq!(salvage(&MemoryMedium::new(), &disk).unwrap().last().get(), 60);

    let reads = disk.bytes_read(&name(10)).unwrap() / bytes;
    assert!(reads < 10, "the base was read {reads} times");
}

#[test]
fn a_damaged_base_is_not_read_again_for_each_layer() {
    let (disk, bytes) = many_layers();
    assert!(disk.flip_bit(&name(10), bytes * 9 / 10, 0));
    let log = Wal::create(MemoryMedium::new(), IDENTITY, options(SEGMENT_BYTES)).unwrap().medium().crash(&mut |_| 1);

    assert!(salvage(&log, &disk).unwrap().contents.snapshot.is_none());
    assert_eq!(recover(log, &disk, options(SEGMENT_BYTES)).unwrap().stats.snapshots_passed_over, 51);
    let reads = disk.bytes_read(&name(10)).unwrap() / bytes;
    assert!(reads < 10, "the base was read {reads} times");
}

#[test]
fn the_footer_of_a_base_is_not_read_for_each_damaged_layer() {
    // With long keys, the footer is about as large as the blocks.
    let (long_key, mut state) = (|number| vec![number; BLOCK_BYTES], State::new());
    let keys: Vec<Step> = (b'a'..=b'z').map(|number| Step::Put(long_key(number), 1)).collect();
    let base = change(&mut state, &keys);

    let (mut in_block, mut outside) = (Vec::new(), Vec::new());
    push_version(&mut in_block, b"key", 1, Some(b"short"));
    push_version(&mut outside, b"key", 1, Some(&[7; LONG_VALUE_BYTES]));
    for mut layer in [in_block, outside] {
        push_level(&mut layer);
        let disk = MemoryMedium::new();
        write(&disk, 10, None, base.clone());
        for index in 11..=60 {
            write(&disk, index, Some(index - 1), layer.clone());
            assert!(disk.flip_bit(&name(index), 20, 0));
        }

        let log =
            Wal::create(MemoryMedium::new(), IDENTITY, options(SEGMENT_BYTES)).unwrap().medium().crash(&mut |_| 1);
        assert!(salvage(&log, &disk).unwrap().last().get() >= 10);
        assert!(contents(&log, &disk).is_err(), "the log ends before the base");
        assert!(recover(log, &disk, options(SEGMENT_BYTES)).is_err());

        let reads = disk.bytes_read(&name(10)).unwrap() / disk.contents(&name(10)).unwrap().len() as u64;
        assert!(reads < 25, "all searches together have read the base {reads} times");
    }
}

#[test]
fn a_layer_is_not_published_without_its_base() {
    let disk = three_layers().0;
    let mut writer = SnapshotWriter::new(meta(14, Some(13)));
    writer.push_chunk(Vec::new());
    assert!(matches!(writer.publish(disk.clone(), &mut || {}).unwrap_err().fault, SnapshotFault::Io(_)));
    assert_eq!(disk.list().unwrap().len(), 3);
}

#[test]
fn a_file_of_another_snapshot_is_rejected_as_a_base() {
    let disk = three_layers().0;
    disk.put_file(&name(11), disk.contents(&name(12)).unwrap());
    let error = SnapshotReader::open(&disk, &name(12)).unwrap_err();
    assert!(matches!(error.fault, SnapshotFault::Layout("marker of the base snapshot")), "{error}");
    assert!(error.to_string().contains(&name(11)), "{error}");
}

#[test]
fn a_possible_base_of_an_unreadable_layer_is_kept() {
    let disk = three_layers().0;
    write(&disk, 13, None, Vec::new());
    let all = disk.list().unwrap();
    let end = disk.contents(&name(12)).unwrap().len() as u64 - 1;
    assert!(disk.flip_bit(&name(12), end, 0));
    assert_eq!(retain(&disk, 2, marker(13), RaftIndex::ZERO).unwrap().unwrap().oldest, marker(12));
    assert_eq!(disk.list().unwrap(), all);
    let Kept { oldest, layers, .. } = retain(&disk, 1, marker(13), RaftIndex::ZERO).unwrap().unwrap();
    assert_eq!((oldest, layers, disk.list().unwrap()), (marker(13), 1, vec![name(13)]));
}

#[test]
fn the_space_of_an_unused_removed_file_is_freed_in_parts() {
    let directory = tempfile::tempdir().unwrap();
    let medium = FsMedium::open(directory.path()).unwrap();
    medium.create("layer").unwrap().write_at(&[7; 10 << 20], 0).unwrap();
    let (file, other) = (medium.open("layer", Access::Read).unwrap(), medium.open("layer", Access::Read).unwrap());
    [&file, &other].iter().for_each(|reader| reader.hold());
    let mut parts = 0;
    let mut give_back = || {
        file.release_space(&mut || parts += 1).unwrap();
        file.len_bytes().unwrap()
    };
    assert_eq!(give_back(), 10 << 20, "the file still has a name");
    medium.remove("layer").unwrap();
    assert_eq!(give_back(), 10 << 20, "another reader uses the file");
    drop(other);
    assert_eq!(give_back(), 0);
    assert_eq!(parts, 3);
}
