//! The transfers of snapshots, as in `src/shell/peers/snapshots.rs`.
//!
//! The sender keeps the files of the snapshot open while it sends, and may give the transfer up. After the last byte, the receiver
//! checks the file, whatever happens to the sender.

use std::io::ErrorKind;
use std::rc::Rc;

use ringd_core::event::Install;
use ringd_core::input::Input;
use ringd_core::raft::message::PeerMessage;
use ringd_storage::ids::{MemberId, RaftIndex};
use ringd_storage::io::memory::MemoryFile;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::snapshot::{SnapshotError, SnapshotFault, SnapshotStream, snapshot_name};

use crate::config::FaultKind;
use crate::events::{HostId, MILLI, Nanos, SECOND, SimEvent, SnapshotTransfer};
use crate::host::read_to_end;
use crate::marks::Mark;
use crate::simulation::Simulation;

/// In how many transfers in a million the receiver's check takes nearly all of the time.
const SLOW_CHECK_PPM: u32 = 300_000;

/// A snapshot that a process is sending.
pub(crate) struct OutgoingSnapshot {
    to: HostId,
    message: PeerMessage,
    marker: SnapshotMarker,
    stream: SnapshotStream<MemoryFile>,
    /// The last byte is sent at the first tick from then on.
    sent_at: Nanos,
    check_time: Nanos,
}

/// Whether a snapshot file can't be read. A missing file doesn't count, because a newer snapshot may have replaced it.
fn is_damage(error: &SnapshotError) -> bool {
    !matches!(&error.fault, SnapshotFault::Io(source) if source.kind() == ErrorKind::NotFound)
}

impl Simulation {
    /// The longest time for the transfer of a snapshot.
    pub(crate) fn transfer_time_max(&self) -> Nanos {
        self.network.transfer_time.unwrap_or(self.config.transfer_time_max())
    }

    pub(crate) fn send_snapshot(&mut self, from: HostId, to: HostId, install: Install, message: PeerMessage) {
        let marker = SnapshotMarker { index: install.index, term: install.term };
        let stream = self.hosts[usize::from(from)].open_snapshot(marker, MemberId::new(message.to));

        let break_ppm = self.config.snapshot_break_ppm;
        let breaks = self.healed_at.is_none() && self.fault_rng(FaultKind::SnapshotBreak).chance(break_ppm);
        self.note(from, format_args!("sends snapshot {} to host {to} (breaks off: {breaks})", marker.index));
        self.check_transfer(to, message.term, marker.index);
        if breaks {
            self.count(FaultKind::SnapshotBreak);
        }

        let stream = match stream {
            Ok(stream) if !breaks && !self.network.is_cut(from, to) => stream,
            opened => return self.break_transfer(from, to, &message, opened.err()),
        };
        let (takes, is_check_slow) = match self.network.transfer_time {
            Some(takes) => (takes, self.network.has_slow_checks),
            None => (self.network.rng.range(MILLI, self.transfer_time_max()), self.network.rng.chance(SLOW_CHECK_PPM)),
        };
        let check_time = if is_check_slow { takes } else { takes / 100 };
        let outgoing =
            OutgoingSnapshot { to, message, marker, stream, sent_at: self.now + takes - check_time, check_time };
        self.hosts[usize::from(from)].process.as_mut().expect("the process is running").transfers.push(outgoing);
    }

    /// Called at each tick of a host.
    pub(crate) fn advance_transfers(&mut self, from: HostId) {
        let at = usize::from(from);
        let process = self.hosts[at].process.as_mut().expect("the process is running");
        for outgoing in std::mem::take(&mut process.transfers) {
            let process = self.hosts[at].process.as_mut().expect("the process is running");
            if let Some(obstacle) = process.node.transfer_obstacle(&outgoing.message) {
                if process.node.awaits_transfer(&outgoing.message) {
                    self.mark(Mark::AbandonedTransfer);
                }
                self.note(from, format_args!("gives up the transfer to host {}: {obstacle}", outgoing.to));
                self.report_transfer(from, &outgoing.message, MILLI, false);
            } else if self.now < outgoing.sent_at {
                process.transfers.push(outgoing);
            } else {
                self.send_last_byte(from, outgoing);
            }
        }
    }

