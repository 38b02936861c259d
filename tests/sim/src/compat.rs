//! Methods of earlier releases, so that programs that use them still compile.

use ringd_core::disk::log_manager::{Admission, SizeChange};
use ringd_core::event::Input;
use ringd_core::state::memory_quota::MemoryNeed;
use ringd_storage::ids::UnixNanos;

use crate::events::HostId;
use crate::host::MemberProcess;
use crate::simulation::Simulation;

impl Simulation {
    /// Gives the node an input and plans the turn that performs the resulting effects.
    pub fn input(&mut self, host: HostId, input: Input<'_>) {
        self.give_input(host, input.into());
    }
}

impl MemberProcess {
    /// Whether the memory and the log have room for a write of this size.
    pub fn admit(&mut self, bytes: usize, change: SizeChange, need: MemoryNeed) -> Admission {
        match self.node.admit_to_memory(|| need) {
            Admission::Yes => self.log.admit(bytes, || change),
            scarce => scarce,
        }
    }

    /// Whether proposals wait, so that a turn is needed.
    #[deprecated = "each turn passes the waiting proposals to raft"]
    pub fn receive_forwarded(&mut self, _wall: UnixNanos) -> bool {
        self.node.queued_bytes() > 0
    }
}
