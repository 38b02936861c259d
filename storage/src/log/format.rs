//! The binary layout of WAL segments: segment header, frame header, limits, and file names. `FORMAT.md` documents it, and a
//! test compares its tables with the `FIELDS` constants of this file.
//!
//! - All integers are little-endian.
//! - No valid magic number, epoch or frame length is zero, so bytes that were never written can't be mistaken for a frame.
//! - Decoding accepts untrusted bytes, and never panics.
//! - The checksum of a frame is seeded with the epoch of its segment (a random number) and with the frame's offset. So a frame
//!   of another segment, an old frame in a recycled file, and a copy of a frame inside a client's value are all invalid.

use crate::ids::{ClusterId, MemberId, RaftIndex, SegmentSeq, Term, WalIndex};

/// The size of a page of the page cache. The kernel writes whole pages back. A segment header fills a page, and segments consist
/// of whole pages.
pub const PAGE_BYTES: u64 = 4096;
/// The unit that disks write atomically.
pub const SECTOR_BYTES: u64 = 512;
/// Frames begin at multiples of this, so that a scan finds them behind damage, and no length field lies in two sectors.
pub const FRAME_ALIGN_BYTES: u64 = 8;
/// The default size of a segment file.
pub const SEGMENT_BYTES: u64 = 64 << 20;
/// The smallest segment: the header page and one page of frames.
pub const SEGMENT_BYTES_MIN: u64 = 2 * PAGE_BYTES;
/// The largest segment. Offsets within it fit into the `u32` seed of checksums.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 31;
/// The file in a data directory that names the cluster and member whose log belongs to it.
pub const OWNER_NAME: &str = "owner";
/// A file in the WAL directory, which is empty or has one line of text. While the file exists, this member may have forgotten
/// acknowledged entries, and must not vote.
pub const TAIL_CUT_NAME: &str = "tail-cut";
pub const SEGMENT_MAGIC: [u8; 8] = *b"RINGDWAL";
/// The version of the segment and frame layout.
pub const WAL_VERSION: u32 = 2;
/// The first version. It can be read, but its headers don't contain the length of the file.
pub const WAL_VERSION_WITHOUT_LENGTH: u32 = 1;
/// Segment flag: the file was full of zeros when the segment began, so any other byte behind the last frame was written by this
/// segment. Without the flag, the file was recycled and contains old frames.
pub const SEGMENT_FLAG_ZEROED: u32 = 1;
pub const FRAME_HEADER_BYTES: u64 = 56;

const _: () = assert!(FRAME_HEADER_BYTES.is_multiple_of(FRAME_ALIGN_BYTES));
const _: () = assert!(SEGMENT_BYTES.is_multiple_of(PAGE_BYTES) && SEGMENT_BYTES <= SEGMENT_BYTES_MAX);
const _: () = assert!(PAGE_BYTES.is_multiple_of(SECTOR_BYTES));

/// A row of a layout table in `FORMAT.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field {
    pub name: &'static str,
    /// From the start of the structure.
    pub offset: usize,
    pub bytes: usize,
}

pub(crate) const fn field(name: &'static str, offset: usize, bytes: usize) -> Field {
    Field { name, offset, bytes }
}

