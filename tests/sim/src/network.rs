//! The links between hosts. Each direction has its own state.
//!
//! A link keeps messages in order, as a stream does, except during the faults `Delay`, `Duplicate` and `Reorder`. A
//! lost message doesn't affect the following ones. Proposals without numbers are never duplicated: streams don't duplicate,
//! and members don't send them again.

use std::time::Duration;

use ringd_core::cluster::silence::Silence;
use ringd_core::event::{Install, Standing};
use ringd_core::input::Input;
use ringd_core::raft::message::{MessageType, PeerMessage, cut, is_forwarded_proposal, room_for};
use ringd_storage::ids::MemberId;

use crate::config::FaultKind;
use crate::events::{HostId, MILLI, Nanos, SimEvent};
use crate::marks::Mark;
use crate::rng::Rng;
use crate::simulation::{HOSTS_MAX, Simulation, TICK};

/// Limits the size of messages to 1/16 of a segment. The core sends up to 1 MiB of entries at once, and a follower
/// never accepts a message that doesn't fit into a segment. Segments are much smaller here than in production.
const MESSAGES_PER_SEGMENT: u64 = 16;

#[derive(Clone, Copy, Default)]
struct LinkState {
    /// The number of the cut that interrupts this link, or 0.
    cut: u32,
    /// When the last message arrives.
    last: Nanos,
    reordered_until: Nanos,
    /// What the sender has seen since a firewall forgot its stream.
    dead_stream: Option<Silence>,
}

pub struct Network {
    links: [[LinkState; HOSTS_MAX]; HOSTS_MAX],
    cuts: u32,
    pub(crate) rng: Rng,
    /// The duration of each transfer of a snapshot, if a scenario has chosen one.
    pub(crate) transfer_time: Option<Nanos>,
    /// Whether that time passes in the receiver's check, after the last byte.
    pub(crate) has_slow_checks: bool,
}

impl Network {
    pub fn new(seed: u64) -> Self {
        Self {
            links: [[LinkState::default(); HOSTS_MAX]; HOSTS_MAX],
            cuts: 0,
            rng: Rng::new(seed, 3),
            transfer_time: None,
            has_slow_checks: false,
        }
    }

    fn link(&mut self, from: HostId, to: HostId) -> &mut LinkState {
        &mut self.links[usize::from(from)][usize::from(to)]
    }

    pub fn is_cut(&self, from: HostId, to: HostId) -> bool {
        self.links[usize::from(from)][usize::from(to)].cut != 0
    }

    /// Whether both directions work.
    pub(crate) fn is_linked(&self, one: HostId, other: HostId) -> bool {
        !self.is_cut(one, other) && !self.is_cut(other, one)
    }

    /// When the last message on a stream arrives. `None` if the stream doesn't work.
    pub(crate) fn drained_at(&self, from: HostId, to: HostId) -> Option<Nanos> {
        let link = &self.links[usize::from(from)][usize::from(to)];
        (self.is_linked(from, to) && link.dead_stream.is_none()).then_some(link.last)
    }

    /// Reports the end of a process, whose successor opens new streams.
    pub(crate) fn close_streams(&mut self, host: HostId) {
        self.links[usize::from(host)].iter_mut().for_each(|link| link.dead_stream = None);
    }

    /// Returns the number of a new cut, for [`Network::cut_link`].
    pub fn new_cut(&mut self) -> u32 {
        self.cuts += 1;
        self.cuts
    }

    pub fn cut_link(&mut self, from: HostId, to: HostId, cut: u32) {
        self.link(from, to).cut = cut;
    }

    /// Restores the link, unless a later cut interrupts it.
    pub fn heal_link(&mut self, from: HostId, to: HostId, cut: u32) {
        let link = self.link(from, to);
        if link.cut == cut {
            link.cut = 0;
        }
    }

    /// Restores all links and their order.
    pub fn heal(&mut self) {
        self.links.iter_mut().flatten().for_each(|link| {
            link.cut = 0;
            link.dead_stream = None;
            link.reordered_until = 0;
        });
    }

    /// Lets the messages from this host overtake each other.
    pub fn reorder(&mut self, host: HostId, until: Nanos) {
        self.links[usize::from(host)].iter_mut().for_each(|link| link.reordered_until = until);
    }
}

