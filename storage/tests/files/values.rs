//! Long values in snapshot files. From format level 4 on, they are outside of the blocks, so that a start doesn't
//! have to read them.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use crate::layers::{marker, meta, name};
use proptest::prelude::*;
use ringd_storage::ids::{EtcdIndex, RaftIndex, Revision, UnixNanos};
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::io::medium::{Access, Medium};
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::payload::codec;
use ringd_storage::payload::detached::{ValueLocation, ValueRecord, attach, detach, location_of, split};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::key_value::KeyValueRecord;
use ringd_storage::payload::{EventNode, EventRecord, FormatLevel, NodeRecord, v3};
use ringd_storage::snapshot::{
    self, BLOCK_BYTES, BLOCK_HEADER_BYTES, BLOCK_HEADER_FIELDS, LONG_VALUE_BYTES, LayerReader, Publish, Removal,
    SnapshotError, SnapshotFault, SnapshotReader, SnapshotStream, SnapshotWriter, push_item, push_removal, retain,
};

/// Items by their keys.
type State = BTreeMap<Vec<u8>, Vec<u8>>;

/// The number of the newest file in locations.
const FILE: u32 = 7;

/// The key and the value of the item for a version of a v3 key. If `value` is `None`, the version is a deletion.
fn version(key: &[u8], revision: u64, value: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
    let (mut item, mut message) = (vec![ItemClass::KeyVersion as u8], Vec::new());
    let mod_revision = Revision::new(revision);
    v3::version_key(key, mod_revision, 0, &mut item);
    let deletion = KeyValueRecord { key, mod_revision, ..KeyValueRecord::default() };
    let record =
        value.map_or(deletion, |value| KeyValueRecord { create_revision: mod_revision, version: 1, value, ..deletion });
    record.encode_into(&mut message);
    (item, message)
}

fn push(chunk: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    push_item(chunk, &[key], |out| out.extend_from_slice(value));
}

/// Appends the item for a version of a v3 key.
pub fn push_version(chunk: &mut Vec<u8>, key: &[u8], revision: u64, value: Option<&[u8]>) {
    let (key, value) = version(key, revision, value);
    push(chunk, &key, &value);
}

pub fn push_level(chunk: &mut Vec<u8>) {
    let (key, value) = level_item();
    push(chunk, &key, &value);
}

/// The item for format level 4. Only in files with this item, long values are outside of the blocks.
fn level_item() -> (Vec<u8>, Vec<u8>) {
    let mut value = Vec::new();
    codec::encode_into(&FormatLevel::LEVEL_4, &mut value);
    (vec![ItemClass::FormatLevel as u8], value)
}

fn write(disk: &MemoryMedium, index: u64, base: Option<u64>, chunk: Vec<u8>) {
    let mut writer = SnapshotWriter::new(meta(index, base));
    writer.push_chunk(chunk);
    writer.publish(disk.clone(), &mut || {}).unwrap();
}

fn open(disk: &MemoryMedium, index: u64) -> SnapshotReader<<MemoryMedium as Medium>::File> {
    SnapshotReader::open(disk, &name(index)).unwrap()
}

fn read(disk: &MemoryMedium, index: u64) -> State {
    let mut state = State::new();
    let read = open(disk, index).for_each(|key, value| {
        state.insert(key.to_vec(), value.to_vec());
        Ok::<_, SnapshotError>(())
    });
    read.unwrap();
    state
}

/// The locations of all long values, by the keys of their items, and all other items.
fn locations(disk: &MemoryMedium, index: u64) -> Result<(BTreeMap<Vec<u8>, ValueLocation>, State), SnapshotError> {
    let mut items = open(disk, index).items_with_locations(FILE, LONG_VALUE_BYTES)?;
    let (mut located, mut others) = (BTreeMap::new(), State::new());
    while let Some((key, value)) = items.next()? {
        match location_of(value) {
            Some(location) => drop(located.insert(key.to_vec(), location)),
            None => drop(others.insert(key.to_vec(), value.to_vec())),
        }
    }
    Ok((located, others))
}

