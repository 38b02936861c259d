//! The log messages about the disk space.

use crate::core::disk::log_manager::{DiskNotice, PlanNotice};

const MIB: u64 = 1 << 20;

/// `copies_bytes` is the size of the files that only the operator may remove.
pub(super) fn log_notice(notice: &DiskNotice, has_mirror: bool, copies_bytes: u64) {
    match notice {
        DiskNotice::NoSpace(reason) if has_mirror => tracing::error!(
            "{reason}; writes are rejected, and this member stops following its cluster when its own log or etcd's runs out of \
             space. A trial needs space for the files of both programs"
        ),
        DiskNotice::NoSpace(reason) => {
            tracing::error!(
                "{reason}; writes are rejected before the log runs out of space, but reads and deletions work"
            );
        }
        DiskNotice::SpaceAvailable => tracing::info!("there is space for the log again; writes are accepted"),
        DiskNotice::StateTooLarge { state_bytes, limit_bytes } => tracing::error!(
            "the key space has {} MiB, but there is only disk space for snapshots of {} MiB; writes that enlarge it are \
             rejected until keys are deleted or the disk has more space",
            state_bytes / MIB,
            limit_bytes / MIB
        ),
        DiskNotice::StateFits => tracing::info!("the key space fits the disk again; writes are accepted"),
        DiskNotice::DeletionFailed(what) => tracing::warn!("{what}"),
        DiskNotice::EntryTooLarge(bytes) => tracing::error!(
            "a log entry of {bytes} bytes doesn't fit on this member's disk, so this member can't follow the cluster until \
             it receives a snapshot without the entry; use a larger disk"
        ),
    }

    if matches!(notice, DiskNotice::NoSpace(_) | DiskNotice::StateTooLarge { .. }) && !has_mirror && copies_bytes >= MIB
    {
        tracing::warn!(
            "copies in the data directory take {} MiB (member.etcd, differing-INDEX, removed-N or replaced-N in member): move \
             them to another disk",
            copies_bytes / MIB
        );
    }
}

pub(super) fn log_plan_notice(notice: &PlanNotice) {
    match notice {
        PlanNotice::DiskCrowded { bytes_max } => tracing::warn!(
            "the key history should leave a fifth of the disk free, so it keeps at most {} MiB of old files, and may be shorter \
             than --ringd-history-retention; free some space, or use a larger disk",
            bytes_max / MIB
        ),
        PlanNotice::SegmentLost(what) => tracing::error!(
            "{what} while this member was writing its log to it, so a restart would lack acknowledged writes. A member of a \
             cluster ends. A single member rejects writes: save its data before you stop it, for example with `ringctl snapshot save`"
        ),
        PlanNotice::KeptChangesRemoved => tracing::warn!(
            "the key history has reached its share of the disk, so it no longer has the changes that the last erasure kept"
        ),
        PlanNotice::ArchiveGap(names) => tracing::error!(
            "the archive will lack {}, because the files that wait for it need too much space; it continues with a later snapshot",
            names.join(", ")
        ),
        PlanNotice::FollowerDropped { member, bytes, lacks_space: true, .. } => tracing::error!(
            "this member's disk has no space for the {} MiB of the log that member {member} has yet to get, so that member needs a \
             new snapshot; use a larger disk here, or reduce the writes until it has caught up",
            bytes / MIB
        ),
        PlanNotice::FollowerDropped { member, bytes, receives_snapshot, .. } => tracing::error!(
            "member {member} is too slow for the writes: it has fallen behind by {} MiB {}, and needs a new snapshot; check the \
             network to that member and its disk, or reduce the writes until it has caught up",
            bytes / MIB,
            if *receives_snapshot { "during the transfer of a snapshot" } else { "while it stored log entries" }
        ),
    }
}
