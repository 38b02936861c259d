//! The handshakes between members, as in `src/shell/peers/admission.rs`.

use ringd_core::cluster::process_info::Objection;
use ringd_core::input::Input;
use ringd_core::node::Node;
use ringd_core::node::handshakes::PeerHandshake;
use ringd_storage::log::rejoin_notes::{self, RejoinNotes};
use ringd_storage::payload::FormatLevel;

use crate::events::{HostId, MILLI, Nanos, SimEvent};
use crate::marks::Mark;
use crate::simulation::{FailureClass, HOSTS_MAX, Simulation};
use crate::strangers::Stranger;

/// The pause before a rejected stream is opened again.
const PAUSE: Nanos = 100 * MILLI;

#[derive(Default)]
pub(crate) struct Rejoins {
    /// `--ringd-rejoin`
    pub is_on: bool,
    /// Whether a member has lost its log, so that streams may be rejected.
    pub has_loss: bool,
    pub strangers: [Option<Stranger>; HOSTS_MAX],
    /// When each host may call each other one again after a rejection.
    next_calls: [[Nanos; HOSTS_MAX]; HOSTS_MAX],
}

impl Rejoins {
    pub fn new(is_on: bool) -> Self {
        Self { is_on, ..Self::default() }
    }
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

    /// Reports that a host no longer has the log with which it has run.
    pub(crate) fn note_other_log(&mut self, host: HostId) {
        self.rejoins.has_loss = true;
        self.checkers.events.reset_host(host);
    }

    /// Reports that a host won't run with its last log again.
    pub(crate) fn forget_promises(&mut self, host: HostId) {
        self.checkers.votes.loses_data(self.hosts[usize::from(host)].id.get());
    }

    /// The response of `from` to a handshake of `to`.
    pub(crate) fn response(&self, from: HostId, to: HostId) -> Option<PeerHandshake> {
        let (node, receiver) = (self.node(from)?, self.hosts[usize::from(to)].id);
        let has_info = |host: HostId| self.hosts[usize::from(host)].config.format_level >= FormatLevel::LEVEL_7;
        let info = (has_info(from) && has_info(to)).then(|| node.process_info(receiver, None));
        Some(PeerHandshake { member: node.config().id, standing: node.standing(receiver), info, is_response: true })
    }

    fn is_current(&self, host: HostId) -> bool {
        self.hosts[usize::from(host)].config.format_level == FormatLevel::CURRENT
    }

    /// Lets `to` decide about the response of `from`. Returns the input, if both run and the response is admitted.
    pub(crate) fn take_response(&mut self, from: HostId, to: HostId) -> Option<Input<'static>> {
        let handshake = self.response(from, to)?;
        self.learn_generations(to, &handshake);

        let objection = match self.node(to)?.admit(handshake, None) {
            Ok(input) => return Some(input),
            Err(objection) => objection,
        };
        self.note(to, format_args!("rejects the stream to host {from}: {objection:?}"));
        if objection == Objection::OtherHistory
            && !self.host_faults[usize::from(from)].removed
            && !self.host_faults[usize::from(to)].removed
            && self.is_current(from)
        {
            self.fail(FailureClass::Correctness, format!("host {to} takes the history of host {from} for another one"));
        }
        if objection == Objection::IsOutdated {
            if !self.node(to)?.has_begun_as_new() {
                self.mark(Mark::OldDirectory);
            }
            // Without the note, the next process gets the same response.
            drop(rejoin_notes::mark_disputed(&self.hosts[usize::from(to)].disk.wal));
            self.kill(to);
        }
        None
    }

    fn learn_generations(&mut self, host: HostId, theirs: &PeerHandshake) {
        let own = &mut self.hosts[usize::from(host)];
        let wall = own.clock(self.now);
        let Some(process) = &mut own.process else { return };

        let new = process.node.new_generations(theirs);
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

        let admits = |host, handshake| self.node(host).is_some_and(|node| node.admit(handshake, None).is_ok());
        if admits(to, call.clone()) && admits(from, response) {
            self.learn_generations(to, &call);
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
