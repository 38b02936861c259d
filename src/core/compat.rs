//! Paths and names of earlier releases, so that programs that use them still compile.

use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use raft::eraftpb::Entry;
use ringd_storage::dir::kept;
use ringd_storage::ids::{EtcdIndex, MemberId, RaftIndex, Revision, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::io::medium::Medium;
use ringd_storage::log::record::EntryKind;
use ringd_storage::payload::origin::EtcdVersion;
use ringd_storage::payload::v3_auth::By;
use ringd_storage::payload::{Command, Proposal};

use crate::cluster::membership::Membership;
use crate::cluster::reconfig::{OwnRemoval, Reconfig};
use crate::disk::log_manager::{DiskNotice, LogManager};
use crate::etcd::encode;
use crate::event::{ClientToken, Effects, ProposalResponse, SnapshotSummary, Standing};
use crate::history::replay::{Replay, ReplayedEntry};
use crate::node::Node;
use crate::raft::proposals::Proposals;
use crate::raft::replica::{ReadStates, Replica};
use crate::raft::vote_guard::VoteGuard;
use crate::state::machine::{Applied, Machine};
use crate::step::Step;
use crate::v2::auth::V2Auth;
use crate::v2::{Fired, NodeRef, PathWatcherId, Store, StoreError};
use crate::v3::auth::AccessRequest;
use crate::v3::{Export, KeyValue, Mvcc, RangeReader, Replaced, Response, TxnReader};

// Re-exports, because variants can't be imported through a type alias. The modules of the types export these names.
pub use crate::cluster::membership::MemberRejection as MemberRefusal;
pub use crate::cluster::restart::ForceRejection as ForceRefusal;
pub use crate::disk::log_manager::WriteRejection as WriteRefusal;
pub use crate::event::ProposalResponse as ProposalAnswer;
pub use crate::raft::message::MessageRejection as MessageRefusal;
pub use crate::raft::message::Rejections as Refusals;
pub use crate::v2::auth::V2AuthRejection as V2AuthRefusal;
pub use crate::v3::Rejection as Refusal;
pub use crate::v3::auth::AuthStoreRejection as AuthStoreRefusal;

pub use crate::{disk::repair as restoration, v2 as store};

/// The modules that were in the root of the crate. They stay in the documentation, because `cargo-semver-checks` skips hidden
/// paths.
pub mod modules {
    pub use crate::cluster::{
        bootstrap, cluster_version, format_levels, logged_members, membership, reconfig, restart,
    };
    pub use crate::disk::{disk_budget, log_manager, repair, retention, snapshot_files};
    pub use crate::raft::{entries, message, proposals, raft_log, reads, replica, vote_guard};
    pub use crate::state::{alarms, erasure, install, machine, memory_quota, root_account, state_hash};

    // A re-export of a module that is hidden itself would be hidden, too.
    pub mod auth {
        pub use crate::v2::auth::*;
    }

    pub mod log_reads {
        pub use crate::node::log_reads::*;
    }

    pub mod notes {
        pub use crate::history::notes::*;
    }

    pub mod replay {
        pub use crate::history::replay::*;
    }

    pub mod turn {
        pub use crate::node::turn::*;
    }
}

// These have moved to the storage. `cargo-semver-checks` doesn't follow re-exports from other crates.
pub mod pace {
    /// Pauses in proportion to the work since the last pause.
    pub fn pause_after_work() {
        ringd_storage::io::pace::pause_after_work();
    }
}

/// The directory that contains the snapshot directory `snap`.
#[must_use]
pub fn member_directory(snap: &FsMedium) -> PathBuf {
    kept::member_directory(snap)
}

/// Removes the kept changes that the log doesn't continue. Returns whether some remain. Blocks.
pub fn remove_obsolete(wal: &FsMedium, snap: &FsMedium) -> io::Result<bool> {
    kept::remove_obsolete(wal, snap)
}

/// Removes incomplete copies, and the kept changes for whose last entry `stays` returns false. Returns whether some remain. Blocks.
pub fn remove_unless(snap: &FsMedium, stays: impl Fn(RaftIndex) -> bool) -> io::Result<bool> {
    kept::remove_unless(snap, stays)
}

/// Whether a cluster of this version has a request for `command`.
#[must_use]
pub fn can_translate(command: &Command<'_>, version: EtcdVersion) -> bool {
    encode::has_request(&command.clone().into(), version)
}

/// The data of the wrapped entry for a proposal. `client` must also be the context of that entry. `None` unless
/// [`can_translate`] is true.
#[must_use]
pub fn translate(proposal: &Proposal<'_>, client: &[u8], version: EtcdVersion) -> Option<Vec<u8>> {
    encode::encode_proposal(&proposal.clone().into(), client, version)
}

impl ReplayedEntry {
    /// The proposal in the entry. `None` for raft's own entries, membership changes, and commands that [`Command`] lacks.
    pub fn proposal(&self) -> Option<Proposal<'_>> {
        let entry = self.entry();
        if entry.kind == EntryKind::Normal { Proposal::decode(entry.data).ok() } else { None }
    }
}

