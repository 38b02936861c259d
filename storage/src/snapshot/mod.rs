//! Snapshot files. `FORMAT.md` documents their bytes in "Snapshots".
//!
//! A file has a whole state, or a layer: the changes since another snapshot, its base, which may be a layer as well. So a
//! snapshot consists of a file and all files that it is based on.
//!
//! - A `.snap` name belongs to a complete, synced file. Before that, the name ends with `.tmp`.
//! - The state of a snapshot never changes. A layer is only replaced by a file that has the same state without a base.
//! - A base is older than its layer, and exists as long as the layer.
//!
//! It may use `io`, `log::format`, `payload`, `dir::history_files` and `etcd::temporary`.

use std::io;

use crate::etcd::temporary::is_temporary;
use crate::ids::{ClusterId, EtcdIndex, MemberId, RaftIndex, Term, UnixNanos};
use crate::io::medium::Medium;
use crate::log::format::{Field, Identity, SnapshotMarker, TEMPORARY_SUFFIX, field, parse_hex_pair};
use crate::payload::FormatLevel;

mod chunks;
mod copy;
mod damaged;
mod finder;
mod footer;
mod output;
mod reader;
mod runs;
mod values;
mod writer;

pub(crate) use chunks::sorted_items;
pub use chunks::{Chunk, Removal, push_item, push_removal, push_shared};
pub use copy::copy_file;
pub(crate) use damaged::DamagedFiles;
pub use finder::ItemFinder;
pub use reader::{LayerReader, Merged, SnapshotReader, verify, verify_blocks, verify_state};
pub use runs::SortedRuns;
pub use values::is_bad_sector;
pub use writer::{
    Kept, PUBLISH_STEPS, Publish, PublishStep, SnapshotStream, SnapshotWriter, retain, retain_with_history,
};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::LAYER_VERSION;

/// The version of files with a whole state of format level 1 or 2.
pub const SNAPSHOT_VERSION: u32 = 1;
/// The highest version that can be read.
pub const SNAPSHOT_VERSION_MAX: u32 = version(FormatLevel::CURRENT, true);

/// The version of a file. From format level 3 on, each level has its own versions, so that older versions of ringd refuse the
/// file instead of ignoring items that they don't know.
const fn version(level: FormatLevel, is_layer: bool) -> u32 {
    let above = level.get().saturating_sub(FormatLevel::LEVEL_2.get());
    SNAPSHOT_VERSION + 2 * above + is_layer as u32
}

/// The format level of a file with this version. Level 2 may also mean level 1.
const fn level_of_version(version: u32) -> FormatLevel {
    FormatLevel::new(FormatLevel::LEVEL_2.get() + version.saturating_sub(SNAPSHOT_VERSION) / 2)
}

/// Whether files with this version are layers instead of whole states.
const fn is_layer(version: u32) -> bool {
    version.is_multiple_of(2)
}

/// Whenever this number of bytes was written, these bytes are sent to the device, so that a sync of the log doesn't have
/// to wait for a whole snapshot.
pub const PUSH_BYTES: u64 = 1 << 20;

/// The last bytes of a file.
pub const SNAPSHOT_MAGIC: [u8; 8] = *b"RINGDSNP";
/// The longest block including its header. A block with a single item may be longer.
pub const BLOCK_BYTES: usize = 64 << 10;
pub const BLOCK_HEADER_BYTES: usize = 16;
/// The bytes before an item's key, which are the lengths of key and value.
pub const ITEM_HEADER_BYTES: usize = 8;
/// From format level 4 on, clients' values that have at least this length are outside of the blocks, so that a start doesn't have
/// to read them.
pub const LONG_VALUE_BYTES: usize = 128;
/// This bit of a value's length marks an item whose value is outside of the block.
const IS_OUTSIDE: u32 = 1 << 31;
/// The bytes of the reference to a value outside of the block.
pub const REFERENCE_BYTES: usize = 16;
pub const TRAILER_BYTES: usize = 32;
/// The bytes of the metadata at the start of the footer, before the base and the lists of members.
pub const META_FIXED_BYTES: usize = 72;
/// The bytes of a layer's base in the footer.
pub const BASE_BYTES: usize = 16;
/// The bytes of an index entry, before the first key of the block.
pub const INDEX_ENTRY_BYTES: usize = 20;

pub const BLOCK_HEADER_FIELDS: &[Field] =
    &[field("crc", 0, 4), field("length", 4, 4), field("items", 8, 4), field("reserved", 12, 4)];
pub const REFERENCE_FIELDS: &[Field] = &[field("offset", 0, 8), field("length", 8, 4), field("crc", 12, 4)];
pub const META_FIELDS: &[Field] = &[
    field("cluster", 0, 8),
    field("member", 8, 8),
    field("raft_index", 16, 8),
    field("term", 24, 8),
    field("etcd_index", 32, 8),
    field("items", 40, 8),
    field("created", 48, 8),
    field("blocks", 56, 8),
    field("voters", 64, 4),
    field("learners", 68, 4),
];
pub const BASE_FIELDS: &[Field] = &[field("base_index", 0, 8), field("base_term", 8, 8)];
pub const INDEX_FIELDS: &[Field] =
    &[field("offset", 0, 8), field("length", 8, 4), field("items", 12, 4), field("first_key_length", 16, 4)];