impl Simulation {
    /// Draws the arrival time of a message that is sent at the current time.
    pub(crate) fn arrival(&mut self, from: HostId, to: HostId) -> Nanos {
        let (least, usual) = self.config.latency;
        let takes = least + self.network.rng.below(usual);
        let delay_ppm = self.config.delay_ppm;
        let delay = if self.healed_at.is_none() && self.fault_rng(FaultKind::Delay).chance(delay_ppm) {
            self.count(FaultKind::Delay);
            Some(self.fault_rng(FaultKind::Delay).wait(300 * MILLI))
        } else {
            None
        };
        let now = self.now;
        let link = self.network.link(from, to);
        if let Some(delay) = delay {
            return now + takes + delay;
        }
        if link.reordered_until > now {
            return now + takes * 10;
        }
        link.last = (now + takes).max(link.last);
        link.last
    }

    /// Sends a message of a node.
    pub(crate) fn send(&mut self, from: HostId, message: PeerMessage) {
        self.check_vote(&message);
        let Some(to) = self.host_of(MemberId::new(message.to)) else { return };
        self.hash_event(message.to ^ message.index << 8 ^ (message.get_msg_type() as u64) << 40);
        if !self.has_stream(from, to, &message) {
            return;
        }
        if let Some(install) = Install::offered_by(&message).filter(|_| !self.runs_etcd(from)) {
            self.send_snapshot(from, to, install, message);
            return;
        }
        let limit = self.config.segment_bytes / MESSAGES_PER_SEGMENT;
        if room_for(&message) <= limit {
            self.send_message_part(from, to, message);
            return;
        }
        let mut parts = Vec::new();
        cut(message, limit, &mut parts);
        for part in parts {
            self.send_message_part(from, to, part);
        }
    }

    /// Passes votes and acknowledgements in a message to the checker.
    fn check_vote(&mut self, message: &PeerMessage) {
        let (from, to, term, index) = (message.from, message.to, message.term, message.index);
        let votes = &mut self.checkers.votes;
        let verdict = match message.get_msg_type() {
            MessageType::MsgRequestVote => votes.requests_vote(from, term, (message.log_term, index)),
            MessageType::MsgRequestVoteResponse if !message.reject => {
                let verdict = votes.votes(from, term, to);
                if votes.was_candidate(from, term) {
                    self.mark(Mark::ForgottenCandidacy);
                }
                verdict
            }
            MessageType::MsgAppendResponse if !message.reject && index > 0 => {
                votes.acknowledges(from, term, index);
                Ok(())
            }
            MessageType::MsgAppend => {
                votes.leads(from, term);
                votes.leader_has_entry(term, message.log_term, index);
                let mut last = message.log_term;
                for entry in
                    message.entries.iter().filter(|entry| std::mem::replace(&mut last, entry.term) != entry.term)
                {
                    votes.leader_has_entry(term, entry.term, entry.index);
                }
                Ok(())
            }
            _ => Ok(()),
        };
        self.fail_on_error(verdict);
    }

    fn send_message_part(&mut self, from: HostId, to: HostId, message: PeerMessage) {
        let (loss, duplicate) = (self.config.loss_ppm, self.config.duplicate_ppm);
        let calm = self.healed_at.is_some();
        if self.network.link(from, to).dead_stream.is_some() {
            return;
        }
        if self.network.is_cut(from, to) || !calm && self.fault_rng(FaultKind::Loss).chance(loss) {
            if !self.network.is_cut(from, to) {
                self.count(FaultKind::Loss);
            }
            self.maybe_report_unreachable(from, MemberId::new(message.to));
            return;
        }
        let may_repeat = !is_forwarded_proposal(&message) || message.log_term != 0;
        if !calm && may_repeat && self.fault_rng(FaultKind::Duplicate).chance(duplicate) {
            self.count(FaultKind::Duplicate);
            let at = self.arrival(from, to) + self.network.rng.below(5 * MILLI);
            self.queue.plan(at, SimEvent::Deliver(from, Box::new(message.clone())));
        }

        let earliest = self.now + self.message_delay(from, to, room_for(&message));
        let link = self.network.link(from, to);
        link.last = link.last.max(earliest);

        let at = self.arrival(from, to);
        self.queue.plan(at, SimEvent::Deliver(from, Box::new(message)));
    }