/// Reads a snapshot like a member whose memory is short: first the locations, and then each value.
fn read_by_location(disk: &MemoryMedium, index: u64) -> State {
    let reader = open(disk, index);
    let mut items = reader.items_with_locations(FILE, LONG_VALUE_BYTES).unwrap();
    let mut state = State::new();
    while let Some((key, value)) = items.next().unwrap() {
        let mut whole = Vec::new();
        if let Some(location) = location_of(value) {
            assert!(location.length as usize >= LONG_VALUE_BYTES, "short values stay with their keys");
            let layer = reader.layers().nth((location.file - FILE) as usize).unwrap();
            attach(value, &location.read(layer.file()).unwrap(), &mut whole);
        } else {
            whole.extend_from_slice(value);
            let is_short = |version: KeyValueRecord<'_>| version.value.len() < LONG_VALUE_BYTES;
            assert!(key[0] != ItemClass::KeyVersion as u8 || KeyValueRecord::decode(value).is_some_and(is_short));
        }
        state.insert(key.to_vec(), whole);
    }
    state
}

/// The changes between two snapshots.
#[derive(Clone, Debug)]
struct Changes {
    /// The numbers of keys, and the lengths of their new values, or `None` for a deletion.
    writes: Vec<(u8, Option<usize>)>,
    /// The oldest readable revision, in percent of all revisions.
    compacted: u64,
}

fn changes() -> impl Strategy<Value = Changes> {
    let length = prop_oneof![
        4 => 0..2 * LONG_VALUE_BYTES,
        2 => LONG_VALUE_BYTES - 1..LONG_VALUE_BYTES + 2,
        2 => 1000..BLOCK_BYTES,
        1 => Just(5 * BLOCK_BYTES),
    ];
    let write = (0u8..6, proptest::option::weighted(0.8, length));
    (proptest::collection::vec(write, 0..25), 0u64..=100).prop_map(|(writes, compacted)| Changes { writes, compacted })
}

/// A version of a key, without the key.
type Version = (u64, Option<Vec<u8>>);

/// The versions that can be read at the revision `oldest` or a later one.
fn readable(versions: &[Version], oldest: u64) -> &[Version] {
    let first = versions.iter().rposition(|(revision, _)| *revision <= oldest).unwrap_or(0);
    let is_gone = versions.get(first).is_some_and(|(revision, value)| *revision < oldest && value.is_none());
    &versions[first + usize::from(is_gone)..]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(150) })]

    /// Files from the index `upgraded` on have format level 4, and long values outside of the blocks. Earlier files have them
    /// inside.
    #[test]
    fn layers_and_merged_files_have_the_values_of_their_time(
        layers in proptest::collection::vec(changes(), 1..5),
        upgraded in 0usize..3,
    ) {
        let (disk, mut revision, mut oldest) = (MemoryMedium::new(), 1, 0);
        let (mut keys, mut expected) = (BTreeMap::<u8, Vec<Version>>::new(), State::new());
        for (at, Changes { writes, compacted }) in layers.iter().enumerate() {
            let mut chunk = Vec::new();
            for &(key, length) in writes {
                revision += 1;
                let value = length.map(|length| vec![revision as u8; length]);
                push_version(&mut chunk, &[key], revision, value.as_deref());
                keys.entry(key).or_default().push((revision, value));
            }
            // The first file has a whole state, so it has no compacted versions.
            oldest = if at == 0 { 0 } else { oldest.max(revision * compacted / 100) };
            let (mut items, mut record) = (State::new(), Vec::new());
            let (current, compacted) = (Revision::new(revision), Revision::new(oldest));
            codec::encode_into(&v3::RevisionsRecord { revision: current, compacted }, &mut record);
            items.extend([(vec![ItemClass::Revisions as u8], record)]);
            items.extend((at >= upgraded).then(level_item));
            items.iter().for_each(|(key, value)| push(&mut chunk, key, value));
            write(&disk, 10 + at as u64, (at > 0).then(|| 9 + at as u64), chunk);
            for (key, versions) in &keys {
                let readable = readable(versions, oldest).iter();
                items.extend(readable.map(|(revision, value)| version(&[*key], *revision, value.as_deref())));
            }
            expected = items;
        }
        let newest = 9 + layers.len() as u64;
        prop_assert_eq!(&read(&disk, newest), &expected);
        prop_assert_eq!(&read_by_location(&disk, newest), &expected);
        let mut stream = SnapshotStream::new(&open(&disk, newest)).unwrap();
        let mut sent = Vec::new();
        while stream.read_piece(&mut sent).unwrap().is_more() {}
        prop_assert_eq!(sent.len() as u64, stream.bytes());
        let merge = Publish::merging(disk.clone(), &open(&disk, newest));
        merge.run(&mut || {}, &mut |_| {}).unwrap();
        retain(&disk, 1, marker(newest), RaftIndex::ZERO).unwrap();
        prop_assert_eq!(disk.list().unwrap(), [name(newest)]);
        prop_assert_eq!(disk.contents(&name(newest)).unwrap(), sent);
        prop_assert_eq!(snapshot::verify(&disk, &name(newest)).unwrap().items, expected.len() as u64);
        prop_assert_eq!(&read(&disk, newest), &expected);
        prop_assert_eq!(&read_by_location(&disk, newest), &expected);
    }
}

