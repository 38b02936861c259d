//! A node in a cluster that has come from etcd: its stage, its proposals in a trial, and the effects of the decisions in
//! `etcd/trial.rs`.

use ringd_storage::ids::{MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::payload::Command;
use ringd_storage::payload::origin::{EtcdVersion, OriginRecord};
use ringd_storage::payload::v3::{Op, Txn, Write};

use super::Node;
use super::comparison::Difference;
use crate::cluster::membership::{BOOTSTRAP_TERM, Member};
use crate::etcd::checkpoint::Checkpoint;
use crate::etcd::hash_check::Occasion;
use crate::etcd::trial::{Program, Stage};
use crate::etcd::wrap::is_takeover;
use crate::event::{Effects, Notice, ProposalFailure, Standing};
use crate::raft::entries::position_of;
use crate::raft::message::{MessageType, PeerMessage};
use crate::v3::Rejection;

impl Node {
    #[inline]
    pub const fn stage(&self) -> Stage {
        self.trial.stage
    }

    /// Whether other members may run etcd.
    #[inline]
    pub const fn is_in_trial(&self) -> bool {
        self.trial.stage.is_trial()
    }

    /// `None` unless the cluster has come from etcd.
    #[inline]
    pub const fn origin(&self) -> Option<&OriginRecord> {
        self.machine.origin.as_ref()
    }

    #[must_use]
    pub fn program_of(&self, member: MemberId) -> Program {
        if member == self.config.id { Program::Ringd } else { self.trial.program_of(member) }
    }

    /// Whether [`Command::Takeover`] is applied, or is in the log and may have been committed.
    pub fn log_has_takeover(&self) -> bool {
        self.stage() == Stage::TakenOver || self.takeover.is_some_and(|position| self.replica.has_entry(position))
    }

    #[must_use]
    pub fn hash_occasion(&self) -> Occasion {
        Occasion::of(&self.machine)
    }

    /// Starts a checkpoint after the last applied entry, if that is possible now.
    pub fn begin_checkpoint(&mut self) -> Option<Checkpoint> {
        if self.stage() == Stage::Trial { Checkpoint::begin(&mut self.machine) } else { None }
    }

    /// Sets `--auth-token-ttl`, which logins in etcd's format don't contain.
    pub const fn set_token_ttl(&mut self, seconds: u64) {
        self.machine.etcd.token_ttl = seconds;
    }

    /// Derives the stage from the state. Must follow each change of the state.
    pub(super) fn update_stage(&mut self, notices: &mut Vec<Notice>) {
        let Some(origin) = &self.machine.origin else { return };
        self.machine.proposals.set_etcd_version((!origin.is_taken_over).then_some(origin.version));
        self.machine.mvcc.set_trial(!origin.is_taken_over);

        let differs = self.machine.etcd.differs.is_some();
        notices.extend(self.machine.etcd.differs.take().map(Notice::EtcdNotFollowed));
        let stage = match self.stage() {
            _ if origin.is_taken_over => Stage::TakenOver,
            _ if differs => Stage::Differs,
            Stage::Differs => Stage::Differs,
            _ => Stage::Trial,
        };
        let before = std::mem::replace(&mut self.trial.stage, stage);
        if before == stage {
            return;
        }

        notices.push(Notice::StageChanged(stage));
        if before == Stage::Differs {
            // The others have taken over, so etcd can't repair this member, but their snapshot can.
            self.comparison.difference = Some(Difference::KeepingFiles);
            notices.push(Notice::StateDiffers { index: self.machine.applied });
        }
    }

    /// Ends [`Stage::Differs`], which describes the state that a snapshot from the leader has replaced.
    pub(super) fn update_stage_after_snapshot(&mut self, notices: &mut Vec<Notice>) {
        if self.stage() == Stage::Differs {
            self.trial.stage = Stage::Trial;
            notices.push(Notice::StageChanged(Stage::Trial));
        }
        self.update_stage(notices);
    }

    pub(super) fn etcd_hash_differs(&mut self) {
        if self.stage() == Stage::Trial {
            self.trial.stage = Stage::Differs;
            self.early_effects.notices.push(Notice::StageChanged(Stage::Differs));
        }
    }

    pub(super) fn set_program(&mut self, member: MemberId, program: Program) {
        if self.trial.program_of(member) == Program::Etcd && program != Program::Etcd {
            // Writes would wait for an election timeout.
            self.replica.cancel_transfer_to(member);
        }
        self.trial.set_program(member, program);
    }

    /// Whether raft may process a message from another member.
    pub(super) fn accepts(&mut self, message: &PeerMessage) -> bool {
        if self.stage() != Stage::Ordinary && !self.trial.receive(message, self.log_has_takeover(), self.tick) {
            return false;
        }
        if self.is_in_trial() {
            self.inform_vote_guard(message);
            return true;
        }
        self.format_levels.accepts(message, &self.machine, &self.replica)
    }

    /// etcd sends no [`Standing`], but its requests for votes contain the end of its log. While there is no leader, all voters
    /// send such requests.
    fn inform_vote_guard(&mut self, message: &PeerMessage) {
        let from = MemberId::new(message.from);
        let term = match message.get_msg_type() {
            _ if self.vote_guard.is_none() || self.program_of(from) != Program::Etcd => return,
            MessageType::MsgRequestVote => message.term,
            MessageType::MsgRequestPreVote => message.term.saturating_sub(1),
            _ => return,
        };

        let mut voters = self.known_voters();
        if !voters.contains(&from) {
            voters = self.trial.reached().chain([self.config.id]).collect();
        }
        let standing = Standing {
            last_index: RaftIndex::new(message.index),
            last_term: Term::new(message.log_term),
            term: Some(Term::new(term)),
            past_bootstrap: message.log_term > BOOTSTRAP_TERM.get(),
            voters,
            ..Standing::default()
        };
        if let Some(guard) = &mut self.vote_guard {
            guard.record_report(from, standing);
        }
    }

    /// Whether this member is in contact with etcd in a trial.
    pub(super) fn has_etcd_peer(&self) -> bool {
        self.is_in_trial() && self.trial.reached().any(|id| self.program_of(id) == Program::Etcd)
    }

    /// Removes the messages that their recipients must not get. Raft has just added the appends and the messages from these
    /// positions on.
    pub(super) fn fence(&mut self, effects: &mut Effects, (first_append, first_message): (usize, usize)) {
        if !self.log_has_takeover() {
            let mut entries = effects.appends[first_append..].iter().flat_map(|append| &append.entries);
            self.takeover = entries.find(|entry| is_takeover(entry)).map(position_of);
        }

        let has_takeover = self.log_has_takeover();
        let withheld = effects.messages.extract_if(first_message.., |sent| !self.trial.prepare(sent, has_takeover));
        let snapshots = withheld.filter(|message| message.get_msg_type() == MessageType::MsgSnapshot);
        let lagging: Vec<MemberId> = snapshots.map(|message| MemberId::new(message.to)).collect();

        for member in lagging {
            self.replica.snapshot_sent(member, false);
            if !has_takeover && self.trial.should_report_lag(self.tick) {
                effects.notices.push(Notice::SnapshotWithheld { member });
            }
        }
    }

    /// Takes over, or hands the leadership to etcd, if either is due. Follows [`Node::flush_proposals`], so that no decision of
    /// this leader is forwarded to the next one.
    pub(super) fn lead_trial(&mut self, now: UnixNanos, effects: &mut Effects) {
        if !self.is_in_trial() || !self.replica.is_leader() || self.log_has_takeover() {
            return;
        }
        self.trial.lead(self.replica.term(), self.tick);
        if self.replica.is_transferring() {
            return;
        }

        // The takeover can't wait for a commit in this term, because the quorum may need a snapshot for that.
        let others = || self.replica.voters().filter(|id| *id != self.config.id);
        if self.trial.is_takeover_due(others(), self.tick) && self.knows_voters() && !self.is_blocked() {
            self.machine.proposals.queue(None, Command::Takeover, now, self.tick);
            self.flush_proposals(effects);
        } else if let Some(to) =
            self.trial.take_successor(others().filter(|id| self.replica.has_caught_up(*id)), self.tick)
        {
            self.replica.transfer_leadership_to(to);
        }
    }

    /// Whether this leader has applied the membership changes in its log, or can't commit them.
    fn knows_voters(&self) -> bool {
        let is_stuck = self.trial.has_led_for_long(self.tick) && self.machine.applied == self.replica.committed();
        !self.replica.change_is_pending() || is_stuck
    }

    /// Why a client's command is rejected in a trial, if it is.
    pub(super) fn trial_rejection(&self, command: &Command<'_>) -> Option<ProposalFailure> {
        match command {
            _ if self.stage() == Stage::Differs => Some(ProposalFailure::NotProposed),
            _ if self.may_write(command) => None,
            // Only the leader renews leases, in its memory.
            Command::V3(Write::LeaseRenew { .. }) | Command::V3By { write: Write::LeaseRenew { .. }, .. } => {
                Some(ProposalFailure::NotProposed)
            }
            Command::Erasure(_) | Command::ClusterVersion(_) | Command::Keys(_) => {
                Some(unsupported("repeat it after the takeover"))
            }
            _ => Some(Self::needs_etcd()),
        }
    }

    /// Checks the revisions of the outermost reads of a transaction. Before 3.7, etcd would apply its writes although a read fails.
    ///
    /// # Errors
    /// The error of a read in either branch.
    #[inline]
    pub fn check_reads_in_trial(&self, txn: &Txn<'_>) -> Result<(), Rejection> {
        if self.origin().is_none_or(|origin| origin.is_taken_over || origin.version >= EtcdVersion::V3_7) {
            return Ok(());
        }

        txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
            Op::Range(read) => self.machine.mvcc.check_read_as_etcd(read),
            _ => Ok(()),
        })
    }

    /// The rejection of a request that only etcd can propose in a trial.
    pub(super) fn needs_etcd() -> ProposalFailure {
        unsupported("send this to an etcd member")
    }

    /// Publishes the name and the client URLs, which is the only announcement that etcd knows. A member that may have lost entries
    /// needs an entry of its own even if they haven't changed.
    pub(super) fn announce_in_trial(&mut self, now: UnixNanos) {
        // The form of the request depends on the cluster version, which older entries may change.
        let is_current = self.machine.applied_term == self.replica.term() && !self.is_only_voter();
        let Some(own) = self.machine.members.get(self.config.id).filter(|_| is_current) else { return };
        let is_restricted = self.vote_guard.as_ref().is_some_and(|guard| !guard.is_free);

        if (is_restricted || !self.is_published && !self.is_named(own)) && !self.is_pending(self.announcements.name) {
            let announced =
                Member { name: self.config.name.clone(), client_urls: self.config.client_urls.clone(), ..own.clone() };
            self.announcements.name = Some(self.own_proposal());
            self.machine.proposals.queue(None, Command::Publish(announced.record()), now, self.tick);
        }
    }

    /// Fails the writes that are still unanswered an election timeout after a change of the leader. etcd drops proposals while it
    /// hands over, and their clients would wait for the whole timeout of a request.
    pub(super) fn expire_dropped_writes(&mut self) {
        let due = self.tick.checked_sub(self.config.election_ticks as u64);
        let Some(changed) = due.and_then(|tick| self.leader_changes.take(&tick)) else { return };

        let mut late = Vec::new();
        self.machine.proposals.expire(changed + 1, &mut late);
        for token in late {
            self.fail(token, ProposalFailure::Timeout);
        }
    }
}

fn unsupported(remedy: &str) -> ProposalFailure {
    let text = format!("etcdserver: not capable: ringd doesn't support this request during the trial; {remedy}");
    ProposalFailure::Unsupported(text.into())
}