    /// Lets all streams between ringd's processes lose their messages, while new connections work.
    pub(crate) fn drop_streams(&mut self) {
        self.note(0, format_args!("a firewall forgets all streams"));
        self.note_disturbance();

        let running: Vec<_> = (0..self.hosts.len() as HostId).filter(|host| self.node(*host).is_some()).collect();
        for &from in &running {
            for &to in running.iter().filter(|to| **to != from) {
                self.network.link(from, to).dead_stream.get_or_insert_default();
            }
        }
    }

    /// Probes the dead streams of a host, and replaces them when the core says so. Called at each tick.
    pub(crate) fn probe_streams(&mut self, from: HostId) {
        for to in 0..self.hosts.len() as HostId {
            let Some(silence) = self.network.link(from, to).dead_stream.take() else { continue };
            self.note_disturbance();

            let mut silence = silence.after_probe(Duration::from_nanos(TICK));
            let answers = self.network.is_linked(from, to) && self.node(to).is_some() && !self.is_paused(to);
            if silence.needs_second_connection() && answers {
                silence = silence.after_second_connection();
            }

            if let Some(reason) = silence.reason_to_close() {
                self.note(from, format_args!("closes its stream to host {to}: {reason}"));
                let (incarnation, member) = (self.hosts[usize::from(from)].incarnation, self.hosts[usize::from(to)].id);
                self.queue.plan(self.now, SimEvent::Unreachable(from, incarnation, member));
            } else {
                self.network.link(from, to).dead_stream = Some(silence);
            }
        }
    }

    fn maybe_report_unreachable(&mut self, from: HostId, member: MemberId) {
        if self.network.rng.chance(100_000) {
            let incarnation = self.hosts[usize::from(from)].incarnation;
            let at = self.now + self.network.rng.range(MILLI, 200 * MILLI);
            self.queue.plan(at, SimEvent::Unreachable(from, incarnation, member));
        }
    }

    pub(crate) fn deliver(&mut self, from: HostId, message: PeerMessage) {
        let member = MemberId::new(message.to);
        let Some(to) = self.host_of(member) else { return };
        let Some(message) = self.receive_from_stream(from, to, message) else { return };
        if self.network.is_cut(from, to)
            || self.hosts[usize::from(to)].process.is_none()
            || !self.admits_stream(from, to)
        {
            self.maybe_report_unreachable(from, member);
            return;
        }
        if matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgSnapshot) {
            self.checkers.votes.receives_from_leader(message.to, message.term);
        }
        self.note_answer(from, &message);
        let bytes = room_for(&message);
        let host = &mut self.hosts[usize::from(to)];
        let wall = host.clock(self.now);
        if host.process.as_mut().expect("the process is running").receive(message, wall) {
            self.plan_turn(to);
        } else {
            self.note(to, format_args!("log has no room for {bytes} bytes of entries"));
            self.plan_file_work(to);
        }
    }

    /// Connects two hosts. Both learn the state of the other's log.
    pub(crate) fn handshake(&mut self, from: HostId, to: HostId) {
        let (asks, responses) = (usize::from(from), usize::from(to));
        if self.network.is_cut(from, to) || self.network.is_cut(to, from) || self.hosts[asks].process.is_none() {
            return;
        }
        if self.hosts[responses].process.is_none() {
            return;
        }
        for (from_host, to_host) in [(from, to), (to, from)] {
            match self.take_response(from_host, to_host) {
                Some(Input::PeerStanding { member, standing }) => {
                    let (at, incarnation) =
                        (self.arrival(from_host, to_host), self.hosts[usize::from(to_host)].incarnation);
                    self.queue.plan(at, SimEvent::Standing(to_host, incarnation, member, Box::new(standing)));
                }
                Some(input) => self.give_input(to_host, input),
                None => {}
            }
        }
    }

    pub(crate) fn receive_standing(&mut self, host: HostId, incarnation: u32, member: MemberId, standing: Standing) {
        if !self.is_running(host, incarnation) {
            return;
        }
        if self.hosts[usize::from(host)].process.as_ref().is_some_and(|process| process.node.may_have_forgotten()) {
            let Standing { last_term, last_index, voters, .. } = &standing;
            let end = format_args!("term {last_term}, index {last_index}, with voters {voters:?}");
            self.note(host, format_args!("learns that the log of {member} ends at {end}"));
        }
        self.give_input(host, Input::PeerStanding { member, standing });
    }
}
