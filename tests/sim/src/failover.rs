//! Checks that the clients of healthy members don't notice the loss of a leader: none of their requests fails, and none is applied twice
//! or out of order.
//!
//! A member is healthy if it belongs to a connected majority without faults of its own. Any other member may crash, pause, stop or be
//! cut off, and single messages may be lost. `sickness` has the promises for a leader that is sick but still heard.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringd_core::effects::Effects;
use ringd_core::event::ClientToken;
use ringd_core::input::Input;
use ringd_core::outcome::{ProposalFailure, ProposalOutcome, ProposalResponse};
use ringd_core::raft::entries::Append;
use ringd_core::raft::message::MessageType;
use ringd_storage::ids::{MemberId, RaftIndex};
use ringd_storage::log::record::{EntryKind, EntryRef, Record};
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::{FormatLevel, ProposalId, codec};

use crate::check::departures::DepartureChecker;
use crate::check::proposals::ProposalChecker;
use crate::events::{HostId, Nanos, SimEvent};
use crate::simulation::{FailureClass, HOSTS_MAX, Simulation, TICK};

/// The client of one in this many writes gives up after [`SHORT_PATIENCE`]. Every second one has announced that as its deadline.
const IMPATIENT_EVERY: u32 = 8;
const SHORT_PATIENCE: Nanos = 3 * TICK;

#[derive(Default)]
pub(crate) struct Failovers {
    proposals: ProposalChecker,
    departures: DepartureChecker<ClientToken>,
    /// The first sequence number of each host's process.
    first_seq: [u64; HOSTS_MAX],
    /// For how many ticks each host has been healthy.
    healthy_ticks: [u64; HOSTS_MAX],
    /// The host, its incarnation, the token and the sequence number of each write of an impatient client, by client and request.
    impatient: BTreeMap<(u16, u32), (HostId, u32, ClientToken, u64)>,
    /// The requests that may fail at a healthy member: writes whose answers reach no client, and moves of the leadership.
    may_fail: BTreeSet<ClientToken>,
}

impl Simulation {
    /// Called before the first turn of a process.
    pub(crate) fn observe_proposals(&mut self, host: HostId) {
        let node = self.node(host).expect("the process is running");
        self.failovers.first_seq[usize::from(host)] = node.proposals_settled().1;
        self.failovers.healthy_ticks[usize::from(host)] = 0;
    }

    /// Proposes the write of a v2 client, which may leave before the answer.
    pub(crate) fn propose_for_client(&mut self, host: HostId, token: ClientToken, command: Command<'_>) {
        if !token.seq.is_multiple_of(IMPATIENT_EVERY) {
            return self.give_input(host, Input::Propose { token, command });
        }

        let client = token.slot as u16;
        if self.propose_revocably(host, token, command) {
            self.queue.plan(self.now + SHORT_PATIENCE, SimEvent::RequestTimeout(client, token.seq));
            if token.seq.is_multiple_of(2 * IMPATIENT_EVERY) {
                self.set_deadline(client, token.seq, self.now + SHORT_PATIENCE);
            }
        }
    }

    /// Proposes a write for which [`Self::abandon_write`] may follow. Returns false if the node has rejected the write.
    pub(crate) fn propose_revocably(&mut self, host: HostId, token: ClientToken, command: Command<'_>) -> bool {
        let (wall, incarnation) =
            (self.hosts[usize::from(host)].clock(self.now), self.hosts[usize::from(host)].incarnation);
        let node = &mut self.hosts[usize::from(host)].process.as_mut().expect("the process is running").node;
        let seq = node.proposals_settled().1;
        node.handle_input(Input::Propose { token, command }, wall);

        let is_accepted = node.proposals_settled().1 > seq;
        if is_accepted {
            self.failovers.departures.accepts((node.config().id.get(), seq), token);
            self.failovers.impatient.insert((token.slot as u16, token.seq), (host, incarnation, token, seq));
        }
        self.plan_turn(host);
        is_accepted
    }

    /// Lets a host notice that an impatient client has left.
    pub(crate) fn abandon_write(&mut self, client: u16, request: u32) {
        self.set_deadline(client, request, 0);
    }

