//! Checks the parsers of files with invalid content and correct checksums, such as a defective program could write.
//! `storage/tests/files/formats.rs` tests damage that the checksums detect.

use std::cell::LazyCell;

use ringd::core::state::install::StateLoader;
use ringd::core::v2::StoreOptions;
use ringd_storage::etcd::file::EtcdFile;
use ringd_storage::etcd::import::{InitialMember, write_state};
use ringd_storage::ids::{ClusterId, MemberId, UnixNanos};
use ringd_storage::io::medium::{Access, Medium};
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::log::format::{FRAME_HEADER_BYTES, Identity, PAGE_BYTES, frame_crc, frame_header};
use ringd_storage::log::record::Entry;
use ringd_storage::log::recover::recover;
use ringd_storage::log::scan::SegmentReader;
use ringd_storage::log::wal::{Wal, WalOptions};
use ringd_storage::payload::command::Proposal;
use ringd_storage::payload::{MemberRecord, PAYLOAD_VERSION};
use ringd_storage::snapshot::{
    BLOCK_HEADER_BYTES, SnapshotError, SnapshotReader, TRAILER_BYTES, snapshot_name, verify,
};
use sha2::{Digest, Sha256};

use super::run;

/// A header page and one page of frames.
const SEGMENT_BYTES: u64 = 2 * PAGE_BYTES;
const OPTIONS: WalOptions = WalOptions { segment_bytes: SEGMENT_BYTES, spares: 1, epoch_seed: 42 };

/// Wrong integers in the widths of the formats.
const WORDS: &[&[u8]] = &[
    b"\x00\x00\x00\x00",
    b"\x01\x00\x00\x00\x00\x00\x00\x00",
    b"\xff\xff\xff\xff",
    b"\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\xfe\xff\xff\xff\xff\xff\xff\xff",
    b"\x01\x00\x00\x00",
    b"\x02\x00\x00\x00\x18\x00\x00\x00",
    b"\x03\x01\x00\x00\x10\x00\x00\x00",
    b"\xfb\xff\xff",
    b"\xfc\xff\xff\xff\xff",
    b"\xfd\xff\xff\xff\xff\xff\xff\xff\xff",
    b"/a",
];

/// A log segment without frames.
struct EmptySegment {
    name: String,
    bytes: Vec<u8>,
    epoch: u64,
    header_crc: u32,
}

fn empty_segment() -> EmptySegment {
    let disk = MemoryMedium::new();
    let identity = Identity { cluster: ClusterId::new(7), member: MemberId::new(9) };
    drop(Wal::create(disk.clone(), identity, OPTIONS).unwrap());
    let name = disk.list().unwrap().remove(0);
    let reader = SegmentReader::open(disk.open(&name, Access::Read).unwrap()).unwrap();
    let (epoch, header_crc) = (reader.header().epoch, reader.header_crc());
    EmptySegment { bytes: disk.contents(&name).unwrap(), name, epoch, header_crc }
}

/// A disk with a segment of one frame. The first byte of `input` is the number of records, and the others are the records.
fn with_frame(segment: &EmptySegment, input: &[u8]) -> MemoryMedium {
    let (count, body) = input.split_first().unwrap_or((&0, &[]));
    let body = &body[..body.len().min((PAGE_BYTES - FRAME_HEADER_BYTES) as usize)];
    let mut frame = vec![0; (FRAME_HEADER_BYTES as usize + body.len()).next_multiple_of(8)];
    frame[FRAME_HEADER_BYTES as usize..][..body.len()].copy_from_slice(body);
    let words = [(frame_header::EPOCH, segment.epoch), (frame_header::WAL_INDEX, 1), (frame_header::FIRST_RAFT, 1)];
    for (field, word) in words {
        frame[field.offset..][..8].copy_from_slice(&word.to_le_bytes());
    }
    let words = [
        (frame_header::LENGTH, body.len() as u32),
        (frame_header::PREV_CRC, segment.header_crc),
        (frame_header::RECORDS, u32::from(*count)),
    ];
    for (field, word) in words {
        frame[field.offset..][..4].copy_from_slice(&word.to_le_bytes());
    }
    let crc = frame_crc(segment.epoch, PAGE_BYTES, &frame);
    frame[..4].copy_from_slice(&crc.to_le_bytes());
    let mut bytes = segment.bytes.clone();
    bytes[PAGE_BYTES as usize..][..frame.len()].copy_from_slice(&frame);
    let disk = MemoryMedium::new();
    disk.put_file(&segment.name, bytes);
    disk
}

fn recovered(disk: &MemoryMedium) -> Option<Vec<Entry>> {
    let found = recover(disk.clone(), &MemoryMedium::new(), OPTIONS).ok()?;
    assert!(found.entries.iter().zip(found.entries.iter().skip(1)).all(|(a, b)| a.index.next() == b.index));
    let last = found.entries.last().map_or(0, |entry| entry.index.get());
    assert!(found.hard_state.commit.get() <= last, "commits {} of {last}", found.hard_state.commit);
    Some(found.entries)
}