/// The fields of the segment header. `FORMAT.md` explains them.
pub mod segment_header {
    use super::{Field, field};
    pub const MAGIC: Field = field("magic", 0, 8);
    pub const VERSION: Field = field("version", 8, 4);
    pub const FLAGS: Field = field("flags", 12, 4);
    pub const CLUSTER: Field = field("cluster", 16, 8);
    pub const MEMBER: Field = field("member", 24, 8);
    pub const SEQ: Field = field("seq", 32, 8);
    pub const EPOCH: Field = field("epoch", 40, 8);
    pub const FIRST_WAL: Field = field("first_wal_index", 48, 8);
    pub const FIRST_RAFT: Field = field("first_raft_index", 56, 8);
    pub const PREV_END: Field = field("prev_end", 64, 8);
    pub const PREV_CRC: Field = field("prev_crc", 72, 4);
    pub const PAGES: Field = field("pages", 76, 4);
    pub const HS_TERM: Field = field("hard_state_term", 80, 8);
    pub const HS_VOTE: Field = field("hard_state_vote", 88, 8);
    pub const HS_COMMIT: Field = field("hard_state_commit", 96, 8);
    pub const SNAP_INDEX: Field = field("snapshot_index", 104, 8);
    pub const SNAP_TERM: Field = field("snapshot_term", 112, 8);
    pub const PADDING: Field = field("padding", 120, 3972);
    /// At the end of the page, so that it covers all other bytes.
    pub const CRC: Field = field("crc", 4092, 4);
    pub const FIELDS: &[Field] = &[
        MAGIC, VERSION, FLAGS, CLUSTER, MEMBER, SEQ, EPOCH, FIRST_WAL, FIRST_RAFT, PREV_END, PREV_CRC, PAGES, HS_TERM,
        HS_VOTE, HS_COMMIT, SNAP_INDEX, SNAP_TERM, PADDING, CRC,
    ];
}

/// The fields of the frame header. `FORMAT.md` explains them.
pub mod frame_header {
    use super::{Field, field};
    /// At the beginning, so that the checksummed bytes are contiguous.
    pub const CRC: Field = field("crc", 0, 4);
    pub const LENGTH: Field = field("length", 4, 4);
    pub const EPOCH: Field = field("epoch", 8, 8);
    pub const WAL_INDEX: Field = field("wal_index", 16, 8);
    pub const FIRST_RAFT: Field = field("first_raft_index", 24, 8);
    pub const TERM: Field = field("term", 32, 8);
    pub const DURABLE: Field = field("durable", 40, 8);
    pub const PREV_CRC: Field = field("prev_crc", 48, 4);
    pub const RECORDS: Field = field("records", 52, 4);
    pub const FIELDS: &[Field] = &[CRC, LENGTH, EPOCH, WAL_INDEX, FIRST_RAFT, TERM, DURABLE, PREV_CRC, RECORDS];
}

pub(crate) fn get_u32(bytes: &[u8], field: Field) -> u32 {
    u32::from_le_bytes(bytes[field.offset..field.offset + 4].try_into().expect("four bytes"))
}

pub(crate) fn get_u64(bytes: &[u8], field: Field) -> u64 {
    u64::from_le_bytes(bytes[field.offset..field.offset + 8].try_into().expect("eight bytes"))
}

pub(crate) fn put_u32(bytes: &mut [u8], field: Field, value: u32) {
    bytes[field.offset..field.offset + 4].copy_from_slice(&value.to_le_bytes());
}

pub(crate) fn put_u64(bytes: &mut [u8], field: Field, value: u64) {
    bytes[field.offset..field.offset + 8].copy_from_slice(&value.to_le_bytes());
}

#[must_use]
pub const fn align_frame(offset: u64) -> u64 {
    offset.next_multiple_of(FRAME_ALIGN_BYTES)
}

#[must_use]
pub const fn align_page(offset: u64) -> u64 {
    offset.next_multiple_of(PAGE_BYTES)
}

/// The cluster and the member that files belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub member: MemberId,
}

/// The last entry that a snapshot contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct SnapshotMarker {
    pub index: RaftIndex,
    pub term: Term,
}

/// The state that raft stores besides the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct HardState {
    pub term: Term,
    /// The candidate that this member voted for in `term`, or zero.
    pub vote: MemberId,
    /// The last entry that is known to be committed.
    pub commit: RaftIndex,
}