    fn set_deadline(&mut self, client: u16, request: u32, at: Nanos) {
        let Some((host, incarnation, token, seq)) = self.failovers.impatient.remove(&(client, request)) else { return };
        if !self.is_running(host, incarnation) || self.is_paused(host) {
            return;
        }

        let Some(node) = self.node(host).filter(|node| node.proposals_settled().0 <= seq) else { return };
        let (member, term) = (node.config().id.get(), node.term().get());
        if at <= self.now {
            self.failovers.proposals.abandons((member, seq), term);
        }
        self.failovers.departures.limits((member, seq), at);
        self.failovers.may_fail.insert(token);
        self.give_input(host, Input::Deadline { token, at: Duration::from_nanos(at) });
    }

    /// `ringctl move-leader`, if ringd leads. It times out unless its target can win an election, however healthy the leader is.
    pub(crate) fn move_leader_to(&mut self, host: HostId, token: ClientToken) {
        if let Some(leader) = self.leader() {
            self.failovers.may_fail.insert(token);
            self.give_input(leader, Input::MoveLeader { token, to: self.hosts[usize::from(host)].id });
        }
    }

    /// Lets the other hosts see that the streams of this one have ended.
    pub(crate) fn show_crash(&mut self, host: HostId) {
        let member = self.hosts[usize::from(host)].id;
        for other in (0..self.hosts.len() as HostId).filter(|other| *other != host) {
            let (at, incarnation) = (self.arrival(host, other), self.hosts[usize::from(other)].incarnation);
            self.queue.plan(at, SimEvent::Unreachable(other, incarnation, member));
        }
    }

    /// Reports a broken stream, and the failure of the next attempt to connect. A cut in either direction looks like a crash, so
    /// the core gets more wrong reports than in the server.
    pub(crate) fn report_unreachable(&mut self, host: HostId, member: MemberId) {
        self.give_input(host, Input::PeerUnreachable { member });

        let is_down = |other| self.node(other).is_none() && !self.runs_etcd(other);
        if self.host_of(member).is_some_and(|other| is_down(other) || !self.network.is_linked(host, other)) {
            self.give_input(host, Input::PeerGone { member });
        }
    }

    /// Called at each tick of a host.
    pub(crate) fn observe_health(&mut self, host: HostId) {
        let hosts = 0..self.hosts.len() as HostId;
        let is_linked = |one, other| self.network.is_linked(one, other);
        let (group, others): (Vec<_>, Vec<_>) =
            hosts.partition(|other| is_linked(host, *other) && self.has_no_fault(*other));

        let has_majority = |member: &HostId| {
            let (voters, _) = self.node(*member).expect("the process is running").configuration();
            let is_voter = |other: HostId| voters.contains(&self.hosts[usize::from(other)].id);
            group.iter().filter(|other| is_linked(*member, **other) && is_voter(**other)).count() > voters.len() / 2
        };
        let is_sick_leader = |other: &HostId| {
            // Between the short pauses of a processor limit, a leader still sends its heartbeats.
            let short_pause = if self.symptom_of(*other).is_some() { TICK } else { 0 };
            let is_stopped = self.host_faults[usize::from(*other)].paused_until > self.now + short_pause;
            let is_heard = !is_stopped && group.iter().any(|member| !self.network.is_cut(*other, *member));
            is_heard && self.node(*other).is_some_and(|node| node.is_leader())
        };

        let has_quorum = group.contains(&host) && group.iter().all(has_majority) && !others.iter().any(is_sick_leader);
        // A member that waits for memory still votes and leads, so the others must serve.
        let is_healthy = has_quorum && !self.node(host).expect("the process is running").awaits_room_for_values();
        let ticks = &mut self.failovers.healthy_ticks[usize::from(host)];
        *ticks = if is_healthy { *ticks + 1 } else { 0 };
    }

    /// For how long the host has been healthy.
    pub(crate) fn healthy_time(&self, host: HostId) -> Nanos {
        self.failovers.healthy_ticks[usize::from(host)] * TICK
    }

