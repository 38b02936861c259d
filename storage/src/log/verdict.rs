//! How recovery reacts to damage: the table "Recovery" in `FORMAT.md`, and the reasons for refusing a log.

use std::io;

use super::format::HeaderError;
use super::record::RecordError;
use crate::ids::{RaftIndex, SegmentSeq, WalIndex};
use crate::snapshot::{SnapshotError, SnapshotFault};

#[doc(hidden)]
pub use crate::compat::Refusal;

/// The content at the offset where the next frame should begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtCursor {
    /// The expected frame.
    ValidNext,
    /// A valid frame with another WAL index or `prev_crc`.
    ValidOther,
    /// Zeros, old bytes, or an incomplete frame.
    ZeroOrTorn,
}

/// The kind of segment that is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentKind {
    /// A later segment is published, so all frames of this one were synced.
    Sealed,
    /// The newest segment, whose last frames may be incomplete.
    Tail,
}

/// The name of [`SegmentKind`] in the API of released versions.
pub type Place = SegmentKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Read the frame, and continue after it.
    Keep,
    /// Fail with a [`Rejection`], because acknowledged entries may be missing.
    Refuse,
    /// The log ends here. If incomplete frames follow, recovery overwrites them with zeros.
    EndHere,
}

/// The decision table. `vouched` means that a later frame proves that the next frame was synced.
#[must_use]
pub fn verdict(frame: AtCursor, vouched: bool, segment: SegmentKind) -> Verdict {
    match (frame, vouched, segment) {
        (AtCursor::ValidNext, _, _) => Verdict::Keep,
        (AtCursor::ValidOther, _, _) => Verdict::Refuse,
        (AtCursor::ZeroOrTorn, true, _) => Verdict::Refuse,
        (AtCursor::ZeroOrTorn, false, SegmentKind::Sealed) => Verdict::Refuse,
        (AtCursor::ZeroOrTorn, false, SegmentKind::Tail) => Verdict::EndHere,
    }
}

/// The reason why a log is refused.
#[derive(Debug, thiserror::Error)]
pub enum Reason {
    /// The header of a published segment is damaged, or of a newer version.
    #[error("{0}")]
    Header(HeaderError),
    /// The header contradicts the file name or the previous segment.
    #[error("the segment header does not fit: its {field} is {found}, expected {expected}")]
    HeaderMismatch { field: &'static str, found: String, expected: String },
    /// See [`AtCursor::ValidOther`].
    #[error("a valid frame with WAL index {found} is where another frame belongs (the log has two histories here)")]
    OtherFrame { found: WalIndex },
    /// A frame is missing or invalid, though it was synced.
    #[error("a frame is damaged, and the frame {voucher} at offset {voucher_offset} says that it was synced")]
    DamagedButVouched {
        /// The later frame that proves this.
        voucher: WalIndex,
        voucher_offset: u64,
    },
    /// A frame is missing or invalid in a [`SegmentKind::Sealed`] segment.
    #[error("a frame is damaged or missing inside a sealed segment, whose frames were synced up to offset {end}")]
    DamagedInSealed {
        /// The offset at which the frames of the segment end.
        end: u64,
    },
    /// The checksum of a frame is correct, but its records can't be decoded.
    #[error("{0} (written by a newer ringd?)")]
    Record(RecordError),
    /// The records of the log contradict each other.
    #[error("{0}")]
    Contradiction(String),
    #[error("the hard state commits raft index {commit}, but the log ends at {last}: committed entries are missing")]
    CommitPastEnd { commit: RaftIndex, last: RaftIndex },
    /// Entries are missing between the snapshot and the log.
    #[error(
        "the log begins at raft index {first}, but the newest usable snapshot ends at {snapshot}: segments or snapshots are \
         missing{}", passed_over(.unusable)
    )]
    Gap {
        /// The first entry of the log.
        first: RaftIndex,
        /// The last entry of the snapshot, or 0 if there is none.
        snapshot: RaftIndex,
        /// The reasons why newer snapshots can't be used.
        unusable: Vec<String>,
    },
    /// A file name (see [`crate::log::format::newest_name`]) proves that there was a newer segment.
    #[error("segment {newest}, the newest one, is missing")]
    NewestMissing { newest: SegmentSeq },
    /// The log ends before a snapshot of this member. Members only take snapshots of synced entries, so some of these are lost.
    #[error(
        "the log ends at raft index {last}, but this member took a snapshot at {snapshot}: synced entries are missing"
    )]
    EndsBeforeSnapshot { last: RaftIndex, snapshot: RaftIndex },
    /// A read of a segment or a snapshot has failed, or a snapshot has a newer version.
    #[error("it cannot be read: {0}")]
    Unreadable(io::Error),
}

