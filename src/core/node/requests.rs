//! The way of clients' writes, membership changes and linearizable reads into raft, and their timeouts.

use bytes::Bytes;
use ringd_storage::mutation::{self, Mutation};
use ringd_storage::payload::client::without_trace;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::{AuthWrite, FormatLevel, MemberRecord, ProposalId};

use super::Node;
use super::shared::Shared;
use crate::cluster::format_levels::level_of_change;
use crate::cluster::membership::MemberChange;
use crate::effects::Effects;
use crate::etcd::checks::Checks;
use crate::etcd::encode::{has_v2, internal_write};
use crate::etcd::trial::Stage;
use crate::event::ClientToken;
use crate::outcome::{ProposalFailure, ProposalOutcome, ProposalResponse};

impl Node {
    /// Sets the client that the next proposal records.
    pub(super) fn set_sender(&mut self, client: Bytes) {
        let is_readable = self.format_level() >= FormatLevel::LEVEL_4;
        let shortened = if is_readable { None } else { without_trace(&client) };
        self.shared.machine.proposals.next_is_from(shortened.map_or(client, Bytes::from));
    }

    /// Proposes a client's command, or rejects it.
    pub(super) fn propose(&mut self, token: ClientToken, command: Command<'_>) {
        if !self.takes_renewal(token, &command) {
            self.propose_entry(token, command);
        }
    }

    /// Like [`Self::propose`], for a command that needs an entry.
    pub(super) fn propose_entry(&mut self, token: ClientToken, mut command: Command<'_>) {
        let (shared, is_in_trial) = (&mut self.shared, self.trial.stage().is_trial());
        let rejection = if !is_in_trial {
            shared.format_rejection(command.format_level())
        } else if let Command::Auth(change) = &command
            && self.trial.stage() == Stage::Trial
            && shared.machine.proposals.etcd_version().is_some_and(has_v2)
        {
            return self.propose_v2_auth_to_etcd(token, change);
        } else {
            self.trial.rejection(shared, &command)
        };
        if let Some(failure) = rejection.or_else(|| self.values.rejection(shared, &self.start, &command)) {
            return self.reject(token, failure);
        }

        let is_long = shared.machine.proposals.queued_bytes() >= shared.config.queued_bytes;
        if is_long && !shared.leader_accepts() {
            return self.reject(token, ProposalFailure::NotProposed);
        }

        let machine = &mut shared.machine;
        if let Command::V3(write) | Command::V3By { write, .. } = &command {
            machine.proposals.next_copies(machine.mvcc.kept_bytes(write));
        }
        if is_in_trial && let Command::V3By { by, .. } = &mut command {
            *by = machine.mvcc.auth().for_etcd(*by);
        }
        machine.proposals.enqueue(Some(token), command, shared.now, shared.tick);
    }

    /// Proposes a change of v2 users or roles as the writes that etcd makes for it.
    fn propose_v2_auth_to_etcd(&mut self, token: ClientToken, change: &AuthWrite<'_>) {
        let Shared { machine, now, tick, .. } = &mut self.shared;
        let (client, mut requests) = (machine.proposals.take_client(), Vec::new());
        let result = machine.auth.translate(change, |write| requests.push(internal_write(&write)));
        let (Ok(response), Some(last)) = (&result, requests.pop()) else {
            return self.early_effects.answers.push(ProposalResponse { token, outcome: ProposalOutcome::Auth(result) });
        };

        let (proposals, responses) = (&mut machine.proposals, &mut machine.etcd.v2_auth_responses);
        for request in requests {
            proposals.next_is_from(client.clone());
            proposals.enqueue(None, Command::Etcd(&request), *now, *tick);
        }
        responses.retain(|(id, _)| proposals.is_awaited(*id));
        responses.push((ProposalId { origin: proposals.origin(), seq: proposals.next_seq() }, response.clone()));
        proposals.next_is_from(client);
        proposals.enqueue(Some(token), Command::Etcd(&last), *now, *tick);
    }

    /// Fails a write, whose client the next proposal must not record.
    pub(super) fn reject(&mut self, token: ClientToken, failure: ProposalFailure) {
        self.shared.machine.proposals.next_is_from(Bytes::new());
        self.fail(token, failure);
    }