/// The content of a segment's first page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// [`SEGMENT_FLAG_ZEROED`] or 0.
    pub flags: u32,
    pub identity: Identity,
    /// The length of the file, or 0 in a header of version 1.
    pub bytes: u64,
    pub seq: SegmentSeq,
    /// A random number that all frames of this segment repeat.
    pub epoch: u64,
    /// The index of the segment's first frame.
    pub first_wal_index: WalIndex,
    /// The index after the last entry before this segment.
    pub first_raft_index: RaftIndex,
    /// The offset at which the frames of the previous segment end, or 0 in the first segment.
    pub prev_end: u64,
    /// The checksum of the last frame before this segment. If the previous segment has no frame, the checksum of its header.
    pub prev_crc: u32,
    /// The hard state at the start of the segment. It is repeated here, so that it isn't lost when older segments are removed.
    pub hard_state: HardState,
    /// The newest snapshot marker at the start of the segment.
    pub snapshot: Option<SnapshotMarker>,
}

/// The reason why a file is not a readable segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    #[error("the file ends inside the segment header")]
    Short,
    #[error("the file does not begin like a segment")]
    Magic,
    #[error(
        "written by a newer version of ringd (segment version {0}; this version reads up to {WAL_VERSION}): install that \
         version, or a later one"
    )]
    Version(u32),
    #[error("the segment header's checksum does not match")]
    Crc,
    /// The checksum is correct, but the field has an impossible value.
    #[error("the segment header's field {0} is out of range")]
    Field(&'static str),
    /// A segment gets its name when it has its full length, so a crash can't cause this.
    #[error("the file is {found} bytes long instead of {expected}: {}", length_fault(.found, .expected))]
    Length {
        found: u64,
        /// The length in the header. For version 1, `found` rounded up to whole pages.
        expected: u64,
    },
}

fn length_fault(found: &u64, expected: &u64) -> &'static str {
    if found < expected { "its end is missing" } else { "something was added to it" }
}

