//! A model of an etcd process: raft-rs without any of ringd's rules, on a disk whose syncs take no time.

use raft::eraftpb::{ConfChange, ConfChangeType, ConfState};
use raft::{RawNode, SnapshotStatus, StateRole};
use ringd_core::raft::entries::{Entry, EntryType};
use ringd_core::raft::message::{MessageType, PeerMessage};
use ringd_storage::ids::LeaseId;
use ringd_storage::mix::splitmix;

use super::directory::EtcdDirectory;
use super::requests;
use crate::events::{HostId, Incarnation, MILLI, Nanos, SECOND, SimEvent};
use crate::simulation::{Simulation, TICK};
use crate::v2_client::value_text;

const ELECTION_TICKS: usize = 10;
/// How long a leader that stops waits for its successor.
const HANDOVER_MAX: Nanos = 7 * SECOND;
/// In how many ticks in a million a client of an etcd member writes.
const WRITE_PPM: u32 = 150_000;
/// The number of the v3 client in the values of these writes.
const CLIENT: u64 = 999;

pub(super) struct EtcdProcess {
    raw: RawNode<EtcdDirectory>,
    seed: u64,
    ticks: u64,
    /// The latest time at which the process ends, after a signal.
    stops_at: Option<Nanos>,
}

impl EtcdProcess {
    pub(super) fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    fn tick(&mut self) {
        // raft-rs draws its timeouts without a seed.
        self.ticks += 1;
        let random = splitmix(self.seed ^ self.raw.raft.term, self.ticks / (2 * ELECTION_TICKS as u64));
        self.raw.raft.set_randomized_election_timeout(ELECTION_TICKS + random as usize % ELECTION_TICKS);
        self.raw.tick();

        if self.ticks.is_multiple_of(ELECTION_TICKS as u64) && self.leads() {
            let ConfState { voters, learners, .. } = self.raw.store().log().configuration.clone();
            voters.into_iter().chain(learners).for_each(|id| self.raw.report_snapshot(id, SnapshotStatus::Finish));
        }
    }

    /// Whether this is the leader, and a learner has nearly all of its log.
    pub(super) fn may_promote(&self, learner: u64) -> bool {
        let raft = &self.raw.raft;
        self.leads()
            && raft.prs().get(learner).is_some_and(|progress| 10 * progress.matched >= 9 * raft.raft_log.last_index())
    }

    fn reconfigure(&mut self, before: &ConfState, after: &ConfState) {
        let only_in = |one: &[u64], other: &[u64], kind| -> Vec<_> {
            one.iter().filter(|id| !other.contains(id)).map(|id| (kind, *id)).collect()
        };
        let changes = [
            only_in(&after.voters, &before.voters, ConfChangeType::AddNode),
            only_in(&after.learners, &before.learners, ConfChangeType::AddLearnerNode),
            only_in(&before.voters, &after.voters, ConfChangeType::RemoveNode),
        ];
        for (change_type, node_id) in changes.concat() {
            let change = ConfChange { change_type, node_id, ..ConfChange::default() };
            self.raw.apply_conf_change(&change).expect("a voter remains");
        }

        // etcd ends after its own removal, whereas raft-rs would continue to lead.
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader && !after.voters.contains(&raft.id) {
            raft.become_follower(raft.term, 0);
        }
    }
}

