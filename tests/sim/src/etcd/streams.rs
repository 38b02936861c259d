//! The connections of a replacement. On the simulated network, all entries are wrapped.
//!
//! ringd exchanges messages with a member only after its node has learned which program that member runs. The real streams drop
//! a message that etcd can't read. Here, such a message ends the run, because the node must not send it.

use ringd_core::etcd::trial::{Program, Stage};
use ringd_core::etcd::wrap::{check, unwrap, wrap};
use ringd_core::input::Input;
use ringd_core::raft::message::{MessageType, PeerMessage};
use ringd_storage::etcd::snap::EtcdSnapshot;
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::snapshot::snapshot_name;

use crate::events::{HostId, MILLI, Nanos, SECOND, SimEvent};
use crate::marks::Mark;
use crate::simulation::{FailureClass, Simulation};

const STREAM_TIMEOUT: Nanos = 5 * SECOND;

fn has_log_entries(message: &PeerMessage) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgPropose)
}

/// Removes the fields that only raft-rs has.
fn common_part(message: PeerMessage) -> PeerMessage {
    PeerMessage { commit_term: 0, request_snapshot: 0, ..message }
}

impl Simulation {
    /// Tells a ringd member which program another host runs, if that has changed.
    pub(super) fn connect(&mut self, host: HostId, other: HostId) {
        let (own, peer) = (&self.hosts[usize::from(host)], &self.hosts[usize::from(other)]);
        let (Some(process), Some(replacement), member) = (&own.process, &self.replacement, peer.id) else { return };
        let (known, program) = (process.node.program_of(member), self.program(other));
        let is_cut = self.network.is_cut(host, other) || self.network.is_cut(other, host) || self.is_paused(other);
        let heard_at = replacement.hosts[usize::from(host)].heard_at[usize::from(other)];

        let input = match &peer.process {
            _ if self.is_paused(host) => return,
            _ if is_cut && known == Program::Etcd && heard_at.is_none_or(|at| self.now > at + STREAM_TIMEOUT) => {
                Input::PeerProgram { member, program: Program::Unknown }
            }
            _ if is_cut || known == program => return,
            Some(ringd) => Input::PeerStanding { member, standing: ringd.node.standing(own.id) },
            None if known == Program::Etcd || program == Program::Etcd && process.node.is_in_trial() => {
                Input::PeerProgram { member, program }
            }
            None => return,
        };
        self.give_input(host, input);
    }

    /// Drops everything that is on its way from or to a host, before the host starts with either program.
    pub(super) fn close_streams(&mut self, host: HostId) {
        let id = self.hosts[usize::from(host)].id;
        self.queue.retain(|event| match event {
            SimEvent::Deliver(from, message) => *from != host && message.to != id.get(),
            SimEvent::DeliverSnapshot(_, transfer) => transfer.from.0 != host,
            SimEvent::Standing(_, _, member, _) => *member != id,
            _ => true,
        });
    }

    /// Whether the ringd process on `host`, if there is one, knows which program `other` runs.
    fn knows_program(&self, host: HostId, other: HostId) -> bool {
        let Some(process) = &self.hosts[usize::from(host)].process else { return true };
        match (process.node.program_of(self.hosts[usize::from(other)].id), self.program(other)) {
            (known, Program::Unknown) => known != Program::Unknown,
            (known, program) => known == program,
        }
    }

    pub(super) fn send_from_etcd(&mut self, from: HostId, mut message: PeerMessage) {
        if has_log_entries(&message) {
            message.entries.iter_mut().for_each(|entry| *entry = wrap(entry));
        }
        self.send(from, common_part(message));
    }