pub const TRAILER_FIELDS: &[Field] = &[
    field("footer_offset", 0, 8),
    field("footer_length", 8, 8),
    field("footer_crc", 16, 4),
    field("version", 20, 4),
    field("magic", 24, 8),
];

/// The description of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The member that wrote the snapshot.
    pub identity: Identity,
    /// The last entry that the snapshot contains.
    pub marker: SnapshotMarker,
    /// The index of the v2 store.
    pub etcd_index: EtcdIndex,
    /// The voting members after the last entry.
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
    /// The number of items in the file.
    pub items: u64,
    /// For a layer, the snapshot that it is based on.
    pub base: Option<SnapshotMarker>,
    pub created: UnixNanos,
}

impl SnapshotMeta {
    /// The name of the file. Names sort by term and index.
    pub fn file_name(&self) -> String {
        snapshot_name(self.marker)
    }

    /// Appends the metadata and the base, with which the footer begins.
    fn encode_into(&self, blocks: u64, out: &mut Vec<u8>) {
        let words = [
            self.identity.cluster.get(),
            self.identity.member.get(),
            self.marker.index.get(),
            self.marker.term.get(),
            self.etcd_index.get(),
            self.items,
            self.created.get(),
            blocks,
        ];
        words.iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
        for list in [&self.voters, &self.learners] {
            out.extend_from_slice(&(u32::try_from(list.len()).expect("a cluster is small")).to_le_bytes());
        }
        if let Some(base) = self.base {
            out.extend_from_slice(&base.index.get().to_le_bytes());
            out.extend_from_slice(&base.term.get().to_le_bytes());
        }
        for id in self.voters.iter().chain(&self.learners) {
            out.extend_from_slice(&id.get().to_le_bytes());
        }
    }

    /// Decodes the start of a footer. Also returns the number of blocks, and the rest of the footer.
    fn decode(version: u32, footer: &[u8]) -> Option<(Self, u64, &[u8])> {
        let fixed_bytes = META_FIXED_BYTES + if is_layer(version) { BASE_BYTES } else { 0 };
        let (fixed, mut rest) = footer.split_at_checked(fixed_bytes)?;
        let word = |at: usize| u64::from_le_bytes(fixed[at..at + 8].try_into().expect("eight bytes"));
        let count = |at: usize| u32::from_le_bytes(fixed[at..at + 4].try_into().expect("four bytes")) as usize;
        let mut members = |count: usize| -> Option<Vec<MemberId>> {
            let (ids, after) = rest.split_at_checked(count.checked_mul(8)?)?;
            rest = after;
            let (ids, _) = ids.as_chunks();
            Some(ids.iter().map(|id| MemberId::new(u64::from_le_bytes(*id))).collect())
        };
        let voters = members(count(64))?;
        let learners = members(count(68))?;
        let meta = Self {
            identity: Identity { cluster: ClusterId::new(word(0)), member: MemberId::new(word(8)) },
            marker: SnapshotMarker { index: RaftIndex::new(word(16)), term: Term::new(word(24)) },
            etcd_index: EtcdIndex::new(word(32)),
            voters,
            learners,
            items: word(40),
            created: UnixNanos::new(word(48)),
            base: is_layer(version).then(|| SnapshotMarker {
                index: RaftIndex::new(word(META_FIXED_BYTES)),
                term: Term::new(word(META_FIXED_BYTES + 8)),
            }),
        };
        Some((meta, word(56), rest))
    }
}

/// The change of a key in a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Set the key to this value.
    Put(&'a [u8]),
    /// Remove the key.
    Removed,
    /// Remove all keys with this prefix, except for those that the same layer puts.
    AllRemoved,
}

/// The first byte of a value in a layer.
const PUT: u8 = 0;
const REMOVED: u8 = 1;
const ALL_REMOVED: u8 = 2;

impl<'a> Change<'a> {
    /// Decodes a value in a layer.
    fn decode(bytes: &'a [u8]) -> Option<Self> {
        match bytes {
            [PUT, value @ ..] => Some(Self::Put(value)),
            [REMOVED] => Some(Self::Removed),
            [ALL_REMOVED] => Some(Self::AllRemoved),
            _ => None,
        }
    }

    /// The first byte of the value, and the rest.
    fn parts(self) -> (u8, &'a [u8]) {
        match self {
            Self::Put(value) => (PUT, value),
            Self::Removed => (REMOVED, &[]),
            Self::AllRemoved => (ALL_REMOVED, &[]),
        }
    }
}

