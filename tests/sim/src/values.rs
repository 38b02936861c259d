//! Simulates reads of values that are only in snapshot files, and the restoration of damaged values from other members.
//! Reads can be delayed, overtake each other or fail.
//!
//! `src/shell/member/restore.rs` does the same in production.

use std::rc::Rc;

use ringd::core::event::{Effects, Input};
use ringd::core::node::DiskPosition;
use ringd::core::restoration::ValueMessage;
use ringd::core::store::Event as StoreEvent;
use ringd::core::v3::{KeyValue, Response};
use ringd_storage::ids::MemberId;

use crate::config::FaultKind;
use crate::events::{HostId, MICRO, MILLI, SimEvent};
use crate::simulation::Simulation;

/// Interval for checking whether damaged values were restored.
const CHECK_INTERVAL: u64 = 300 * MILLI;

impl Simulation {
    /// Schedules the reads in `effects`, and sends the node's requests for damaged values to other members.
    pub(crate) fn read_values(&mut self, host: HostId, effects: &mut Effects) {
        let incarnation = self.hosts[usize::from(host)].incarnation;
        for kv in effects.needed_values.drain(..) {
            self.plan_read(SimEvent::ReadValue(host, incarnation, Box::new(kv)));
        }
        for requested in effects.requested_values.drain(..) {
            self.plan_read(SimEvent::SendValue(host, incarnation, Box::new(requested)));
        }
        for message in effects.value_requests.drain(..) {
            self.send_value_message(host, message);
        }
    }

    fn plan_read(&mut self, event: SimEvent) {
        let takes = self.rng.range(10 * MICRO, 20 * MILLI);
        self.queue.plan(self.now + takes, event);
    }

    /// Reads a value from the disk of a host. If that fails, the host requests the value from other members.
    pub(crate) fn read_value(&mut self, host: HostId, kv: &KeyValue) -> Option<KeyValue> {
        if kv.is_in_memory() {
            return Some(kv.clone());
        }
        let ppm = self.config.bad_read_ppm;
        let is_bad = self.healed_at.is_none() && self.fault_rng(FaultKind::BadRead).chance(ppm);
        if is_bad {
            self.count(FaultKind::BadRead);
        }
        let process = self.hosts[usize::from(host)].process.as_ref()?;
        let read = process.with_value(kv).filter(|_| !is_bad);
        if read.is_none() {
            self.input(host, Input::ValueDamaged { kv: kv.clone() });
        }
        read
    }

    /// The version that a delayed read can use. A snapshot from the leader may have replaced the state since the read was
    /// planned, and closed the file of `kv`. The result is then the same version of the new state, if there is one.
    fn still_readable(&self, host: HostId, kv: &KeyValue) -> Option<KeyValue> {
        let process = self.hosts[usize::from(host)].process.as_ref()?;
        let is_open = kv.location().is_none_or(|location| process.files.get(location.file).is_some());
        if is_open { Some(kv.clone()) } else { process.node.version(kv) }
    }

    /// Reads a value that the node needs to apply an entry.
    pub(crate) fn read_needed_value(&mut self, host: HostId, incarnation: u32, kv: KeyValue) {
        if !self.is_running(host, incarnation) {
            return;
        }
        if let Some(whole) = self.still_readable(host, &kv).and_then(|readable| self.read_value(host, &readable)) {
            self.input(host, Input::Values { found: vec![(kv, whole)] });
        }
    }

    /// Sends a value to another member, which has lost it.
    pub(crate) fn send_value(&mut self, host: HostId, incarnation: u32, (peer, kv): (MemberId, KeyValue)) {
        if !self.is_running(host, incarnation) {
            return;
        }
        if let Some(whole) = self.still_readable(host, &kv).and_then(|kv| self.read_value(host, &kv)) {
            let value = Some(whole.parts().value.to_vec().into());
            self.send_value_message(host, ValueMessage { value, ..ValueMessage::about(&whole, peer) });
        }
    }

    fn send_value_message(&mut self, from: HostId, message: ValueMessage) {
        let Some(to) = self.host_of(message.peer) else { return };
        let loss = self.config.loss_ppm;
        if self.network.is_cut(from, to) || self.healed_at.is_none() && self.fault_rng(FaultKind::Loss).chance(loss) {
            return;
        }
        let at = self.arrival(from, to);
        self.queue.plan(at, SimEvent::DeliverValue(from, Box::new(message)));
    }

    pub(crate) fn deliver_value(&mut self, from: HostId, message: ValueMessage) {
        let Some(to) = self.host_of(message.peer) else { return };
        if !self.network.is_cut(from, to) {
            let peer = self.hosts[usize::from(from)].id;
            self.input(to, Input::ValueMessage(ValueMessage { peer, ..message }));
        }
    }

    /// Adds the values to a response. Returns `None` if one of them can't be read.
    pub(crate) fn complete(&mut self, host: HostId, mut response: Response) -> Option<Response> {
        for kv in response.versions_on_disk() {
            *kv = self.read_value(host, kv)?;
        }
        Some(response)
    }

    /// The event with its values. Returns `None` if one of them can't be read.
    pub(crate) fn complete_event(&mut self, host: HostId, event: &Rc<StoreEvent>) -> Option<Rc<StoreEvent>> {
        event.complete(|version| self.read_value(host, version).ok_or(())).ok()
    }

    /// If `host` is the `data_loss_host`, requests all its damaged values from the other members. Once its snapshot
    /// files are intact again, clears `data_loss_host`, so that the next fault may destroy the data of another host.
    pub(crate) fn check_values(&mut self, host: HostId, incarnation: u32) {
        if !self.is_running(host, incarnation) || self.data_loss_host != Some(host) {
            return;
        }
        let process = self.hosts[usize::from(host)].process.as_ref().expect("the process is running");
        let (mut damaged, mut position) = (Vec::new(), Some(DiskPosition::default()));
        while let Some(from) = position {
            let (found, next) = process.node.versions_on_disk(from, usize::MAX);
            damaged.extend(found.into_iter().filter(|kv| process.with_value(kv).is_none()));
            position = next;
        }
        if damaged.is_empty() && (process.files.all().is_empty() || process.snapshot_is_intact()) {
            self.data_loss_host = None;
            return;
        }
        for kv in damaged {
            self.input(host, Input::ValueDamaged { kv });
        }
        self.queue.plan(self.now + CHECK_INTERVAL, SimEvent::CheckValues(host, incarnation));
    }
}