impl Node {
    #[deprecated = "use `erasure_rejection`"]
    pub fn erasure_refusal(&self) -> Option<Rc<str>> {
        self.erasure_rejection()
    }

    #[deprecated = "use `capture_step`"]
    pub fn capture_slice(&mut self, out: &mut Vec<u8>, budget_bytes: usize) -> Option<SnapshotSummary> {
        self.capture_step(out, budget_bytes)
    }

    #[deprecated = "use `discard_step`"]
    pub fn discard_slice(&mut self) -> bool {
        self.discard_step().is_more()
    }
}

impl Replica {
    #[deprecated = "use `has_leader_contact`"]
    pub fn hears_leader(&self) -> bool {
        self.has_leader_contact()
    }

    #[deprecated = "use `take_rejected`"]
    pub fn take_refused(&mut self) -> Option<(MemberId, MessageRefusal)> {
        self.take_rejected()
    }

    #[deprecated = "use `process_ready`"]
    pub fn pump(
        &mut self,
        effects: &mut Effects,
        may_apply: bool,
        apply: impl FnMut(&mut Self, Entry, &mut Effects) -> Result<bool, String>,
    ) -> Result<ReadStates, String> {
        self.process_ready(effects, may_apply, apply)
    }

    #[deprecated = "use `compact_step`"]
    pub fn compact(&mut self, index: RaftIndex, limit: u64) -> bool {
        self.compact_step(index, limit).is_more()
    }
}

impl Store {
    #[deprecated = "use `take_over`"]
    pub fn succeed(&mut self, old: &mut Self, fired: &mut Vec<Fired>, ended: &mut Vec<(u64, PathWatcherId)>) {
        self.take_over(old, fired, ended);
    }

    #[deprecated = "use `lookup`"]
    pub fn look(&self, path: &[u8]) -> Result<NodeRef<'_>, StoreError> {
        self.lookup(path)
    }

    #[deprecated = "use `continue_above`"]
    pub fn go_on_above(&mut self, index: EtcdIndex) {
        self.continue_above(index);
    }

    #[deprecated = "use `repair`"]
    pub fn restore(&mut self, whole: &KeyValue) {
        self.repair(whole);
    }

    #[deprecated = "use `capture_step`"]
    pub fn capture_slice(&mut self, out: &mut Vec<u8>, budget_bytes: usize) -> bool {
        self.capture_step(out, budget_bytes).is_more()
    }

    #[deprecated = "use `free_step`"]
    pub fn drop_slice(&mut self) -> bool {
        self.free_step().is_more()
    }
}

impl Mvcc {
    #[deprecated = "use `take_over`"]
    pub fn succeed(&mut self, old: &mut Self) {
        self.take_over(old);
    }

    #[deprecated = "use `authorize`"]
    pub fn judge(&self, by: Option<By<'_>>, request: AccessRequest<'_>) -> Result<(), Refusal> {
        self.authorize(by, request)
    }

    #[deprecated = "use `resume`"]
    pub fn go_on(&mut self) -> Option<Result<Response, Refusal>> {
        self.resume()
    }

