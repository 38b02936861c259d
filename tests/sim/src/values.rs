//! Simulates reads of values that are only in snapshot files, and the restoration of damaged values from other members.
//! Reads can be delayed, overtake each other or fail.
//!
//! `src/shell/member/repair.rs` does the same in production.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::rc::Rc;

use ringd_core::disk::repair::ValueMessage;
use ringd_core::effects::Effects;
use ringd_core::input::Input;
use ringd_core::v2::Event as StoreEvent;
use ringd_core::v3::{KeyValue, Response};
use ringd_storage::ids::MemberId;
use ringd_storage::io::medium::{Access, Medium as _};
use ringd_storage::snapshot::LONG_VALUE_BYTES;

use crate::config::FaultKind;
use crate::events::{HostId, MICRO, MILLI, SimEvent};
use crate::marks::Mark;
use crate::simulation::Simulation;

/// Interval for checking whether damaged values were restored.
const CHECK_INTERVAL: u64 = 300 * MILLI;
/// The size of the blocks that a scan reads.
const CHECK_BYTES: u64 = 100 << 10;

/// Lasting damage to a value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ValueDamage {
    WrongBit,
    /// Reads fail with `EIO`.
    Unreadable,
}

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
        let read = process.read(kv).filter(|_| !is_bad);
        if read.is_none() {
            // The caller may be performing the effects of a turn, which the next turn must not overtake.
            let at = usize::from(host);
            let (wall, incarnation) = (self.hosts[at].clock(self.now), self.hosts[at].incarnation);
            self.hosts[at].process.as_mut()?.node.handle_input(Input::ValueDamaged { kv: kv.clone() }, wall);
            self.queue.plan(self.now, SimEvent::Turn(host, incarnation));
        }
        read
    }

    /// The version that a delayed read can use. A snapshot from the leader may have replaced the state since the read was
    /// planned, and closed the file of `kv`. The result is then the same version of the new state, if there is one.
    fn still_readable(&mut self, host: HostId, kv: &KeyValue) -> Option<KeyValue> {
        let process = self.hosts[usize::from(host)].process.as_ref()?;
        if kv.location().is_none_or(|location| process.files.get(location.file).is_some()) {
            return Some(kv.clone());
        }

        let (version, has_installed) = (process.node.version(kv), process.node.mvcc().era() > 0);
        if has_installed {
            self.mark(Mark::LateRead);
        }
        version
    }

    /// Reads a value that the node needs to apply an entry.
    pub(crate) fn read_needed_value(&mut self, host: HostId, incarnation: u32, kv: KeyValue) {
        if !self.is_running(host, incarnation) {
            return;
        }
        if self.held_reads.contains(&host) {
            return self.plan_read(SimEvent::ReadValue(host, incarnation, Box::new(kv)));
        }

        if let Some(whole) = self.still_readable(host, &kv).and_then(|readable| self.read_value(host, &readable)) {
            self.give_input(host, Input::Values { found: vec![(kv, whole)] });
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
            self.give_input(to, Input::ValueMessage(ValueMessage { peer, ..message }));
        }
    }

    /// Like [`Self::read_value`], but also returns values that the only member has lost, so that the history has no gaps.
    fn read_for_checkers(&mut self, host: HostId, kv: &KeyValue) -> Option<KeyValue> {
        self.read_value(host, kv).or_else(|| self.hosts[usize::from(host)].process.as_ref()?.lost_value(kv))
    }

    /// Adds the values to a response. Returns `None` if one of them can't be read.
    pub(crate) fn complete(&mut self, host: HostId, mut response: Response) -> Option<Response> {
        for kv in response.versions_on_disk() {
            *kv = self.read_for_checkers(host, kv)?;
        }
        Some(response)
    }

    /// The event with its values. Returns `None` if one of them can't be read.
    pub(crate) fn complete_event(&mut self, host: HostId, event: &Rc<StoreEvent>) -> Option<Rc<StoreEvent>> {
        event.complete(|version| self.read_for_checkers(host, version).ok_or(())).ok()
    }

    /// If `host` is the `data_loss_host`, waits until its snapshot files are intact again. Then clears `data_loss_host`, so that
    /// the next fault may destroy the data of another host.
    pub(crate) fn check_values(&mut self, host: HostId, incarnation: u32) {
        if !self.is_running(host, incarnation) || self.data_loss_host != Some(host) {
            return;
        }
        let process = self.hosts[usize::from(host)].process.as_ref().expect("the process is running");
        if process.damaged_versions().is_empty() && (process.files.all().is_empty() || process.snapshot_is_intact()) {
            self.data_loss_host = None;
            return;
        }
        self.queue.plan(self.now + CHECK_INTERVAL, SimEvent::CheckValues(host, incarnation));
    }

    /// Reads all values of the host and some blocks of its newest snapshot, and reports the damage to its node.
    pub(crate) fn scan_values(&mut self, host: HostId) {
        let at = usize::from(host);
        let wall = self.hosts[at].clock(self.now);
        let Some(process) = &mut self.hosts[at].process else { return };
        process.suspects_damage = false;
        for kv in process.damaged_versions() {
            process.node.handle_input(Input::ValueDamaged { kv }, wall);
        }

        let result = process.files.next_check(CHECK_BYTES).run();
        if let Some(error) = process.core(wall).check_ended(result) {
            self.note(host, format_args!("finds damage: {error}"));
        }
    }

    /// Whether a running member has a value that it can't read.
    pub(crate) fn has_damaged_values(&self) -> bool {
        let members = self.hosts.iter().zip(&self.host_faults).filter(|(_, host_faults)| !host_faults.removed);
        let mut processes = members.filter_map(|(host, _)| host.process.as_ref());
        self.scans_values && processes.any(|process| !process.damaged_versions().is_empty())
    }

    /// Damages the value of `kv` in its snapshot file. Returns false if the file has no name any more.
    pub(crate) fn damage_value(&mut self, host: HostId, kv: &KeyValue, damage: ValueDamage) -> bool {
        let at = usize::from(host);
        let host = &self.hosts[at];
        let (Some(process), Some(location)) = (&host.process, kv.location()) else { return false };
        let path = &process.files.get(location.file).expect("the file is open").path;
        let (snap, name) = (&host.disk.snap, path.rsplit('/').next().unwrap_or(path));

        // A merge may have given the name to another file.
        if snap.open(name, Access::Read).and_then(|file| location.read(&file)).is_err() {
            return false;
        }
        let middle = location.offset + u64::from(location.length / 2);
        let is_damaged = match damage {
            ValueDamage::WrongBit => snap.flip_bit(name, middle, 0),
            ValueDamage::Unreadable => snap.fail_reads(name, middle..middle + 1),
        };
        if is_damaged {
            self.host_faults[at].damaged_values.push(kv.name());
        }
        is_damaged
    }

    /// Damages one of the host's values that are outside of the blocks of their files. Returns its original bytes.
    pub(crate) fn damage_random_value(&mut self, host: HostId) -> Option<Vec<u8>> {
        let process = self.hosts[usize::from(host)].process.as_ref()?;
        let mut versions = process.versions_on_disk();
        versions.retain(|kv| kv.location().is_some_and(|location| location.length as usize >= LONG_VALUE_BYTES));
        // Entries only need the values of current versions, so most of the damage is aimed at those.
        let rng = &mut self.fault_rngs[FaultKind::DamagedValue.index()];
        if rng.chance(700_000) {
            versions.sort_by_key(|kv| Reverse(kv.parts().mod_revision));
            let mut keys = BTreeSet::new();
            versions.retain(|kv| keys.insert(kv.key().to_vec()));
        }
        if versions.is_empty() {
            return None;
        }

        let (kv, damage) = (rng.pick(&versions), *rng.pick(&[ValueDamage::WrongBit, ValueDamage::Unreadable]));
        let original = process.read(kv)?.parts().value.to_vec();
        if !self.damage_value(host, kv, damage) {
            return None;
        }
        self.note(host, format_args!("the value of {} is damaged: {damage:?}", kv.name()));
        self.count(FaultKind::DamagedValue);
        self.scans_values = true;
        Some(original)
    }
}