#[test]
fn recovered_logs_have_no_gaps() {
    let segment = LazyCell::new(empty_segment);
    run("records", WORDS, |input, _| {
        let disk = with_frame(&segment, input);
        if let Some(entries) = recovered(&disk) {
            assert_eq!(recovered(&disk), Some(entries));
        }
    });
}

/// Corrects the checksums of a snapshot's footer and first block.
fn repair(bytes: &mut [u8]) {
    let Some(trailer) = bytes.len().checked_sub(TRAILER_BYTES) else { return };
    let word = |bytes: &[u8], at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap());
    let footer = word(bytes, trailer);
    if footer <= trailer as u64 {
        let length = (trailer as u64 - footer).to_le_bytes();
        bytes[trailer + 8..trailer + 16].copy_from_slice(&length);
        let crc = crc32fast::hash(&bytes[footer as usize..trailer + 16]);
        bytes[trailer + 16..trailer + 20].copy_from_slice(&crc.to_le_bytes());
    }
    let Some(length) = bytes.get(4..8) else { return };
    let end = BLOCK_HEADER_BYTES.saturating_add(u32::from_le_bytes(length.try_into().unwrap()) as usize);
    if let Some(block) = bytes.get_mut(4..end) {
        let crc = crc32fast::hash(block);
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
    }
}

/// The base of the incremental snapshot in the corpus.
const BASE: &[u8] = include_bytes!("corpus/snapshot/golden");
const BASE_NAME: &str = "0000000000000001-0000000000000002.snap";

fn read_snapshot(bytes: Vec<u8>) {
    let disk = MemoryMedium::new();
    disk.put_file("x.snap", bytes);
    disk.put_file(BASE_NAME, BASE.to_vec());
    let Ok(reader) = SnapshotReader::open(&disk, "x.snap") else {
        assert!(verify(&disk, "x.snap").is_err());
        return;
    };
    let (mut items, mut last) = (0, Vec::new());
    let read = reader.for_each(|key, _| {
        assert!(items == 0 || last.as_slice() < key, "keys ascend");
        last = key.to_vec();
        items += 1;
        Ok::<(), SnapshotError>(())
    });
    // The reader checks more than `verify`: also the order of the keys.
    let counted = reader.meta().base.is_some() || items == reader.meta().items;
    assert!(read.is_err() || verify(&disk, "x.snap").is_ok() && counted);
}

#[test]
fn snapshots_with_wrong_content_are_refused() {
    run("snapshot", WORDS, |input, _| {
        read_snapshot(input.to_vec());
        let mut repaired = input.to_vec();
        repair(&mut repaired);
        read_snapshot(repaired);
    });
}

/// Corrects the checksums of the first two pages of an etcd file, and the hash at its end if there is one.
fn repair_etcd_file(bytes: &mut [u8]) {
    const META: std::ops::Range<usize> = 16..72;
    for page in [0, 4096] {
        let Some(meta) = bytes.get(page + META.start..page + META.end) else { continue };
        let sum = meta
            .iter()
            .fold(0xcbf2_9ce4_8422_2325_u64, |sum, &byte| (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
        if let Some(checksum) = bytes.get_mut(page + META.end..page + META.end + 8) {
            checksum.copy_from_slice(&sum.to_le_bytes());
        }
    }
    if bytes.len() % 512 == 32 {
        let (pages, hash) = bytes.split_at_mut(bytes.len() - 32);
        hash.copy_from_slice(&Sha256::digest(pages));
    }
}

#[test]
fn imported_etcd_files_give_a_valid_state() {
    run("etcd_file", WORDS, |input, _| {
        let mut bytes = input.to_vec();
        repair_etcd_file(&mut bytes);
        let disk = MemoryMedium::new();
        disk.put_file("db", bytes);
        let Ok(file) = EtcdFile::read(disk.open("db", Access::Read).unwrap(), true) else { return };
        drop(file.status());
        let identity = Identity { cluster: ClusterId::new(7), member: MemberId::new(9) };
        let member = MemberRecord { id: identity.member, name: "", peer_urls: Vec::new(), client_urls: Vec::new() };
        let founder = InitialMember { identity, members: &[member], now: UnixNanos::ZERO };
        let Ok((marker, _)) = write_state(&file, &founder, disk.clone()) else { return };
        // A member must be able to load each state that was written.
        let mut loader = StateLoader::new(&StoreOptions::default());
        let read = SnapshotReader::open(&disk, &snapshot_name(marker)).unwrap().for_each(|key, value| {
            loader.item(key, value).unwrap();
            Ok::<_, SnapshotError>(())
        });
        read.unwrap();
        loader.finish().unwrap();
    });
}

#[test]
fn commands_can_be_encoded_again() {
    run("command", WORDS, |input, _| {
        // Once with the first byte of the input as the version, and once with the current version.
        for bytes in [input.to_vec(), [&[PAYLOAD_VERSION][..], input].concat()] {
            if let Ok(proposal) = Proposal::decode(&bytes) {
                let mut again = Vec::new();
                proposal.encode_into(&mut again);
                assert_eq!(Proposal::decode(&again).unwrap(), proposal);
            }
        }
    });
}
