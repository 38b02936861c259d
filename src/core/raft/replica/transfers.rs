//! The pauses between the transfers of snapshots to a follower.
//!
//! raft-rs would repeat a failed transfer at once. Each attempt reads the whole snapshot, and a follower without space fails all of
//! them, so the pause before the next attempt doubles.

use std::collections::BTreeMap;

use ringd_storage::ids::MemberId;

use super::Replica;

const FIRST_PAUSE_TICKS: u64 = 5;
/// Less than the default request timeout, so that a request outlasts the pause after the link has recovered.
const PAUSE_TICKS_MAX: u64 = 40;

/// By member: the pause after its last transfer, if that has failed.
pub(super) type Pauses = BTreeMap<u64, Pause>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    ticks: u64,
    until: u64,
}

impl Replica {
    /// Begins the pause after a failed transfer, or forgets the earlier failures.
    pub(super) fn note_transfer(&mut self, to: MemberId, ok: bool) {
        // A transfer that the writes have outrun has worked until then.
        let earlier = self.transfer_pauses.remove(&to.get()).filter(|_| !self.has_dropped(to.get()));
        if !ok && self.knows(to.get()) {
            let ticks = earlier.map_or(FIRST_PAUSE_TICKS, |pause| PAUSE_TICKS_MAX.min(2 * pause.ticks));
            self.transfer_pauses.insert(to.get(), Pause { ticks, until: self.ticks + ticks });
        }
        self.withhold_snapshot();
    }

    /// Keeps the snapshot from the members whose pauses haven't ended.
    pub(super) fn withhold_snapshot(&mut self) {
        let paused = self.transfer_pauses.iter().filter(|(_, pause)| self.ticks < pause.until);
        let members = paused.map(|(member, _)| *member).collect();
        self.raw.mut_store().withhold_snapshot(members);
    }
}