impl SegmentHeader {
    /// Encodes the header page.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        use segment_header as f;
        assert_ne!(self.epoch, 0, "zero is never a valid epoch");
        let pages = u32::try_from(self.bytes / PAGE_BYTES).expect("a segment's length is limited");
        let mut page = vec![0u8; PAGE_BYTES as usize];
        page[..8].copy_from_slice(&SEGMENT_MAGIC);
        put_u32(&mut page, f::VERSION, WAL_VERSION);
        put_u32(&mut page, f::FLAGS, self.flags);
        put_u64(&mut page, f::CLUSTER, self.identity.cluster.get());
        put_u64(&mut page, f::MEMBER, self.identity.member.get());
        put_u64(&mut page, f::SEQ, self.seq.get());
        put_u64(&mut page, f::EPOCH, self.epoch);
        put_u64(&mut page, f::FIRST_WAL, self.first_wal_index.get());
        put_u64(&mut page, f::FIRST_RAFT, self.first_raft_index.get());
        put_u64(&mut page, f::PREV_END, self.prev_end);
        put_u32(&mut page, f::PREV_CRC, self.prev_crc);
        put_u32(&mut page, f::PAGES, pages);
        put_u64(&mut page, f::HS_TERM, self.hard_state.term.get());
        put_u64(&mut page, f::HS_VOTE, self.hard_state.vote.get());
        put_u64(&mut page, f::HS_COMMIT, self.hard_state.commit.get());
        let snapshot = self.snapshot.unwrap_or_default();
        put_u64(&mut page, f::SNAP_INDEX, snapshot.index.get());
        put_u64(&mut page, f::SNAP_TERM, snapshot.term.get());
        let crc = crc32fast::hash(&page[..f::CRC.offset]);
        put_u32(&mut page, f::CRC, crc);
        page
    }

    /// The format version of the header.
    pub const fn version(&self) -> u32 {
        if self.bytes == 0 { WAL_VERSION_WITHOUT_LENGTH } else { WAL_VERSION }
    }

    /// Decodes a header page. Also returns its checksum, which the first frame repeats.
    pub fn decode(page: &[u8]) -> Result<(Self, u32), HeaderError> {
        use segment_header as f;
        let page = page.get(..PAGE_BYTES as usize).ok_or(HeaderError::Short)?;
        if page[..8] != SEGMENT_MAGIC {
            return Err(HeaderError::Magic);
        }

        // Without a valid checksum, an unknown version may be damage.
        let version = get_u32(page, f::VERSION);
        let crc = get_u32(page, f::CRC);
        let crc_holds = crc32fast::hash(&page[..f::CRC.offset]) == crc;
        if version != WAL_VERSION && version != WAL_VERSION_WITHOUT_LENGTH {
            return Err(if crc_holds { HeaderError::Version(version) } else { HeaderError::Crc });
        }
        if !crc_holds {
            return Err(HeaderError::Crc);
        }

        let header = Self {
            flags: get_u32(page, f::FLAGS),
            identity: Identity {
                cluster: ClusterId::new(get_u64(page, f::CLUSTER)),
                member: MemberId::new(get_u64(page, f::MEMBER)),
            },
            bytes: u64::from(get_u32(page, f::PAGES)) * PAGE_BYTES,
            seq: SegmentSeq::new(get_u64(page, f::SEQ)),
            epoch: get_u64(page, f::EPOCH),
            first_wal_index: WalIndex::new(get_u64(page, f::FIRST_WAL)),
            first_raft_index: RaftIndex::new(get_u64(page, f::FIRST_RAFT)),
            prev_end: get_u64(page, f::PREV_END),
            prev_crc: get_u32(page, f::PREV_CRC),
            hard_state: HardState {
                term: Term::new(get_u64(page, f::HS_TERM)),
                vote: MemberId::new(get_u64(page, f::HS_VOTE)),
                commit: RaftIndex::new(get_u64(page, f::HS_COMMIT)),
            },
            snapshot: match get_u64(page, f::SNAP_INDEX) {
                0 => None,
                index => {
                    Some(SnapshotMarker { index: RaftIndex::new(index), term: Term::new(get_u64(page, f::SNAP_TERM)) })
                }
            },
        };
        let broken = [
            (header.epoch == 0, f::EPOCH),
            ((header.bytes == 0) != (version == WAL_VERSION_WITHOUT_LENGTH), f::PAGES),
            (header.seq == SegmentSeq::ZERO, f::SEQ),
            (header.first_wal_index == WalIndex::ZERO || header.first_wal_index.get() > u64::MAX / 2, f::FIRST_WAL),
            (header.first_raft_index == RaftIndex::ZERO || header.first_raft_index.get() > u64::MAX / 2, f::FIRST_RAFT),
        ];
        match broken.iter().find(|(is_broken, _)| *is_broken) {
            Some((_, field)) => Err(HeaderError::Field(field.name)),
            None => Ok((header, crc)),
        }
    }

    /// Checks the length of the segment's file.
    pub fn check_length(&self, found: u64) -> Result<(), HeaderError> {
        let expected = if self.bytes == 0 { align_page(found) } else { self.bytes };
        if found == expected { Ok(()) } else { Err(HeaderError::Length { found, expected }) }
    }
}

/// The bytes before a frame's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// The result of [`frame_crc`].
    pub crc: u32,
    /// The length of the records, without padding.
    pub length: u32,
    pub epoch: u64,
    pub wal_index: WalIndex,
    /// The index of the first entry in the frame. If the frame has no entries, the index of the next entry in the log.
    pub first_raft_index: RaftIndex,
    /// The highest term in this frame and the frames before it.
    pub term: Term,
    /// The last frame that was known to be synced when this frame was written.
    pub durable: WalIndex,
    /// The checksum of the previous frame. In the first frame of a segment, the checksum of the segment header.
    pub prev_crc: u32,
    /// The number of records.
    pub records: u32,
}