    fn has_no_fault(&self, host: HostId) -> bool {
        let faults = &self.host_faults[usize::from(host)];
        let Some(process) = &self.hosts[usize::from(host)].process else { return false };
        let node = &process.node;

        // A pause has no ticks, so it counts for one more.
        let ended_at = faults.slow_until.max(faults.paused_until + TICK);
        let is_stalled = process.sync_duration(self.now).is_some_and(|lasts| lasts > TICK);
        // A member may be the last to learn of its removal.
        let mut nodes = (0..self.hosts.len() as HostId).filter_map(|other| self.node(other));
        let is_removed = nodes.any(|other| other.members().is_removed(node.config().id));
        let has_its_data = !node.may_have_forgotten() && !node.is_blocked() && node.damaged_values() == 0;
        process.serves_clients
            && node.format_level() >= FormatLevel::LEVEL_7
            && self.now > ended_at
            && has_its_data
            && !is_stalled
            && self.symptom_of(host).is_none()
            && !is_removed
            && !self.held_reads.contains(&host)
            && !self.lacks_space_or_log(host)
    }

    /// Checks the effects of a turn.
    pub(crate) fn check_failover(&mut self, host: HostId, effects: &Effects) {
        let at = usize::from(host);
        let node = &self.hosts[at].process.as_ref().expect("the process is running").node;
        let Failovers { proposals, first_seq, healthy_ticks, may_fail, .. } = &mut self.failovers;

        let is_numbered = node.format_level() >= FormatLevel::LEVEL_7;
        proposals.proposes((self.hosts[at].id.get(), first_seq[at]), node.proposals_settled().1, is_numbered);
        for record in effects.appends.iter().flat_map(Append::records) {
            let Record::Entry(entry) = record else { continue };
            let proposal = proposal_in(entry).map(|(id, is_renewal)| ((id.origin.get(), id.seq), is_renewal));
            proposals.appends((entry.index.get(), entry.term.get()), proposal);
        }
        let verdict = proposals.applies(node.applied().get(), |index| node.term_of(RaftIndex::new(index)).get());

        let has_failed = |ProposalResponse { token, outcome }: &ProposalResponse| {
            matches!(outcome, ProposalOutcome::Failed(ProposalFailure::Timeout | ProposalFailure::NotProposed))
                && !may_fail.contains(token)
        };
        // Requests expire at the tick after their timeout.
        let is_healthy = healthy_ticks[at] > node.config().request_timeout_ticks + 1;
        if is_healthy
            && (effects.answers.iter().any(has_failed) || !effects.reads_failed.is_empty() || node.is_lagging())
        {
            self.fail(FailureClass::Liveness, format!("a request fails at host {host}, which is healthy"));
        }
        self.fail_on_error(verdict);
        self.check_departures(host, effects);
    }

    fn check_departures(&mut self, host: HostId, effects: &Effects) {
        let (own, departures) = (self.hosts[usize::from(host)].id, &mut self.failovers.departures);
        let proposals = effects.messages.iter().filter(|message| message.get_msg_type() == MessageType::MsgPropose);
        let sent = proposals.flat_map(|message| &message.entries).map(|entry| (&entry.data[..], true));
        let records = effects.appends.iter().flat_map(Append::records);
        let appended = records
            .filter_map(|record| if let Record::Entry(entry) = record { Some((entry.data, false)) } else { None });

        let verdict = sent.chain(appended).try_for_each(|(data, is_message)| match Proposal::decode(data) {
            Ok(Proposal { id, .. }) if id.origin == own => departures.leaves((own.get(), id.seq), is_message, self.now),
            _ => Ok(()),
        });
        for ProposalResponse { token, outcome } in &effects.answers {
            if matches!(outcome, ProposalOutcome::Failed(ProposalFailure::NotProposed)) {
                departures.rejects(*token);
            }
        }
        self.fail_on_error(verdict);
    }
}

/// The proposal in an entry, and whether it renews a lease.
fn proposal_in(entry: EntryRef<'_>) -> Option<(ProposalId, bool)> {
    if entry.kind != EntryKind::Normal {
        return Some((codec::decode(entry.context).ok()?, false));
    }

    let Proposal { id, command, .. } = Proposal::decode(entry.data).ok()?;
    let (Command::V3(write) | Command::V3By { write, .. }) = command else { return Some((id, false)) };
    Some((id, matches!(write, Write::LeaseRenew { .. })))
}