impl Simulation {
    pub(super) fn start_etcd(&mut self, host: HostId) {
        let at = usize::from(host);
        let directory = self.trial_host(host).directory.clone();
        let applied = directory.log().hard_state.commit;
        directory.log_mut().configuration = self.replacement().committed.configuration_at(applied);

        let config = raft::Config {
            id: self.hosts[at].id.get(),
            election_tick: ELECTION_TICKS,
            heartbeat_tick: 1,
            applied,
            max_size_per_msg: self.config.segment_bytes / 4,
            check_quorum: true,
            pre_vote: self.replacement().has_pre_vote,
            ..raft::Config::default()
        };
        let raw = RawNode::new(&config, directory, &slog::Logger::root(slog::Discard, slog::o!()));
        let (raw, seed) = (raw.expect("etcd can start with its directory"), self.replacement().rng.bits());
        self.trial_host(host).etcd = Some(EtcdProcess { raw, seed, ticks: 0, stops_at: None });

        self.hosts[at].incarnation += 1;
        self.host_faults[at].reset_for_start();
        self.note(host, format_args!("starts etcd with applied entry {applied}"));
        self.queue.plan(self.now + seed % TICK, SimEvent::Tick(host, self.hosts[at].incarnation));
    }

    pub(crate) fn tick_etcd(&mut self, host: HostId, incarnation: Incarnation) {
        let (at, now) = (usize::from(host), self.now);
        if self.hosts[at].incarnation != incarnation {
            return;
        }
        self.queue.plan(now + TICK, SimEvent::Tick(host, incarnation));

        let etcd = self.trial_host(host).etcd.as_mut().expect("etcd runs");
        let has_successor = !etcd.leads() && etcd.raw.raft.leader_id != 0;
        if etcd.stops_at.is_some_and(|latest| has_successor || now >= latest) {
            return self.kill(host);
        }

        let expires_keys = etcd.leads() && etcd.ticks.is_multiple_of(5);
        self.etcd_turn(host, EtcdProcess::tick);
        if expires_keys {
            self.propose_at_etcd(host, requests::v2("SYNC", "", "", self.hosts[at].clock(now)));
        }
        if self.replacement().rng.chance(WRITE_PPM) {
            self.replacement().requests += 1;
            let id = self.replacement().requests;
            let value = value_text(id * 1000 + CLIENT, self.config.value_bytes);
            let revision = self.replacement().committed.auth_revision();
            self.propose_at_etcd(host, requests::put(id, revision, &format!("/a/{}", id % 7), &value));
        }
    }

    pub(super) fn propose_at_etcd(&mut self, host: HostId, entry: Entry) {
        let from = self.hosts[usize::from(host)].id.get();
        let (msg_type, entries) = (MessageType::MsgPropose, vec![entry].into());
        self.etcd_receives(host, PeerMessage { msg_type, from, entries, ..PeerMessage::default() });
    }

    pub(super) fn etcd_receives(&mut self, host: HostId, message: PeerMessage) {
        self.etcd_turn(host, |etcd| drop(etcd.raw.step(message)));
    }

    /// `etcdctl move-leader` with any member, if this host leads.
    pub(super) fn move_etcd_leader(&mut self, host: HostId) {
        let (own, random) = (self.hosts[usize::from(host)].id.get(), self.replacement().rng.bits() as usize);
        let mut others = self.trial_host(host).directory.log().configuration.voters.clone();
        others.retain(|id| *id != own);

        if !others.is_empty() && self.etcd_process(host).is_some_and(EtcdProcess::leads) {
            let to = others[random % others.len()];
            self.note(host, format_args!("etcd hands over to member {to:x}"));
            self.etcd_turn(host, |etcd| etcd.raw.transfer_leader(to));
        }
    }

    pub(crate) fn move_etcd_leader_to(&mut self, host: HostId, to: HostId) {
        let to = self.hosts[usize::from(to)].id.get();
        self.etcd_turn(host, |etcd| etcd.raw.transfer_leader(to));
    }

    /// Stops etcd with a signal, after which a leader hands over.
    pub(super) fn stop_etcd(&mut self, host: HostId) {
        let (now, has_others) = (self.now, self.hosts.len() > 1);
        let Some(etcd) = self.trial_host(host).etcd.as_mut().filter(|etcd| etcd.stops_at.is_none()) else { return };
        etcd.stops_at = Some(now + if etcd.leads() && has_others { HANDOVER_MAX } else { MILLI });
        self.move_etcd_leader(host);
    }