/// The reason why a snapshot file can't be used.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotFault {
    /// The file is truncated, or no snapshot.
    #[error("it does not end like a snapshot")]
    Magic,
    #[error(
        "written by a newer version of ringd (snapshot version {0}; this version reads up to {SNAPSHOT_VERSION_MAX}): \
         install that version, or a later one"
    )]
    Version(u32),
    #[error("the checksum of the {0} does not match")]
    Crc(&'static str),
    /// A length, an offset, the encoding of an item, the order of keys, or the marker of a base is invalid.
    #[error("the {0} is invalid")]
    Layout(&'static str),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl SnapshotFault {
    /// Whether the file is known to be damaged or missing.
    pub(crate) fn is_damage(&self) -> bool {
        use io::ErrorKind::{InvalidData, IsADirectory, NotFound};
        match self {
            Self::Magic | Self::Crc(_) | Self::Layout(_) => true,
            Self::Io(error) => matches!(error.kind(), NotFound | IsADirectory | InvalidData),
            Self::Version(_) => false,
        }
    }
}

/// Returns `None` for a file that this version can never use, and an error if another attempt may succeed.
pub(crate) fn if_usable<T>(result: Result<T, SnapshotError>) -> io::Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) => match &error.fault {
            SnapshotFault::Io(source) if !error.fault.is_damage() => Err(io::Error::new(source.kind(), error)),
            _ => Ok(None),
        },
    }
}

/// An error in a snapshot file.
#[derive(Debug, thiserror::Error)]
#[error("snapshot {file} at offset {offset}: {fault}")]
pub struct SnapshotError {
    pub file: String,
    pub offset: u64,
    pub fault: SnapshotFault,
}

#[must_use]
pub fn snapshot_name(marker: SnapshotMarker) -> String {
    format!("{:016x}-{:016x}.snap", marker.term.get(), marker.index.get())
}

#[must_use]
pub fn parse_snapshot_name(name: &str) -> Option<SnapshotMarker> {
    let (term, index) = parse_hex_pair(name, ".snap")?;
    Some(SnapshotMarker { index: RaftIndex::new(index), term: Term::new(term) })
}

/// The snapshots in a directory according to their names, the oldest first.
pub fn list<M: Medium>(medium: &M) -> io::Result<Vec<(SnapshotMarker, String)>> {
    let named = |name: String| Some((parse_snapshot_name(&name)?, name));
    let mut found: Vec<_> = medium.list()?.into_iter().filter_map(named).collect();
    found.sort();
    Ok(found)
}

/// Removes the snapshots that end before the entry `index`. No later snapshot may be based on them. This blocks.
pub fn remove_before<M: Medium>(medium: &M, index: RaftIndex) -> io::Result<()> {
    // The newest one comes first, so that a base exists as long as its layer.
    let mut older = list(medium)?.into_iter().rev().filter(|(marker, _)| marker.index < index);
    older.try_for_each(|(_, name)| medium.remove(&name))?;
    medium.sync_dir()
}

/// Gives snapshots their names back. etcd's tools take them for damaged files of etcd, and add `.broken` to their names. The
/// caller must hold the lock of the directory.
#[doc(hidden)]
pub fn restore_names<M: Medium>(medium: &M) -> io::Result<()> {
    let names = medium.list()?;
    for broken in &names {
        let Some(name) = broken.strip_suffix(".broken").filter(|name| parse_snapshot_name(name).is_some()) else {
            continue;
        };
        if if_usable(LayerReader::open(medium, broken))?.is_none() {
            continue;
        }

        // A snapshot that was written again since then has the same state.
        if names.iter().any(|other| other == name) { medium.remove(broken) } else { medium.rename(broken, name) }?;
        medium.sync_dir()?;
    }
    Ok(())
}

/// Removes the temporary files of interrupted publications. The caller must hold the lock of the directory.
pub fn remove_leftovers<M: Medium>(medium: &M) -> io::Result<()> {
    let mut removed = false;
    for name in medium.list()? {
        if name
            .strip_suffix(TEMPORARY_SUFFIX)
            .is_some_and(|stem| parse_snapshot_name(stem).is_some() || is_temporary(stem))
        {
            medium.remove(&name)?;
            removed = true;
        }
    }
    if removed { medium.sync_dir() } else { Ok(()) }
}

/// The average memory that a writer needs for an item's share in the index of the blocks, with half as much again for the
/// allocator. `item_bytes` includes the key. The result is 0 for short keys, whose index is negligible.
#[inline]
#[must_use]
pub fn index_bytes_per_item(key_bytes: usize, item_bytes: usize) -> u64 {
    if key_bytes < 256 { 0 } else { (key_bytes * 3 / 2 / (BLOCK_BYTES / item_bytes).max(1)) as u64 }
}

/// The checksum of a block with its header. The first four bytes, which hold the checksum, are ignored.
fn block_crc(offset: u64, block: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial((offset as u32) ^ ((offset >> 32) as u32));
    hasher.update(&block[4..]);
    hasher.finalize()
}