const KEYS: u64 = 1200;

fn key(number: u64) -> Vec<u8> {
    format!("key/{number:05}").into_bytes()
}

/// The key of an item.
fn item_key(number: u64) -> Vec<u8> {
    version(&key(number), 2, None).0
}

/// A snapshot at 10 with several blocks. Every tenth key has a long value.
fn sample() -> MemoryMedium {
    let (disk, mut chunk) = (MemoryMedium::new(), Vec::new());
    push_level(&mut chunk);
    for number in 0..KEYS {
        let length = if number % 10 == 0 { 3000 } else { LONG_VALUE_BYTES - 1 };
        push_version(&mut chunk, &key(number), 2, Some(&vec![number as u8; length]));
    }
    write(&disk, 10, None, chunk);
    disk
}

/// Visits each block separately, like `ringwal`. Returns the errors.
fn damage(disk: &MemoryMedium) -> Vec<SnapshotError> {
    let layer = LayerReader::open(disk, &name(10)).unwrap();
    assert!(layer.blocks() > 2);
    let visit = |block| layer.for_each_in_block(block, &mut |_, _| Ok::<_, SnapshotError>(()));
    (0..layer.blocks()).filter_map(|block| visit(block).err()).collect()
}

#[test]
fn a_damaged_value_is_reported_with_file_and_offset_when_it_is_read() {
    let disk = sample();
    let intact = locations(&disk, 10).unwrap();
    assert_eq!(intact.0.len() as u64, KEYS / 10);
    let location = intact.0[&item_key(500)];
    assert!(disk.flip_bit(&name(10), location.offset + 1234, 5));
    // A start doesn't read the value.
    assert_eq!(locations(&disk, 10).unwrap(), intact);
    let layer = LayerReader::open(&disk, &name(10)).unwrap();
    for (key, other) in &intact.0 {
        let read = other.read(layer.file()).map_err(|error| error.kind());
        assert_eq!(read.err(), (*key == item_key(500)).then_some(io::ErrorKind::InvalidData));
    }
    let error = snapshot::verify(&disk, &name(10)).unwrap_err();
    assert!(matches!(error.fault, SnapshotFault::Crc("value")), "{error}");
    assert_eq!(error.offset, location.offset);
    let expected = format!("{} at offset {}: the checksum of the value does not match", name(10), location.offset);
    assert!(error.to_string().ends_with(&expected), "{error}");
    snapshot::verify_blocks(&disk, &name(10)).unwrap();
    let errors = damage(&disk);
    assert_eq!(errors.iter().map(|error| error.offset).collect::<Vec<_>>(), [location.offset]);
}