    /// Renews a lease if etcd is the current leader, and returns the TTL. The model ends no leases, and no other member learns
    /// of the renewal.
    pub(crate) fn renew_at_etcd(&self, lease: LeaseId) -> Option<u64> {
        let replacement = self.replacement.as_ref()?;
        let of_ringd = self.hosts.iter().flat_map(|host| &host.process).map(|process| process.node.term().get());
        let term = replacement.hosts.iter().map(|host| host.directory.log().hard_state.term).chain(of_ringd).max()?;
        // The terms of stopped members are known only before their exchange.
        let is_known = replacement.hosts.iter().all(|host| !host.is_exchanged);

        let mut processes = replacement.hosts.iter().flat_map(|host| &host.etcd);
        let leader = &processes.find(|etcd| is_known && etcd.leads() && etcd.raw.raft.term == term)?.raw.raft;
        let lease = replacement.committed.state.machine.mvcc.lease(lease)?;
        leader.commit_to_current_term().then_some(lease.granted_ttl)
    }

    /// Gives etcd an input, and performs the effects.
    fn etcd_turn(&mut self, host: HostId, input: impl FnOnce(&mut EtcdProcess)) {
        let Some(mut etcd) = self.trial_host(host).etcd.take() else { return };
        let led_before = etcd.leads();
        input(&mut etcd);

        let mut messages = Vec::new();
        while etcd.raw.has_ready() {
            self.handle_etcd_ready(host, &mut etcd, &mut messages);
        }
        if etcd.leads() && !led_before {
            self.note(host, format_args!("etcd leads in term {}", etcd.raw.raft.term));
            let verdict = self.checkers.states.record_leader(etcd.raw.raft.id, etcd.raw.raft.term);
            self.fail_on_error(verdict);
        }
        self.trial_host(host).etcd = Some(etcd);

        for message in messages {
            if self.crash_if_due(host) {
                return;
            }
            self.send_from_etcd(host, message);
        }
    }

    fn handle_etcd_ready(&mut self, host: HostId, etcd: &mut EtcdProcess, messages: &mut Vec<PeerMessage>) {
        let (directory, mut ready) = (etcd.raw.store().clone(), etcd.raw.ready());
        let snapshot = ready.snapshot().get_metadata();
        if snapshot.index > 0 {
            directory.log_mut().install_snapshot(snapshot.index, snapshot.term);
        }
        ready.entries().iter().for_each(|entry| directory.log_mut().append(entry.clone()));
        if let Some(state) = ready.hs() {
            directory.log_mut().hard_state = state.clone();
            self.record_commits(host);
            directory.log_mut().configuration = self.replacement().committed.configuration_at(state.commit);
        }

        messages.extend(ready.take_messages().into_iter().chain(ready.take_persisted_messages()));
        let (entries, number, installed) =
            (ready.take_committed_entries(), ready.number(), ready.snapshot().get_metadata().index);
        etcd.raw.advance_append_async(ready);
        etcd.raw.on_persist_ready(number);

        let committed = &self.replacement().committed;
        for entry in entries.iter().filter(|entry| entry.entry_type == EntryType::EntryConfChange) {
            etcd.reconfigure(&committed.configuration_at(entry.index - 1), &committed.configuration_at(entry.index));
        }
        etcd.raw.advance_apply_to(entries.last().map_or(installed, |entry| entry.index));
        self.bound_etcd_log(host, etcd.raw.raft.raft_log.applied);
    }

    /// Takes a snapshot of etcd or a checkpoint of ringd, if one is due.
    pub(super) fn bound_etcd_log(&mut self, host: HostId, applied: u64) {
        let (interval, kept) = (self.config.snapshot_entries, self.config.catch_up_entries);
        let mut log = self.trial_host(host).directory.log_mut();
        if applied > log.base.0 + interval + kept {
            log.compact(applied - kept);
        }
    }
}