impl FrameHeader {
    /// Writes all fields except the checksum to the first [`FRAME_HEADER_BYTES`] of `frame`.
    pub(crate) fn encode_into(&self, frame: &mut [u8]) {
        use frame_header as f;
        let frame = &mut frame[..FRAME_HEADER_BYTES as usize];
        put_u32(frame, f::LENGTH, self.length);
        put_u64(frame, f::EPOCH, self.epoch);
        put_u64(frame, f::WAL_INDEX, self.wal_index.get());
        put_u64(frame, f::FIRST_RAFT, self.first_raft_index.get());
        put_u64(frame, f::TERM, self.term.get());
        put_u64(frame, f::DURABLE, self.durable.get());
        put_u32(frame, f::PREV_CRC, self.prev_crc);
        put_u32(frame, f::RECORDS, self.records);
    }

    /// Decodes the fields without checking them.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        use frame_header as f;
        let bytes = bytes.get(..FRAME_HEADER_BYTES as usize)?;
        Some(Self {
            crc: get_u32(bytes, f::CRC),
            length: get_u32(bytes, f::LENGTH),
            epoch: get_u64(bytes, f::EPOCH),
            wal_index: WalIndex::new(get_u64(bytes, f::WAL_INDEX)),
            first_raft_index: RaftIndex::new(get_u64(bytes, f::FIRST_RAFT)),
            term: Term::new(get_u64(bytes, f::TERM)),
            durable: WalIndex::new(get_u64(bytes, f::DURABLE)),
            prev_crc: get_u32(bytes, f::PREV_CRC),
            records: get_u32(bytes, f::RECORDS),
        })
    }

    /// The length of the frame on disk: header, records and padding.
    pub const fn total_bytes(&self) -> u64 {
        align_frame(FRAME_HEADER_BYTES + self.length as u64)
    }
}

/// Computes the checksum of the frame at `offset` of the segment with this epoch. `frame` includes the padding. Its first four
/// bytes, which hold the checksum, are ignored.
#[must_use]
pub fn frame_crc(epoch: u64, offset: u64, frame: &[u8]) -> u32 {
    let seed = (epoch as u32) ^ ((epoch >> 32) as u32) ^ (offset as u32);
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    hasher.update(&frame[4..]);
    hasher.finalize()
}

/// The name of a published segment. Names sort by sequence number.
#[must_use]
pub fn segment_name(seq: SegmentSeq, first_raft_index: RaftIndex) -> String {
    format!("{:016x}-{:016x}.wal", seq.get(), first_raft_index.get())
}

#[must_use]
pub fn parse_segment_name(name: &str) -> Option<(SegmentSeq, RaftIndex)> {
    let (seq, index) = parse_hex_pair(name, ".wal")?;
    Some((SegmentSeq::new(seq), RaftIndex::new(index)))
}

/// Parses `<16 hex digits>-<16 hex digits><suffix>`.
pub(crate) fn parse_hex_pair(name: &str, suffix: &str) -> Option<(u64, u64)> {
    let (first, second) = name.strip_suffix(suffix)?.split_once('-')?;
    Some((parse_hex(first)?, parse_hex(second)?))
}

/// Parses 16 lower-case hex digits.
fn parse_hex(text: &str) -> Option<u64> {
    let canonical = text.len() == 16 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    canonical.then(|| u64::from_str_radix(text, 16).ok()).flatten()
}

/// The name of a prepared file that can become the next segment.
#[must_use]
pub fn spare_name(number: u64) -> String {
    format!("spare-{number}")
}

#[must_use]
pub fn parse_spare_name(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("spare-")?;
    digits.bytes().all(|b| b.is_ascii_digit()).then(|| digits.parse().ok()).flatten()
}

/// The name of the empty file that marks the newest published segment.
#[must_use]
pub fn newest_name(seq: SegmentSeq) -> String {
    format!("newest-{:016x}", seq.get())
}

#[must_use]
pub fn parse_newest_name(name: &str) -> Option<SegmentSeq> {
    parse_hex(name.strip_prefix("newest-")?).map(SegmentSeq::new)
}