/// A damaged or unreadable log, which must not be used as it is. Nothing on the disk was changed.
#[derive(Debug, thiserror::Error)]
#[error(
    "refusing the WAL: {file} at offset {offset} (WAL index {wal_index}, raft index {raft_index}): {reason}. \
     Remedy: {remedy}"
)]
pub struct Rejection {
    pub file: String,
    pub offset: u64,
    /// The WAL index of the frame that should begin at `offset`.
    pub wal_index: WalIndex,
    /// The index of the next entry at this point of the log.
    pub raft_index: RaftIndex,
    pub reason: Reason,
    /// What an operator can do. [`crate::log::remedy::advise`] replaces the general advice by specific commands.
    pub remedy: String,
}

impl Rejection {
    #[must_use]
    pub fn new(file: String, offset: u64, wal_index: WalIndex, raft_index: RaftIndex, reason: Reason) -> Self {
        let remedy = reason.remedy().to_owned();
        Self { file, offset, wal_index, raft_index, reason, remedy }
    }

    /// The rejection for a snapshot that may be intact, although this process can't read it.
    pub(super) fn of_snapshot(SnapshotError { file, offset, fault }: SnapshotError, last: RaftIndex) -> Self {
        debug_assert!(!fault.is_damage(), "a damaged snapshot is passed over");
        let source = match fault {
            SnapshotFault::Io(source) => source,
            fault => io::Error::other(fault),
        };
        Self::new(file, offset, WalIndex::ZERO, last, Reason::Unreadable(source))
    }
}

impl Reason {
    /// Whether the files themselves prove that data is lost or damaged. A failed read proves nothing, not even with `EIO`: the next
    /// one may succeed.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        use HeaderError::{Crc, Field, Length, Magic, Short, Version};
        match self {
            Self::Header(Short | Magic | Crc | Field(_) | Length { .. })
            | Self::HeaderMismatch { .. }
            | Self::OtherFrame { .. }
            | Self::DamagedButVouched { .. }
            | Self::DamagedInSealed { .. }
            | Self::Contradiction(_)
            | Self::CommitPastEnd { .. }
            | Self::Gap { .. }
            | Self::NewestMissing { .. }
            | Self::EndsBeforeSnapshot { .. } => true,
            // No error of the operating system has this kind.
            Self::Unreadable(error) => error.kind() == io::ErrorKind::InvalidData,
            Self::Header(Version(_)) | Self::Record(_) => false,
        }
    }

    fn remedy(&self) -> &'static str {
        let is_newer = |error: &io::Error| error.get_ref().is_some_and(|inner| inner.is::<SnapshotFault>());
        match self {
            _ if self.is_damage() => "keep the directory as it is; `ringwal verify` on it says what can be done",
            Self::Unreadable(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                "nothing is known to be damaged: give the files to the user of this process (chown -R), or run it as their owner"
            }
            Self::Unreadable(error) if !is_newer(error) => {
                "nothing is known to be damaged: check the disk (`dmesg`) and the free memory, and try again. If the error \
                 stays, keep the files: a member of a healthy cluster gets the data from the others when it starts on a new disk, \
                 and `ringctl backup --salvage` saves what can be read"
            }
            _ => "start the newer ringd that wrote it; `ringwal stat` shows the versions",
        }
    }
}

fn passed_over(unusable: &[String]) -> String {
    if unusable.is_empty() { String::new() } else { format!(" ({})", unusable.join("; ")) }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_snapshot_that_may_be_intact_is_no_damage_and_has_its_own_remedy() {
        let failed = |errno| SnapshotFault::from(io::Error::from(errno));
        let cases = [
            (failed(Errno::ACCESS), "chown"),
            (failed(Errno::PERM), "chown"),
            (failed(Errno::NOMEM), "try again"),
            (SnapshotFault::Version(99), "newer ringd"),
        ];
        for (fault, remedy) in cases {
            let error = SnapshotError { file: "1.snap".into(), offset: 0, fault };
            let rejection = Rejection::of_snapshot(error, RaftIndex::ZERO);
            assert!(!rejection.reason.is_damage() && rejection.remedy.contains(remedy), "{rejection}");
        }
    }

    #[test]
    fn a_rejection_names_file_offset_indexes_and_ringwal() {
        let reason = Reason::OtherFrame { found: WalIndex::new(4) };
        let rejection = Rejection::new("d/1.wal".into(), 4096, WalIndex::new(3), RaftIndex::new(9), reason);
        let text = rejection.to_string();
        for part in ["d/1.wal", "offset 4096", "WAL index 3", "raft index 9", "ringwal verify"] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }
}