#[test]
fn a_damaged_block_does_not_affect_the_values_of_others() {
    let disk = sample();
    let file = disk.contents(&name(10)).unwrap();
    let short = [245; LONG_VALUE_BYTES - 1];
    let at = file.windows(short.len()).position(|bytes| bytes == short).unwrap() as u64;
    assert!(disk.flip_bit(&name(10), at, 0));
    let error = locations(&disk, 10).unwrap_err();
    assert!(matches!(error.fault, SnapshotFault::Crc("block")), "{error}");
    assert_eq!(snapshot::verify_blocks(&disk, &name(10)).unwrap_err().offset, error.offset);
    assert!(error.file.contains(&name(10)) && (at - BLOCK_BYTES as u64..at).contains(&error.offset), "{error}");
    assert_eq!(damage(&disk).iter().map(|other| other.offset).collect::<Vec<_>>(), [error.offset]);
}

#[test]
fn every_flipped_bit_is_detected() {
    let (disk, mut chunk) = (MemoryMedium::new(), Vec::new());
    push_level(&mut chunk);
    for number in 0..4 {
        push_version(&mut chunk, &key(number), 2, Some(&[7; 100 + 50]));
    }
    write(&disk, 10, None, chunk);
    let bytes = disk.contents(&name(10)).unwrap().len() as u64;
    let version_at = bytes - 12;
    // No checksum covers the version of the file.
    for at in (0..bytes).filter(|at| *at != version_at) {
        let bit = (at % 8) as u8;
        assert!(disk.flip_bit(&name(10), at, bit));
        let error = snapshot::verify(&disk, &name(10)).unwrap_err();
        assert!(error.to_string().contains(&name(10)), "{error}");
        assert!(disk.flip_bit(&name(10), at, bit));
    }
    snapshot::verify(&disk, &name(10)).unwrap();
}

#[test]
fn truncated_files_are_rejected() {
    let disk = sample();
    let location = locations(&disk, 10).unwrap().0[&item_key(500)];
    let file = disk.contents(&name(10)).unwrap();
    for length in (0..file.len()).step_by(997).chain([file.len() - 1]) {
        disk.put_file(&name(10), file[..length].to_vec());
        let error = SnapshotReader::open(&disk, &name(10)).unwrap_err();
        assert!(matches!(error.fault, SnapshotFault::Magic), "{error}");
        assert!(error.file.contains(&name(10)), "{error}");
        // A member that had opened the complete file notices the truncation when it reads the value.
        let value = location.read(&disk.open(&name(10), Access::Read).unwrap());
        let is_there = length as u64 >= location.offset + u64::from(location.length);
        assert_eq!(value.map_err(|error| error.kind()).err(), (!is_there).then_some(io::ErrorKind::InvalidData));
    }
}

/// The offset after the last block.
fn blocks_end(file: &[u8]) -> usize {
    u64::from_le_bytes(file[file.len() - 32..file.len() - 24].try_into().unwrap()) as usize
}

/// Writes the checksum of a block that was changed.
fn correct_checksum(file: &mut [u8], block: &Range<usize>) {
    let mut hasher = crc32fast::Hasher::new_with_initial(block.start as u32);
    hasher.update(&file[block.start + BLOCK_HEADER_FIELDS[0].bytes..block.end]);
    file[block.start..][..4].copy_from_slice(&hasher.finalize().to_le_bytes());
}

/// A file at 10 with one block, which has one long value. Returns the range of the block.
fn one_value() -> (MemoryMedium, Range<usize>) {
    let (disk, mut chunk) = (MemoryMedium::new(), Vec::new());
    push_level(&mut chunk);
    push_version(&mut chunk, b"k", 2, Some(&[7; 500]));
    write(&disk, 10, None, chunk);
    let end = blocks_end(&disk.contents(&name(10)).unwrap());
    (disk, 500..end)
}

/// Gaps between blocks are only allowed for long values.
#[test]
fn gaps_are_rejected_in_files_of_earlier_versions() {
    let (disk, _) = one_value();
    let mut file = disk.contents(&name(10)).unwrap();
    let version_at = file.len() - 12;
    assert_eq!(file[version_at], 5);
    file[version_at] = 3;
    disk.put_file(&name(10), file);
    let error = SnapshotReader::open(&disk, &name(10)).unwrap_err();
    assert!(matches!(error.fault, SnapshotFault::Layout("footer")), "{error}");
}