    /// Checks a message that is being sent, and returns whether there is a connection for it.
    pub(crate) fn has_stream(&mut self, from: HostId, to: HostId, message: &PeerMessage) -> bool {
        if self.replacement.is_none() || self.runs_etcd(from) {
            return true;
        }
        self.check_way_back(from, message);

        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        if is_snapshot
            && self.hosts[usize::from(from)].process.as_ref().is_some_and(|process| process.node.sends_checkpoints())
        {
            self.send_checkpoint(from, to, message.clone());
            return false;
        }
        if !self.knows_program(from, to) {
            // The sender has to learn that the transfer of a snapshot has failed.
            return is_snapshot;
        }

        let is_unreadable = |entry| unwrap(entry).is_none() || check(entry).is_err();
        if self.runs_etcd(to) && (is_snapshot || has_log_entries(message) && message.entries.iter().any(is_unreadable))
        {
            let what = format!("host {from} sends a {:?} that etcd can't read to host {to}", message.get_msg_type());
            self.fail(FailureClass::Correctness, what);
        }
        true
    }

    /// Sends a new checkpoint in place of the snapshot that raft offers. It travels like a snapshot of etcd.
    fn send_checkpoint(&mut self, from: HostId, to: HostId, mut message: PeerMessage) {
        let node = &mut self.hosts[usize::from(from)].process.as_mut().expect("ringd sends the message").node;
        let snapshot = node.begin_checkpoint().map(|checkpoint| checkpoint.end(node.store_mut()));

        let snapshot = snapshot.filter(|_| !self.network.is_cut(from, to) && self.program(to) != Program::Unknown);
        let arrives = self.arrival(from, to) + self.replacement().rng.range(MILLI, 300 * MILLI);
        self.report_transfer(from, &message, arrives + 20 * MILLI - self.now, snapshot.is_some());
        let Some(EtcdSnapshot { marker, voters, learners, .. }) = snapshot else { return };

        self.note(from, format_args!("sends checkpoint {} to host {to}", marker.index));
        self.mark(Mark::SentCheckpoint);
        self.record_applied(from, marker.index.get());
        let metadata = message.mut_snapshot().mut_metadata();
        (metadata.index, metadata.term) = (marker.index.get(), marker.term.get());
        metadata.mut_conf_state().voters = voters.iter().map(|id| id.get()).collect();
        metadata.mut_conf_state().learners = learners.iter().map(|id| id.get()).collect();
        self.queue.plan(arrives, SimEvent::Deliver(from, Box::new(message)));
    }

    /// Handles a message that arrives. Returns it if it is for a node of ringd.
    pub(crate) fn receive_from_stream(
        &mut self,
        from: HostId,
        to: HostId,
        mut message: PeerMessage,
    ) -> Option<PeerMessage> {
        if self.replacement.is_none() || self.network.is_cut(from, to) {
            return Some(message);
        }

        if self.runs_etcd(to) {
            if matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgSnapshot) {
                self.checkers.votes.receives_from_leader(message.to, message.term);
            }
            if has_log_entries(&message) {
                message.entries = message.entries.iter().map(unwrap).collect::<Option<_>>()?;
            }
            self.etcd_receives(to, common_part(message));
            return None;
        }

        if self.hosts[usize::from(to)].process.is_none() {
            return Some(message);
        }
        // etcd passes on the requests of other members, which ringd accepts only from their senders.
        if !self.knows_program(to, from) || message.from != self.hosts[usize::from(from)].id.get() {
            return None;
        }
        if self.runs_etcd(from) {
            self.trial_host(to).heard_at[usize::from(from)] = Some(self.now);
        }
        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        (!is_snapshot || self.stage_of(to).is_some_and(Stage::is_trial) && self.stage_snapshot(to, &message))
            .then_some(message)
    }

    /// Stores a snapshot from etcd in both formats. Returns false if the disk is full.
    fn stage_snapshot(&mut self, host: HostId, message: &PeerMessage) -> bool {
        let (at, imported) = (usize::from(host), MemoryMedium::default());
        let marker = self.import_database(host, message.get_snapshot().get_metadata().index, imported.clone());
        self.note(host, format_args!("receives etcd's snapshot {}", marker.index));
        self.trial_host(host).mirror.snapshot_staged(marker);

        let (name, wall) = (snapshot_name(marker), self.hosts[at].clock(self.now));
        self.hosts[at].receive_snapshot(&name, &imported.contents(&name).expect("the file was written"), wall).is_ok()
    }
}
