//! Members without a usable log, as in `src/shell/boot/rejoin.rs` and `src/shell/peers/admission.rs`.
//!
//! A founder that has lost its disk and that no former peer can reach would found a second cluster, if it needs no other member
//! for that. So such a host listens until a peer calls.

use ringd_core::cluster::process_info::{Objection, ProcessInfo};
use ringd_core::cluster::rejoin::{Answer, AnswerKind, Applicant, Call, Listed, Verdict};
use ringd_core::input::Input;
use ringd_core::node::Node;
use ringd_core::node::handshakes::PeerHandshake;
use ringd_storage::ids::RaftIndex;
use ringd_storage::log::format::Identity;
use ringd_storage::log::rejoin_notes::{self, Loss, RejoinNotes};
use ringd_storage::payload::FormatLevel;

use crate::events::{HostId, MILLI, Nanos, SimEvent};
use crate::marks::Mark;
use crate::simulation::{FailureClass, HOSTS_MAX, Simulation};

/// The pause between rounds of questions, and before a rejected stream is opened again.
const PAUSE: Nanos = 100 * MILLI;

#[derive(Default)]
pub(crate) struct Rejoins {
    /// `--ringd-rejoin`
    pub is_on: bool,
    /// The hosts that wait without a usable log.
    pub applicants: [Option<Applicant>; HOSTS_MAX],
    /// Whether a member has lost its log, so that streams may be rejected.
    pub has_loss: bool,
    /// When each host may call each other one again after a rejection.
    next_calls: [[Nanos; HOSTS_MAX]; HOSTS_MAX],
}

impl Rejoins {
    pub fn new(is_on: bool) -> Self {
        Self { is_on, ..Self::default() }
    }
}

/// What a host does next at its start.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartStep {
    /// Recover the log, or begin one as a new member.
    Usual,
    /// Begin an empty log in the existing cluster.
    Join,
    Wait,
}

impl Simulation {
    pub(crate) fn node(&self, host: HostId) -> Option<&Node> {
        self.hosts[usize::from(host)].process.as_ref().map(|process| &process.node)
    }

    pub(crate) fn are_connected(&self, one: HostId, other: HostId) -> bool {
        let is_cut = self.network.is_cut(one, other) || self.network.is_cut(other, one);
        one != other && !is_cut && !self.is_paused(other)
    }

    pub(crate) fn rejoin_notes(&self, host: HostId) -> RejoinNotes {
        RejoinNotes::read(&self.hosts[usize::from(host)].disk.wal).expect("a directory in memory can be listed")
    }

    pub(crate) fn applicant(&self, host: HostId, loss: Option<Loss>) -> Applicant {
        let own = &self.hosts[usize::from(host)];
        let identity = Identity { cluster: self.cluster, member: own.id };
        Applicant {
            loss,
            owner: loss.map(|_| identity),
            former_peers: Vec::new(),
            founding: Some(identity),
            joins_any: own.config.initial.is_empty() || self.config.auto_bootstrap,
            founds_alone: own.config.initial.len() == 1,
            has_peers: loss.is_some() && self.hosts.len() > 1,
            repaired_at: self.rejoin_notes(host).repaired_at,
        }
    }

    /// Reports that recovery has refused the disk.
    pub(crate) fn start_with_damage(&mut self, host: HostId) {
        if !self.rejoins.is_on {
            self.host_faults[usize::from(host)].start_rejected = true;
            return;
        }
        self.rejoins.applicants[usize::from(host)] = Some(self.applicant(host, Some(Loss::Damaged)));
        self.queue.plan(self.now + PAUSE, SimEvent::Start(host));
    }

    /// Applies the rule, if the host has no usable log.
    pub(crate) fn apply_rejoin_rule(&mut self, host: HostId, is_empty: bool) -> StartStep {
        let (at, marked) = (usize::from(host), self.rejoin_notes(host).unusable);
        let waiting = self.rejoins.applicants[at].take();
        if !self.rejoins.is_on || self.replacement.is_some() || waiting.is_none() && marked.is_none() && !is_empty {
            return StartStep::Usual;
        }

        let mut applicant = waiting.unwrap_or_else(|| self.applicant(host, marked));
        let could_found_again = self.hosts[at].config.initial.len() == 1 || self.lost_disks.has_two();
        let has_listened = !(could_found_again && self.hosts.len() > 1);
        let wall = self.hosts[at].clock(self.now);
        let verdict = applicant.decide(&self.answers_for(host), &self.calls_to(host), has_listened, wall);
        if verdict != Verdict::FirstStart {
            self.note(host, format_args!("has no usable log ({:?}): {verdict:?}", applicant.loss));
        }

        match verdict {
            Verdict::FirstStart => StartStep::Usual,
            Verdict::Join(_) => StartStep::Join,
            Verdict::Rejoin(own, generation) => {
                if self.lost_disks.has_two() {
                    self.fail(
                        FailureClass::Correctness,
                        format!("host {host} rejoins, but only one of three members has data"),
                    );
                }
                self.note_other_log(host);
                self.forget_promises(host);
                self.mark(Mark::Rejoin);

                let disk = &mut self.hosts[at].disk;
                disk.replace();
                let repaired_at =
                    if applicant.loss == Some(Loss::Damaged) { Some(wall) } else { applicant.repaired_at };
                let noted = repaired_at.map_or(Ok(()), |at| rejoin_notes::note_repair(&disk.wal, at));
                noted
                    .and_then(|()| rejoin_notes::begin_rejoin(&disk.wal, own.member, generation))
                    .expect("an empty disk");
                StartStep::Join
            }
            Verdict::Wait(_) => {
                self.rejoins.applicants[at] = Some(applicant);
                self.queue.plan(self.now + PAUSE, SimEvent::Start(host));
                StartStep::Wait
            }
            Verdict::Refuse(_) => {
                self.host_faults[at].start_rejected = true;
                StartStep::Wait
            }
        }
    }