/// A file from another member can have correct checksums and wrong references.
#[test]
fn references_to_bytes_after_the_values_are_rejected() {
    let (disk, block) = one_value();
    let intact = disk.contents(&name(10)).unwrap();
    // The reference follows the lengths and the key.
    let reference = block.start + BLOCK_HEADER_BYTES + 8 + version(b"k", 2, None).0.len();
    assert_eq!(intact[reference..][..12], [&0u64.to_le_bytes()[..], &500u32.to_le_bytes()].concat());
    for offset in [1, block.start as u64, u64::MAX - 400, u64::MAX] {
        let mut file = intact.clone();
        file[reference..][..8].copy_from_slice(&offset.to_le_bytes());
        correct_checksum(&mut file, &block);
        disk.put_file(&name(10), file);
        let error = snapshot::verify(&disk, &name(10)).unwrap_err();
        assert!(matches!(&error.fault, SnapshotFault::Io(e) if e.kind() == io::ErrorKind::InvalidData), "{error}");
        assert_eq!(error.offset, offset);
    }
}

/// In memory, the byte 255 marks an item whose values are in a file. No encoded item begins with this byte.
#[test]
fn items_with_the_mark_of_a_location_are_rejected() {
    let (disk, mut chunk) = (MemoryMedium::new(), Vec::new());
    push_version(&mut chunk, b"k", 2, Some(&[7; 50]));
    write(&disk, 10, None, chunk);
    let mut file = disk.contents(&name(10)).unwrap();
    file[BLOCK_HEADER_BYTES + 8 + version(b"k", 2, None).0.len()] = u8::MAX;
    let block = 0..blocks_end(&file);
    correct_checksum(&mut file, &block);
    disk.put_file(&name(10), file);
    let read = open(&disk, 10).for_each(|_, _| Ok::<_, SnapshotError>(()));
    let verified = [snapshot::verify(&disk, &name(10)), snapshot::verify_blocks(&disk, &name(10))];
    for error in verified.map(Result::unwrap_err).into_iter().chain([read.unwrap_err()]) {
        assert!(matches!(error.fault, SnapshotFault::Layout("item")), "{error}");
    }
}

/// A member writes the next snapshot while some values are only in earlier files.
#[test]
fn a_snapshot_contains_values_that_are_only_in_earlier_files() {
    let disk = sample();
    let mut items = open(&disk, 10).items_with_locations(FILE, LONG_VALUE_BYTES).unwrap();
    let mut chunk = Vec::new();
    while let Some((key, value)) = items.next().unwrap() {
        push(&mut chunk, key, value);
    }
    let publish = |index| {
        let mut writer = SnapshotWriter::new(meta(index, None));
        writer.push_chunk(chunk.clone());
        let files = [(FILE, LayerReader::open(&disk, &name(10)).unwrap().file().clone())].into();
        writer.into_publish(disk.clone()).with_value_files(files).run(&mut || {}, &mut |_| {})
    };
    publish(11).unwrap();
    assert_eq!(read(&disk, 11), read(&disk, 10));
    let location = locations(&disk, 10).unwrap().0[&item_key(500)];
    assert!(disk.flip_bit(&name(10), location.offset, 0));
    // The copy has the checksum of the original value, so the damage remains known.
    publish(12).unwrap();
    let file = LayerReader::open(&disk, &name(12)).unwrap().file().clone();
    for (key, location) in locations(&disk, 12).unwrap().0 {
        assert_eq!(location.read(&file).is_err(), key == item_key(500), "{}", key.escape_ascii());
    }
}

/// The ways to damage the value at a location of the file at 10.
const DAMAGES: [fn(&MemoryMedium, ValueLocation) -> bool; 2] = [
    |disk, location| disk.flip_bit(&name(10), location.offset + 9, 0),
    |disk, location| disk.fail_reads(&name(10), location.offset + 9..location.offset + 10),
];