    pub(super) fn fail(&mut self, token: ClientToken, failure: ProposalFailure) {
        self.early_effects.answers.push(ProposalResponse::failed(token, failure));
    }

    /// Lets the proposals be repeated that may be lost with a leader or a connection, as far as the format level permits that.
    pub(super) fn prepare_repetitions(&mut self) {
        let term = self.term_without_repetitions();
        let shared = &mut self.shared;
        shared.machine.proposals.discount_lost(term);
        if shared.machine.format_level >= FormatLevel::LEVEL_7 {
            return shared.machine.proposals.begin_numbering();
        }

        let leader = shared.may_propose().then(|| (shared.replica.leader(), shared.replica.term()));
        // Long enough for a slow quorum, and several times shorter than the timeout of a request.
        let patience = 2 * shared.election_ticks();
        shared.machine.proposals.repeat_renewals(leader, shared.now, shared.tick, patience);
    }

    /// Passes the queued and the repeated proposals to raft.
    pub(super) fn flush_proposals(&mut self, effects: &mut Effects) {
        let shared = &mut self.shared;
        for reply in shared.replica.take_replies() {
            if let Some(refused) = shared.machine.proposals.take_reply(reply, &mut effects.answers) {
                self.leases.refused(shared, &refused);
            }
        }

        if !shared.may_propose() {
            return;
        }
        if shared.machine.proposals.is_numbered() {
            let applied = shared.machine.applied_term;
            shared.machine.proposals.send(&mut shared.replica, applied, shared.tick, &mut effects.answers);
            return;
        }

        shared.machine.proposals.drop_late(&mut effects.answers);
        if shared.machine.proposals.has_queued() {
            self.propose_once(effects);
        }
    }

    /// Passes the queued proposals to raft without numbers.
    fn propose_once(&mut self, effects: &mut Effects) {
        let from = self.shared.machine.proposals.queued_from();
        if self.shared.replica.propose(self.shared.machine.proposals.take_queued()).is_err() {
            let mut rejected = Vec::new();
            self.shared.machine.proposals.reject_from(from, &mut rejected);
            self.leases.refused(&mut self.shared, &(from..));
            let responses =
                rejected.into_iter().map(|token| ProposalResponse::failed(token, ProposalFailure::NotProposed));
            effects.answers.extend(responses);
        }
        debug_assert!(
            !self.shared.machine.proposals.has_queued(),
            "invariant 3: one message has all waiting proposals"
        );
    }

    pub(super) fn run_checks(&mut self, request: Option<Checks>, client: Bytes) {
        if self.is_in_trial() {
            self.shared.machine.proposals.next_is_from(client);
            self.takeover.propose_round(&mut self.shared, request);
            self.shared.machine.proposals.take_client();
        }
    }

    /// Proposes a client's membership change. Outside of a trial, changes of URLs are ordinary commands, because they
    /// don't affect raft's configuration.
    pub(super) fn change_members(&mut self, token: ClientToken, change: MemberChange) {
        let client = self.shared.machine.proposals.take_client();
        if let (MemberChange::Update { id, peer_urls }, false) = (&change, self.is_in_trial()) {
            if let Err(rejection) = self.shared.machine.members.validate(&change) {
                let outcome = ProposalOutcome::Members(Err(rejection));
                self.early_effects.answers.push(ProposalResponse { token, outcome });
                return;
            }
            let peer_urls = peer_urls.iter().map(String::as_str).collect();
            let record = MemberRecord { id: *id, name: "", peer_urls, client_urls: Vec::new() };
            self.shared.machine.proposals.next_is_from(client);
            self.propose(token, Command::UpdateMember(record));
        } else if let Some(failure) =
            self.shared.format_rejection(level_of_change(&change)).filter(|_| !self.is_in_trial())
        {
            self.fail(token, failure);
        } else if !self.reconfig.push_from(client, token, change, self.shared.tick) {
            self.fail(token, ProposalFailure::NotProposed);
        }
    }