    /// Reports that a host no longer has the log with which it has run.
    pub(crate) fn note_other_log(&mut self, host: HostId) {
        self.rejoins.has_loss = true;
        self.rejoins.applicants[usize::from(host)] = None;
        self.checkers.events.reset_host(host);
    }

    /// Reports that a host won't run with its last log again.
    pub(crate) fn forget_promises(&mut self, host: HostId) {
        self.checkers.votes.loses_data(self.hosts[usize::from(host)].id.get());
    }

    fn connected_hosts(&self, host: HostId) -> impl Iterator<Item = HostId> {
        (0..self.hosts.len() as HostId).filter(move |other| self.are_connected(host, *other))
    }

    pub(crate) fn answers_for(&self, host: HostId) -> Vec<Answer> {
        let own = self.hosts[usize::from(host)].id;
        let kind_of = |other: HostId| {
            Some(match self.node(other) {
                None => {
                    AnswerKind::NoLog { has_peers: self.rejoins.applicants[usize::from(other)].as_ref()?.has_peers }
                }
                Some(node) if node.standing(own).last_index == RaftIndex::ZERO => {
                    AnswerKind::NoLog { has_peers: node.is_rejoining() }
                }
                Some(node) => {
                    let you =
                        node.known_members().get(own).map(|it| Listed { id: own, has_started: !it.name.is_empty() });
                    AnswerKind::Members { index: node.committed(), you }
                }
            })
        };
        let kinds = self.connected_hosts(host).filter_map(kind_of);
        kinds.map(|kind| Answer { cluster: self.cluster, has_same_token: true, kind }).collect()
    }

    fn calls_to(&self, host: HostId) -> Vec<Call> {
        let to = Identity { cluster: self.cluster, member: self.hosts[usize::from(host)].id };
        let call_of = |other: HostId| {
            self.node(other)?.known_members().get(to.member)?;
            let PeerHandshake { member, standing, info, .. } = self.response(other, host)?;
            Some(Call { from: member, to, standing, info: info.unwrap_or_default() })
        };
        self.connected_hosts(host).filter_map(call_of).collect()
    }

    /// The response of `from` to a handshake of `to`.
    fn response(&self, from: HostId, to: HostId) -> Option<PeerHandshake> {
        let (node, receiver) = (self.node(from)?, self.hosts[usize::from(to)].id);
        let is_current = |host: HostId| self.hosts[usize::from(host)].config.format_level == FormatLevel::CURRENT;
        let info = (is_current(from) && is_current(to)).then(|| node.process_info(receiver, None));
        Some(PeerHandshake { member: node.config().id, standing: node.standing(receiver), info, is_response: true })
    }

    /// Lets `to` decide about the response of `from`. Returns the input, if both run and the response is admitted.
    pub(crate) fn take_response(&mut self, from: HostId, to: HostId) -> Option<Input<'static>> {
        let handshake = self.response(from, to)?;
        handshake.info.iter().for_each(|theirs| self.learn_generations(to, theirs));

        let objection = match self.node(to)?.admit(handshake, None) {
            Ok(input) => return Some(input),
            Err(objection) => objection,
        };
        self.note(to, format_args!("rejects the stream to host {from}: {objection:?}"));
        if let Objection::Unusable(loss) = objection {
            if loss == Loss::Outdated {
                self.mark(Mark::OldDirectory);
            }
            // Without the note, the next process gets the same response.
            drop(rejoin_notes::mark_unusable(&self.hosts[usize::from(to)].disk.wal, loss));
            self.kill(to);
        }
        None
    }

    fn learn_generations(&mut self, host: HostId, theirs: &ProcessInfo) {
        let own = &mut self.hosts[usize::from(host)];
        let wall = own.clock(self.now);
        let Some(process) = &mut own.process else { return };

        let new = process.node.new_generations(theirs.generations.clone());
        process.node.handle_input(Input::Generations(new), wall);
        let unstored = process.node.unstored_generations();
        if !unstored.is_empty() && rejoin_notes::store_generations(&own.disk.wal, &unstored).is_ok() {
            process.node.handle_input(Input::GenerationsStored(unstored), wall);
        }
    }

    /// Whether a message that has arrived belongs to a stream which both hosts admit. Such a stream has the generations of its sender
    /// before the message.
    pub(crate) fn admits_stream(&mut self, from: HostId, to: HostId) -> bool {
        if !self.rejoins.has_loss {
            return true;
        }
        let (Some(call), Some(response)) = (self.response(from, to), self.response(to, from)) else { return false };

        let info = call.info.clone();
        let admits = |host, handshake| self.node(host).is_some_and(|node| node.admit(handshake, None).is_ok());
        if admits(to, call) && admits(from, response) {
            info.iter().for_each(|theirs| self.learn_generations(to, theirs));
            return true;
        }

        let next_call = &mut self.rejoins.next_calls[usize::from(from)][usize::from(to)];
        if *next_call <= self.now {
            *next_call = self.now + PAUSE;
            self.queue.plan(self.now + PAUSE, SimEvent::Handshake(from, to));
        }
        false
    }
}