/// Checks that a whole state is that of [`sample`], with zeros and the original checksum in place of the value of key 500.
fn assert_only_one_value_is_lost(disk: &MemoryMedium, index: u64) {
    let file = LayerReader::open(disk, &name(index)).unwrap();
    assert_eq!(file.verify_except_lost().unwrap(), 1);
    assert!(matches!(file.verify().unwrap_err().fault, SnapshotFault::Crc("value")));

    let (mut items, mut state) = (open(disk, index).items_despite_damage().unwrap(), State::new());
    while let Some((key, value)) = items.next().unwrap() {
        state.insert(key.to_vec(), value.to_vec());
    }
    let (lost, original, mut restored) = (&state[&item_key(500)], [500_u64 as u8; 3000], Vec::new());
    assert!(location_of(lost).unwrap().is_of(&original));
    attach(lost, &original, &mut restored);
    state.insert(item_key(500), restored);
    assert!(state == read(&sample(), 10));
}

/// Adds a layer at 11 to [`sample`].
fn add_layer(disk: &MemoryMedium, mut chunk: Vec<u8>) {
    push_level(&mut chunk);
    write(disk, 11, Some(10), chunk);
}

#[test]
fn snapshots_and_merges_lose_only_the_damaged_value() {
    for damage in DAMAGES {
        let disk = sample();
        add_layer(&disk, Vec::new());
        assert!(damage(&disk, locations(&disk, 10).unwrap().0[&item_key(500)]));

        let (layers, mut chunk) = (open(&disk, 11), Vec::new());
        let copied = layers.for_each_with_locations(|key, value| {
            push(&mut chunk, key, value);
            Ok::<_, SnapshotError>(())
        });
        copied.unwrap();
        let mut writer = SnapshotWriter::new(meta(12, None));
        writer.push_chunk(chunk);
        writer.into_publish(disk.clone()).with_value_files(layers.value_files()).run(&mut || {}, &mut |_| {}).unwrap();
        assert_only_one_value_is_lost(&disk, 12);

        Publish::merging(disk.clone(), &layers).run(&mut || {}, &mut |_| {}).unwrap();
        assert_only_one_value_is_lost(&disk, 11);
    }
}

#[test]
fn a_stream_has_its_announced_length_if_a_value_is_lost() {
    for (damage, is_late) in DAMAGES.into_iter().flat_map(|damage| [(damage, false), (damage, true)]) {
        let disk = sample();
        let (location, snapshot) = (locations(&disk, 10).unwrap().0[&item_key(500)], open(&disk, 10));
        let early = is_late.then(|| SnapshotStream::with_lost_values(&snapshot).unwrap());
        assert!(damage(&disk, location));
        assert_eq!(SnapshotStream::new(&snapshot).unwrap_err().offset, location.offset);
        let unexpected = LayerReader::open(&disk, &name(10)).unwrap().verify_except_lost();
        assert_eq!(unexpected.unwrap_err().offset, location.offset);

        let mut stream = early.unwrap_or_else(|| SnapshotStream::with_lost_values(&snapshot).unwrap());
        let (mut sent, receiver) = (Vec::new(), MemoryMedium::new());
        while stream.read_piece(&mut sent).unwrap().is_more() {}
        assert_eq!(sent.len() as u64, stream.bytes());
        receiver.put_file(&name(10), sent);
        assert_only_one_value_is_lost(&receiver, 10);
    }
}

#[test]
fn damaged_values_that_were_replaced_removed_or_compacted_are_not_read() {
    for damage in DAMAGES {
        let (disk, mut chunk, mut revisions) = (sample(), Vec::new(), Vec::new());
        push_version(&mut chunk, &key(0), 2, Some(&[1; 4000]));
        push_removal(&mut chunk, &[&item_key(500)], Removal::Key);
        push_version(&mut chunk, &key(900), 3, Some(&[2; 4000]));
        let revision = Revision::new(3);
        codec::encode_into(&v3::RevisionsRecord { revision, compacted: revision }, &mut revisions);
        push(&mut chunk, &[ItemClass::Revisions as u8], &revisions);
        add_layer(&disk, chunk);
        let (intact, located) = (read(&disk, 11), locations(&disk, 10).unwrap().0);

        assert!([0, 500, 900].into_iter().all(|number| damage(&disk, located[&item_key(number)])));
        assert!(read(&disk, 11) == intact);
        SnapshotStream::new(&open(&disk, 11)).unwrap();
        Publish::merging(disk.clone(), &open(&disk, 11)).run(&mut || {}, &mut |_| {}).unwrap();
        assert_eq!(snapshot::verify(&disk, &name(11)).unwrap().items, intact.len() as u64);
    }
}