    fn send_last_byte(&mut self, from: HostId, outgoing: OutgoingSnapshot) {
        let OutgoingSnapshot { to, message, marker, stream, check_time, .. } = outgoing;
        let bytes = match read_to_end(stream) {
            Ok(bytes) => Rc::new(bytes),
            Err(error) => return self.break_transfer(from, to, &message, Some(error)),
        };

        let (arrives, incarnation) = (self.arrival(from, to) + check_time, self.hosts[usize::from(from)].incarnation);
        let transfer = SnapshotTransfer { from: (from, incarnation), message, file_name: snapshot_name(marker), bytes };
        self.queue.plan(arrives, SimEvent::DeliverSnapshot(to, Box::new(transfer)));
    }

    /// Ends a transfer because of a fault. `error` is that of the sender's files.
    fn break_transfer(&mut self, from: HostId, to: HostId, message: &PeerMessage, error: Option<SnapshotError>) {
        let host = &mut self.hosts[usize::from(from)];
        let wall = host.clock(self.now);
        if let Some(process) = host.process.as_mut().filter(|_| error.as_ref().is_some_and(is_damage)) {
            process.suspects_damage = true;
            process.node.handle_input(Input::SnapshotUnreadable, wall);
        }

        self.permit_snapshot(to);
        let delay = self.network.rng.range(MILLI, SECOND);
        self.report_transfer(from, message, delay, false);
    }

    /// Lets the result reach the sender after `delay`.
    pub(crate) fn report_transfer(&mut self, from: HostId, message: &PeerMessage, delay: Nanos, ok: bool) {
        let (host, at) = (&mut self.hosts[usize::from(from)], self.now + delay);
        let Some(process) = &mut host.process else { return };
        process.unreported_offers.push((at, message.clone()));
        process.unreported_offers.sort_by_key(|(at, _)| *at);
        self.queue.plan(at, SimEvent::SnapshotSent(from, host.incarnation, MemberId::new(message.to), ok));
    }

    /// Tells the node the result, if the transfer still counts.
    pub(crate) fn end_transfer(&mut self, from: HostId, to: MemberId, ok: bool) {
        let process = self.hosts[usize::from(from)].process.as_mut().expect("the process is running");
        let position = process.unreported_offers.iter().position(|(_, offer)| offer.to == to.get());
        let offer = position.map(|position| process.unreported_offers.remove(position).1);
        if offer.is_none_or(|offer| process.node.awaits_transfer(&offer)) {
            self.give_input(from, Input::SnapshotSent { to, ok });
        }
    }

    pub(crate) fn deliver_snapshot(&mut self, to: HostId, transfer: SnapshotTransfer) {
        let SnapshotTransfer { from: (from, incarnation), message, file_name, bytes } = transfer;
        let at = usize::from(to);
        let wall = self.hosts[at].clock(self.now);
        let is_present = self.hosts[at].id.get() == message.to && self.hosts[at].process.is_some();
        let sender = self.hosts[usize::from(from)].process.as_ref();
        if sender.is_some_and(|sender| sender.node.is_leader() && sender.node.term().get() != message.term) {
            self.mark(Mark::OutdatedTransfer);
        }

        let replaces_layer = self.hosts[at].reads_other_file(&file_name, &bytes);
        let ok = is_present
            && !self.network.is_cut(from, to)
            && self.hosts[at].receive_snapshot(&file_name, &bytes, wall).is_ok()
            && self.hosts[at].has_readable_snapshot(&file_name);
        if self.is_running(from, incarnation) {
            let delay = self.network.rng.range(MILLI, 20 * MILLI);
            self.report_transfer(from, &message, delay, ok);
        }
        if !ok {
            return self.permit_snapshot(to);
        }

        if replaces_layer {
            self.mark(Mark::ReplacedLayer);
        }
        self.transfer_arrived(to, message.term, RaftIndex::new(message.get_snapshot().get_metadata().index));
        self.checkers.votes.receives_from_leader(message.to, message.term);
        self.give_input(to, Input::Peer(message));
    }
}