    #[deprecated = "use `continue_above`"]
    pub fn go_on_above(&mut self, revision: Revision) {
        self.continue_above(revision);
    }

    #[deprecated = "use `repair`"]
    pub fn restore(&mut self, kv: KeyValue) {
        self.repair(kv);
    }

    #[deprecated = "use `capture_step`"]
    pub fn capture_slice(&mut self, out: &mut Vec<u8>, budget_bytes: usize) -> bool {
        self.capture_step(out, budget_bytes).is_more()
    }

    #[deprecated = "use `free_step`"]
    pub fn drop_slice(&mut self) -> bool {
        self.free_step().is_more()
    }
}

impl RangeReader {
    #[deprecated = "use `step`"]
    pub fn slice(&mut self, store: &Mvcc, keys_max: usize) -> Result<bool, Refusal> {
        self.step(store, keys_max).map(Step::is_more)
    }

    #[deprecated = "use `free_step`"]
    pub fn let_go(&mut self, keys_max: usize) -> bool {
        self.free_step(keys_max).is_done()
    }
}

impl TxnReader {
    #[deprecated = "use `free_step`"]
    pub fn let_go(&mut self, keys_max: usize) -> bool {
        self.free_step(keys_max).is_done()
    }
}

impl Response {
    #[deprecated = "use `free_step`"]
    pub fn let_go(&mut self, left: &mut usize) -> bool {
        self.free_step(left).is_done()
    }
}

impl Export {
    #[deprecated = "use `step`"]
    pub fn slice(&mut self, store: &Mvcc, out: &mut Vec<u8>) -> Result<bool, Replaced> {
        self.step(store, out).map(Step::is_more)
    }
}

impl V2Auth {
    #[deprecated = "use `take_over`"]
    pub const fn succeed(&mut self, old: &Self) {
        self.take_over(old);
    }
}

impl Machine {
    /// Applies a committed entry, and records in the fields of the machine what it was. After a long entry,
    /// [`Machine::is_unfinished`] is true, and [`Machine::resume`] has to be called before the next entry.
    ///
    /// # Errors
    /// A message for the operator if the entry can't be applied. The node must stop.
    pub fn apply(&mut self, replica: &mut Replica, entry: &Entry, effects: &mut Effects) -> Result<(), String> {
        match effects.as_current(|effects| self.apply_entry(replica, entry, effects))? {
            Applied::Expiry => self.nodes_expired = true,
            Applied::MemberChange(id) => self.changed = Some(id),
            Applied::Proposal(id) => {
                self.lease_entry_applied |= self.awaited_lease_entry.take_if(|awaited| *awaited == id).is_some();
            }
            Applied::Comparison(..) | Applied::Check(..) | Applied::Takeover | Applied::Other => {}
        }
        Ok(())
    }

    #[deprecated = "use `resume`"]
    pub fn go_on(&mut self, effects: &mut Effects) {
        self.resume(effects);
    }

    #[deprecated = "use `repair`"]
    pub fn restore(&mut self, version: KeyValue) {
        self.repair(version);
    }
}

impl Proposals {
    /// Queues a command. `token` is `None` for proposals of the node itself, whose result no client needs.
    pub fn queue(&mut self, token: Option<ClientToken>, command: Command<'_>, at: UnixNanos, tick: u64) {
        self.enqueue(token, command.into(), at, tick);
    }

    #[deprecated = "use `reject_from`"]
    pub fn refuse_from(&mut self, from_seq: u64, refused: &mut Vec<ClientToken>) {
        self.reject_from(from_seq, refused);
    }
}

impl Reconfig {
    /// Fails requests from before `tick` that are still waiting, and stops waiting for a change that was proposed before `tick`.
    pub fn expire(&mut self, tick: u64, responses: &mut Vec<ProposalResponse>) {
        let mut current = Vec::new();
        self.expire_changes(tick, &mut current);
        responses.extend(current.into_iter().map(Into::into));
    }