#[test]
fn a_copy_of_a_file_has_zeros_in_place_of_an_unreadable_page() {
    let (disk, mut expected) = (MemoryMedium::new(), vec![7; (2 << 20) + 5000]);
    disk.put_file("source", expected.clone());
    for (bad, page) in [(5000, 4096..8192), ((2 << 20) + 4999, (2 << 20) + 4096..(2 << 20) + 5000)] {
        assert!(disk.fail_reads("source", bad..bad + 1));
        expected[page].fill(0);
    }
    snapshot::copy_file(&disk.open("source", Access::Read).unwrap(), &disk.create("copy").unwrap()).unwrap();
    assert!(disk.contents("copy").unwrap() == expected);
}

/// Writes a snapshot whose only long value is at a location in `file`. Returns the number of lost values.
fn copy_from(file: &std::path::Path) -> Result<u64, SnapshotError> {
    let (disk, mut chunk) = (tempfile::tempdir().unwrap(), Vec::new());
    let record = KeyValueRecord { key: b"k", version: 1, ..KeyValueRecord::default() };
    push_level(&mut chunk);
    push_item(&mut chunk, &[&item_key(0)], |out| detach(&record, ValueLocation::new(FILE, 0, &[7; 500]), out));
    let mut writer = SnapshotWriter::new(meta(10, None));
    writer.push_chunk(chunk);
    let (medium, file) = (FsMedium::open(disk.path()).unwrap(), FsFile::new(std::fs::File::open(file).unwrap()));
    writer.into_publish(medium.clone()).with_value_files([(FILE, file)].into()).run(&mut || {}, &mut |_| {})?;
    LayerReader::open(&medium, &name(10))?.verify_except_lost()
}

#[test]
fn a_short_read_loses_a_value_and_other_errors_fail_the_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("values");
    for (length, lost) in [(500, 0), (499, 1), (0, 1)] {
        std::fs::write(&file, vec![7; length]).unwrap();
        assert_eq!(copy_from(&file).unwrap(), lost);
    }
    let error = copy_from(folder.path()).unwrap_err();
    assert!(matches!(&error.fault, SnapshotFault::Io(e) if e.kind() == io::ErrorKind::IsADirectory), "{error}");
}

/// A compaction that removes all versions of a key is recorded as the removal of their common prefix.
#[test]
fn a_layer_removes_long_values_of_older_layers() {
    let (disk, mut chunk, mut prefix) = (sample(), Vec::new(), Vec::new());
    v3::versions_prefix(&key(500), &mut prefix);
    push_level(&mut chunk);
    push_removal(&mut chunk, &[&[ItemClass::KeyVersion as u8], &prefix], Removal::Prefix);
    let new = version(&key(500), 9, Some(&[1; 4000]));
    push(&mut chunk, &new.0, &new.1);
    write(&disk, 11, Some(10), chunk);
    let mut expected = read(&disk, 10);
    expected.remove(&item_key(500)).unwrap();
    expected.insert(new.0.clone(), new.1);
    assert_eq!(read(&disk, 11), expected);
    assert_eq!(read_by_location(&disk, 11), expected);
    let (located, _) = locations(&disk, 11).unwrap();
    assert_eq!((located[&new.0].file, located[&item_key(510)].file), (FILE, FILE + 1));
}

