//! Performs the batches of a ringd member's [`Mirror`], and checks that the way back is open until the exchange.

use ringd_core::etcd::mirror::{LogWrite, Mirror};
use ringd_core::etcd::wrap::unwrap;
use ringd_core::raft::entries::{Append, entry_from_record};
use ringd_core::raft::message::{MessageType, PeerMessage};
use ringd_storage::log::record::Record;

use super::TrialHost;
use crate::events::{HostId, Nanos, SECOND};
use crate::simulation::{FailureClass, HOSTS_MAX, Simulation};

/// A leader must not take over so soon after a message of an etcd voter that still runs.
const SILENCE_MIN: Nanos = 2 * SECOND;

impl Simulation {
    /// The host, if etcd's directory is still the truth on it.
    fn mirroring(&mut self, host: HostId) -> Option<&mut TrialHost> {
        Some(&mut self.replacement.as_mut()?.hosts[usize::from(host)]).filter(|state| !state.is_exchanged)
    }

    pub(crate) fn mirror_append(&mut self, host: HostId, append: &Append) {
        let Some(replacement) = &mut self.replacement else { return };
        let state = &mut replacement.hosts[usize::from(host)];
        if !state.is_exchanged {
            state.mirror.append(append);
        }

        // The mirror also drops the appends between the takeover and the exchange.
        if state.is_exchanged || state.had_takeover {
            let entries = append.records().filter_map(|record| match record {
                Record::Entry(entry) => unwrap(&entry_from_record(entry)),
                _ => None,
            });
            state.after_exchange.extend(entries.map(|entry| (entry.index, entry)));
        }
    }

    pub(crate) fn begin_mirror_sync(&mut self, host: HostId) {
        if let Some(state) = self.mirroring(host) {
            state.batch = state.mirror.take();
        }
    }

    /// Completes the batch after the sync of the member's own log. Returns false if the host has died.
    pub(crate) fn finish_mirror_sync(&mut self, host: HostId) -> bool {
        let Some(batch) = self.mirroring(host).map(|state| std::mem::take(&mut state.batch)) else { return true };
        batch.writes.into_iter().for_each(|write| self.write_etcd_log(host, write));
        if self.crash_if_due(host) {
            return false;
        }

        if batch.exchanges {
            self.note(host, format_args!("exchanges its directories"));
            self.trial_host(host).is_exchanged = true;
            self.aim_fault(host);
        }
        !self.crash_if_due(host)
    }

    fn write_etcd_log(&mut self, host: HostId, write: LogWrite) {
        let mut log = self.trial_host(host).directory.log_mut();
        if let Some(marker) = write.snapshot {
            log.install_snapshot(marker.index.get(), marker.term.get());
        }
        write.entries.iter().for_each(|entry| log.append(entry_from_record(entry.as_ref())));
        if let Some(new) = write.hard_state {
            let state = &mut log.hard_state;
            (state.term, state.vote) = (new.term.get(), new.vote.get());
            // As in the writer of etcd's log.
            state.commit = state.commit.max(new.commit.get());
        }

        // After a torn write, the reader of the directory takes the term from the last entry.
        let last_term = log.term_of(log.last_index());
        if log.hard_state.term < last_term {
            (log.hard_state.term, log.hard_state.vote) = (last_term, 0);
        }

        drop(log);
        self.record_commits(host);
    }

    /// Ends etcd or the mirror. Any beginning of the batch in progress survives. Returns whether etcd was running.
    pub(crate) fn end_trial_process(&mut self, host: HostId) -> bool {
        let Some(replacement) = &mut self.replacement else { return false };
        let (at, rng) = (usize::from(host), &mut replacement.rng);
        replacement.hosts.iter_mut().for_each(|other| other.heard_at[at] = None);

        let state = &mut replacement.hosts[at];
        (state.mirror, state.heard_at) = (Mirror::default(), [None; HOSTS_MAX]);
        let (mut writes, ran_etcd) = (std::mem::take(&mut state.batch).writes, state.etcd.take().is_some());
        writes.truncate(rng.below(writes.len() as u64 + 1) as usize);
        // A snapshot counts only with the hard state that commits it.
        if let Some(torn) = writes.last_mut().filter(|write| write.snapshot.is_none() && rng.chance(500_000)) {
            torn.entries.truncate(rng.below(torn.entries.len() as u64 + 1) as usize);
            torn.hard_state = None;
        }

        writes.into_iter().for_each(|write| self.write_etcd_log(host, write));
        ran_etcd
    }

    /// Checks that etcd would keep the promise in a message of ringd, if it started now.
    pub(super) fn check_way_back(&mut self, host: HostId, message: &PeerMessage) {
        let Some(directory) = self.mirroring(host).map(|state| state.directory.clone()) else { return };
        let (log, kind) = (directory.log(), message.get_msg_type());
        let is_recorded = match kind {
            MessageType::MsgAppendResponse if !message.reject && message.index > 0 => message.index <= log.last_index(),
            MessageType::MsgRequestVoteResponse if !message.reject => log.hard_state.vote == message.to,
            MessageType::MsgRequestVote => log.hard_state.vote == message.from,
            _ => return,
        };

        if log.hard_state.term < message.term || log.hard_state.term == message.term && !is_recorded {
            let promise = format!("{kind:?} with term {} and index {}", message.term, message.index);
            self.fail(
                FailureClass::Correctness,
                format!("host {host} sends a {promise}, which etcd's directory lacks"),
            );
        }
    }

    /// Follows the decisions of each turn of ringd.
    pub(crate) fn check_trial_turn(&mut self, host: HostId) {
        let at = usize::from(host);
        let (Some(replacement), Some(process)) = (&mut self.replacement, &self.hosts[at].process) else { return };
        let (node, state) = (&process.node, &mut replacement.hosts[at]);
        state.term_of_ringd = state.term_of_ringd.max(node.term());
        let (applied, has_takeover) = (node.applied().get(), node.log_has_takeover());
        let takes_over = !std::mem::replace(&mut state.had_takeover, has_takeover) && has_takeover && node.is_leader();

        let state = &replacement.hosts[at];
        let mut heard = self.hosts.iter().zip(state.heard_at).filter(|(other, _)| node.is_voter(other.id));
        let is_expected =
            |id| node.is_voter(id) || node.members().get(id).is_some_and(|learner| !learner.name.is_empty());
        let mut expected = self.hosts.iter().zip(&replacement.hosts).filter(|(other, _)| is_expected(other.id));
        let is_unasked = takes_over && !replacement.has_requested && !(state.is_exchanged && node.is_only_voter());

        let wrong = if !state.is_exchanged && applied > state.directory.log().last_index() {
            Some("applies an entry that etcd's directory lacks")
        } else if takes_over && node.differs_from_etcd() {
            Some("takes over although its hash differs")
        } else if takes_over && heard.any(|(_, at)| at.is_some_and(|at| self.now < at + SILENCE_MIN)) {
            Some("takes over although etcd answers")
        } else if is_unasked && expected.clone().any(|(_, other)| other.is_manual) {
            Some("takes over although a member waits for the operator")
        } else if takes_over && !replacement.has_forced && expected.any(|(_, other)| other.term_of_ringd < node.term())
        {
            Some("takes over although a member is absent")
        } else {
            None
        };
        self.fail_on_error(wrong.map_or(Ok(()), |what| Err(format!("host {host} {what}"))));

        self.bound_etcd_log(host, applied);
        if takes_over {
            self.note(host, format_args!("appends the takeover"));
            self.aim_fault(host);
        }
    }
}