    /// Proposes the next valid change, if there is a leader and no other change in progress. `rules` are `--strict-reconfig-check`
    /// and the maximum number of learners. `proposals` must not have queued entries.
    pub fn advance(
        &mut self,
        replica: &mut Replica,
        proposals: &mut Proposals,
        members: &Membership,
        rules: (bool, u64),
        tick: u64,
        responses: &mut Vec<ProposalResponse>,
    ) {
        let mut current = Vec::new();
        self.propose_next(replica, proposals, members, rules, tick, &mut current);
        responses.extend(current.into_iter().map(Into::into));
    }
}

impl OwnRemoval {
    #[deprecated = "use `reported_by`"]
    pub fn told_by(&mut self, member: MemberId) {
        self.reported_by(member);
    }
}

impl Replay {
    #[deprecated = "use `continue_above`"]
    pub fn go_on_above(&mut self, index: EtcdIndex, revision: Revision) {
        self.continue_above(index, revision);
    }
}

impl VoteGuard {
    #[deprecated = "use `record_report`"]
    pub fn hear(&mut self, member: MemberId, standing: Standing) {
        self.record_report(member, standing);
    }
}

impl<M: Medium> LogManager<M> {
    #[deprecated = "use `merge_ended`"]
    pub fn merge_is_over(&mut self, is_published: bool) {
        self.merge_ended(is_published);
    }

    #[deprecated = "use `end_turn`"]
    pub fn turn_is_over(&mut self, queued_bytes: u64, state_bytes: u64, applied: RaftIndex) -> bool {
        self.end_turn(queued_bytes, state_bytes, applied)
    }

    #[deprecated = "use `set_block_shortage`"]
    pub fn lacks_blocks(&mut self, reason: Option<String>) {
        self.set_block_shortage(reason);
    }

    #[deprecated = "use `retry_allocation`"]
    pub fn look_again(&mut self) {
        self.retry_allocation();
    }

    #[deprecated = "use `is_spare_urgent`"]
    pub const fn in_hurry(&self) -> bool {
        self.is_spare_urgent()
    }

    #[deprecated = "use `take_notices`"]
    pub fn take_news(&mut self) -> Vec<DiskNotice> {
        self.take_notices()
    }
}

impl crate::node::Node {
    /// Always false, because old entries leave the memory.
    #[doc(hidden)]
    pub const fn log_is_full(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::{LeaseId, Term};
    use ringd_storage::log::format::HardState;
    use ringd_storage::payload::ProposalId;
    use ringd_storage::payload::v3::Write;

    use super::*;
    use crate::install::State;
    use crate::raft_log::RaftLog;
    use crate::replica::ReplicaStart;
    use crate::v2::StoreOptions;

    #[test]
    fn the_released_apply_fills_the_released_fields() {
        let (own, applied, at) = (MemberId::new(1), RaftIndex::ZERO, UnixNanos::ZERO);
        let log = RaftLog::recovered(&HardState::default(), &[], &[], applied, Term::ZERO, Vec::new());
        let mut replica = Replica::new(ReplicaStart { id: own, election_ticks: 10, seed: 0, applied, log }).unwrap();
        let state = State::empty(&StoreOptions::default());
        let mut machine = Machine::new(state, Proposals::new(own, at), (applied, Term::ZERO));
        machine.awaited_lease_entry = Some(ProposalId { origin: own, seq: 2 });

        let commands = [Command::Expire { limit: 1 }, Command::V3(Write::LeaseRevoke { id: LeaseId::new(7) })];
        for (index, command) in (1..).zip(commands) {
            let mut data = Vec::new();
            Proposal { id: ProposalId { origin: own, seq: index }, at, command }.encode_into(&mut data);
            let entry = Entry { index, term: 1, data: data.into(), ..Entry::default() };
            assert_eq!(machine.apply(&mut replica, &entry, &mut Effects::default()), Ok(()));

            assert_eq!(std::mem::take(&mut machine.nodes_expired), index == 1);
            assert_eq!((machine.lease_entry_applied, machine.awaited_lease_entry.is_none()), (index == 2, index == 2));
        }
    }
}