/// The items of a v2 key, and of events that have changed it.
fn node_and_events() -> State {
    let (created, modified) = (EtcdIndex::new(1), EtcdIndex::new(3));
    let value = |length: usize| Some(vec![length as u8; length]);
    let mut items = State::from([level_item()]);
    let mut add = |class: ItemClass, rest: &[u8], encode: &dyn Fn(&mut Vec<u8>)| {
        let mut item = Vec::new();
        encode(&mut item);
        items.insert([&[class as u8], rest].concat(), item);
    };
    let node = value(500);
    let record = NodeRecord { created, modified, expires_at: None, expiry_seq: 0, value: node.as_deref() };
    add(ItemClass::Node, b"/k", &|out| codec::encode_into(&record, out));
    for (index, now, before) in
        [(1, value(200), None), (2, value(5), value(200)), (3, value(500), value(600)), (4, None, value(500))]
    {
        let node = |value| EventNode { path: b"/k", dir: false, value, created, modified, expires_at: None };
        let prev = before.as_deref().map(|before| node(Some(before)));
        let index = EtcdIndex::new(index);
        let record =
            EventRecord { index, action: 1, silent: false, node: node(now.as_deref()), prev, at: UnixNanos::ZERO };
        add(ItemClass::Event, &index.get().to_be_bytes(), &|out| codec::encode_into(&record, out));
    }
    items
}

/// The locations of the values in an item.
fn locations_of(disk: &MemoryMedium, index: u64, key: &[u8]) -> [Option<ValueLocation>; 2] {
    let mut items = open(disk, index).items_with_locations(FILE, LONG_VALUE_BYTES).unwrap();
    while let Some((other, item)) = items.next().unwrap() {
        if other == key {
            return split(key[0], item).unwrap().0;
        }
    }
    panic!("no item {}", key.escape_ascii());
}

#[test]
fn nodes_and_events_of_the_v2_api_have_long_values_outside_of_the_blocks() {
    let (disk, expected, mut chunk) = (MemoryMedium::new(), node_and_events(), Vec::new());
    expected.iter().for_each(|(key, value)| push(&mut chunk, key, value));
    write(&disk, 10, None, chunk);
    assert_eq!(read(&disk, 10), expected);
    let event = |index: u64| [&[ItemClass::Event as u8][..], &index.to_be_bytes()].concat();
    let found = [1, 2, 3, 4].map(|index| locations_of(&disk, 10, &event(index)).map(|found| found.map(|at| at.length)));
    assert_eq!(found, [[Some(200), None], [None, Some(200)], [Some(500), Some(600)], [None, Some(500)]]);

    // The next snapshot copies the values. One value of the third event is damaged.
    let damaged = locations_of(&disk, 10, &event(3))[1].unwrap();
    assert!(disk.flip_bit(&name(10), damaged.offset, 0));
    let (mut items, mut chunk) = (open(&disk, 10).items_with_locations(FILE, 1).unwrap(), Vec::new());
    while let Some((key, item)) = items.next().unwrap() {
        push(&mut chunk, key, item);
    }
    let mut writer = SnapshotWriter::new(meta(11, None));
    writer.push_chunk(chunk);
    let files = [(FILE, LayerReader::open(&disk, &name(10)).unwrap().file().clone())].into();
    writer.into_publish(disk.clone()).with_value_files(files).run(&mut || {}, &mut |_| {}).unwrap();
    let copy = LayerReader::open(&disk, &name(11)).unwrap().file().clone();
    let [intact, damaged] = locations_of(&disk, 11, &event(3)).map(|at| at.unwrap().read(&copy));
    assert_eq!((intact.unwrap(), damaged.unwrap_err().kind()), (vec![244; 500], io::ErrorKind::InvalidData));
    for (key, value) in &expected {
        let locations = locations_of(&disk, 11, key);
        let mut items = open(&disk, 11).items_with_locations(FILE, LONG_VALUE_BYTES).unwrap();
        while let Some((other, item)) = items.next().unwrap() {
            if other == key && *key != event(3) {
                let mut record = split(key[0], item).unwrap().1.to_vec();
                for (position, location) in locations.iter().enumerate() {
                    let Some(location) = location else { continue };
                    let (value, mut out) = (location.read(&copy).unwrap(), Vec::new());
                    let mut with_value = ValueRecord::decode(key[0], &record).unwrap();
                    with_value.set_value(position, &value);
                    with_value.encode_into(&mut out);
                    record = out;
                }
                assert_eq!(record, *value, "{}", key.escape_ascii());
            }
        }
    }
}