    pub(super) fn advance_reconfig(&mut self, effects: &mut Effects) {
        let Shared { config, replica, machine, tick, .. } = &mut self.shared;
        if machine.proposals.has_queued() {
            return;
        }

        // Members below level 4 can only read the limit 1.
        let has_other_limits = machine.format_level >= FormatLevel::LEVEL_4;
        let learners_max = if has_other_limits { config.learners_max } else { config.learners_max.min(1) };
        let rules = (config.strict_reconfig_check, learners_max);
        self.reconfig.propose_next(
            replica,
            &mut machine.proposals,
            &machine.members,
            rules,
            *tick,
            &mut effects.answers,
        );
    }

    /// Starts ReadIndex rounds for waiting lease renewals and reads.
    pub(super) fn start_read_rounds(&mut self, effects: &mut Effects) {
        let leader = Some((self.leader(), self.term()));
        if std::mem::replace(&mut self.asked_leader, leader) != leader {
            self.reads.cancel_round();
            self.lease_queries.cancel_round();
        }
        if self.members().len() > 1 {
            self.shared_until = self.shared.replica.last_index();
        }

        self.send_lease_queries(effects);
        if self.may_read()
            && let Some(context) = self.reads.begin_round(self.shared.tick)
        {
            if self.is_current_alone()
                || self.may_read_before_long_entry()
                || mutation::is_on(Mutation::ReadWithoutRound)
            {
                self.reads.confirmed(&context, self.shared.machine.applied);
            } else {
                self.shared.replica.read_index(context);
            }
        }
    }

    /// Whether an entry is being applied in steps, and no client can know it or a later one, because no other member has them. In a
    /// cluster, another member may be faster. Even a read of other keys must then wait, because its response has the revision, which
    /// Kubernetes takes for the newest one.
    fn may_read_before_long_entry(&self) -> bool {
        let machine = &self.shared.machine;
        let is_alone = self.is_leader() && machine.members.len() == 1 && machine.applied >= self.shared_until;
        // A value may be missing for good, and the health checks have to notice that.
        is_alone && machine.mvcc.is_unfinished() && !machine.needs_values()
    }

    /// Whether a ReadIndex round can start. A leader drops rounds before the first entry of its term is committed, and reads
    /// can't be answered before that entry is applied.
    fn may_read(&self) -> bool {
        self.has_leader() && self.start.knows_all_acknowledged(&self.shared)
    }

    /// Whether requests wait that raft can take now.
    pub(super) fn has_requests_for_raft(&self) -> bool {
        if self.shared.replica.has_replies() || self.lease_queries.wait_for_a_round() && self.may_query() {
            return true;
        }
        if self.shared.machine.proposals.has_new() {
            return self.shared.may_propose();
        }
        self.reads.wait_for_a_round() && self.may_read() || self.reconfig.is_ready(&self.shared.replica)
    }

    /// Fails writes and membership changes that have waited for too long.
    pub(super) fn expire_writes(&mut self) {
        let (mut late, mut late_queries) = (Vec::new(), Vec::new());
        if let Some(oldest) = self.oldest_request_tick() {
            self.shared.machine.proposals.expire(oldest, &mut late);
            self.reconfig.expire_changes(oldest, &mut self.early_effects.answers);
            self.lease_queries.expire(oldest, &mut late_queries);

            // A leader waits for its decisions about leases without a timeout.
            if !self.is_leader() {
                self.shared.machine.proposals.expire_pending(oldest);
            }
        }
        self.trial.expire_dropped_writes(&mut self.shared, &mut late);

        for token in late_queries.into_iter().map(|query| query.token).chain(late) {
            self.fail(token, ProposalFailure::Timeout);
        }
    }

    /// Answers the reads whose entries are applied, and fails those that have waited for too long.
    pub(super) fn end_reads(&mut self, effects: &mut Effects) {
        self.reads.applied(self.shared.machine.applied, &mut effects.reads_ready);
        if let Some(oldest) = self.oldest_request_tick() {
            self.reads.expire(oldest, &mut effects.reads_failed);
        }
        self.start.end_read(effects);
    }

    /// Requests from before this tick have timed out.
    const fn oldest_request_tick(&self) -> Option<u64> {
        self.shared.tick.checked_sub(self.shared.config.request_timeout_ticks)
    }
}