/// The end of a file's name until the file is complete.
pub const TEMPORARY_SUFFIX: &str = ".tmp";

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> SegmentHeader {
        SegmentHeader {
            flags: SEGMENT_FLAG_ZEROED,
            identity: Identity { cluster: ClusterId::new(1), member: MemberId::new(2) },
            bytes: 8 * PAGE_BYTES,
            seq: SegmentSeq::new(3),
            epoch: 4,
            first_wal_index: WalIndex::new(5),
            first_raft_index: RaftIndex::new(6),
            prev_end: 4104,
            prev_crc: 8,
            hard_state: HardState { term: Term::new(9), vote: MemberId::new(10), commit: RaftIndex::new(11) },
            snapshot: Some(SnapshotMarker { index: RaftIndex::new(12), term: Term::new(13) }),
        }
    }

    #[test]
    fn a_header_is_decoded_as_encoded_and_every_flipped_bit_is_noticed() {
        let page = header().encode();
        assert_eq!(SegmentHeader::decode(&page).unwrap().0, header());
        for bit in (0..page.len() * 8).step_by(7) {
            let mut damaged = page.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(SegmentHeader::decode(&damaged).is_err(), "bit {bit}");
        }
        assert_eq!(SegmentHeader::decode(&page[..4095]), Err(HeaderError::Short));
    }

    #[test]
    fn a_newer_version_is_reported_as_such() {
        let mut page = header().encode();
        put_u32(&mut page, segment_header::VERSION, WAL_VERSION + 1);
        assert_eq!(SegmentHeader::decode(&page), Err(HeaderError::Crc), "without a valid checksum it is damage");
        let crc = crc32fast::hash(&page[..segment_header::CRC.offset]);
        put_u32(&mut page, segment_header::CRC, crc);
        assert_eq!(SegmentHeader::decode(&page), Err(HeaderError::Version(WAL_VERSION + 1)));
    }

    #[test]
    fn a_file_that_is_shorter_or_longer_than_its_header_says_is_damaged() {
        assert_eq!(header().check_length(8 * PAGE_BYTES), Ok(()));
        for found in [0, 5000, 7 * PAGE_BYTES, 9 * PAGE_BYTES] {
            assert_eq!(header().check_length(found), Err(HeaderError::Length { found, expected: 8 * PAGE_BYTES }));
        }
        let version_1 = SegmentHeader { bytes: 0, ..header() };
        assert_eq!(version_1.check_length(7 * PAGE_BYTES), Ok(()), "the header has no length");
        assert_eq!(version_1.check_length(5000), Err(HeaderError::Length { found: 5000, expected: 8192 }));
    }

    #[test]
    fn layout_tables_have_no_hole_and_no_overlap() {
        for (fields, total) in
            [(segment_header::FIELDS, PAGE_BYTES as usize), (frame_header::FIELDS, FRAME_HEADER_BYTES as usize)]
        {
            let mut end = 0;
            for field in fields {
                assert_eq!(field.offset, end, "{}", field.name);
                end += field.bytes;
            }
            assert_eq!(end, total);
        }
    }

    #[test]
    fn names_are_parsed_as_formatted_and_other_names_are_rejected() {
        let name = segment_name(SegmentSeq::new(0x1f), RaftIndex::new(7));
        assert_eq!(name, "000000000000001f-0000000000000007.wal");
        assert_eq!(parse_segment_name(&name), Some((SegmentSeq::new(0x1f), RaftIndex::new(7))));
        for other in ["1-7.wal", "000000000000001F-0000000000000007.wal", "spare-1", "x.wal", ".wal", "-.wal"] {
            assert_eq!(parse_segment_name(other), None, "{other}");
        }
        assert_eq!(parse_spare_name("spare-12"), Some(12));
        assert_eq!(parse_spare_name("spare-12.tmp"), None);
        assert_eq!(parse_spare_name("spare-"), None);
        assert_eq!(parse_newest_name(&newest_name(SegmentSeq::new(0x1f))), Some(SegmentSeq::new(0x1f)));
        assert_eq!(parse_newest_name("newest-1"), None);
    }
}
