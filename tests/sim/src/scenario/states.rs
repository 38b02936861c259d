//! The steps of scenarios that damage the state of a running member, and that compare states.

use std::collections::BTreeSet;

use ringd_core::v3::ApplyContext;
use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::Write;

use super::{ScenarioRunner, word};
use crate::events::HostId;
use crate::simulation::Simulation;
use crate::turn::{is_state_busy, state_digests};
use crate::values::ValueDamage;

/// Longer than any scenario.
const LEASE_TTL_SECONDS: u64 = 1_000_000;

impl ScenarioRunner {
    /// Waits until a value of the key is only in a snapshot file, and damages it.
    pub(super) fn damage_value(&mut self, words: &[String]) -> Result<(), String> {
        let (host, key) = (self.host(word(words, 1)?)?, word(words, 2)?.as_bytes());
        let is_unreadable = words.iter().any(|word| word == "unreadable");
        let damage = if is_unreadable { ValueDamage::Unreadable } else { ValueDamage::WrongBit };

        let is_damaged = self.wait(|sim| {
            let process = sim.hosts[usize::from(host)].process.iter();
            let versions: Vec<_> = process.flat_map(|process| process.versions_on_disk()).collect();
            versions.iter().any(|kv| kv.key() == key && sim.damage_value(host, kv, damage))
        });
        if is_damaged { Ok(()) } else { Err("no snapshot file has a value of this key".to_owned()) }
    }

    /// Gives the host a lease that no other member has. A lease changes no revision, so only comparisons of states notice it.
    pub(super) fn diverge(&mut self, host: HostId) -> Result<(), String> {
        let at = usize::from(host);
        let wall = self.sim.hosts[at].clock(self.sim.now);
        let node = &mut self.sim.hosts[at].process.as_mut().ok_or("the host is down")?.node;
        let context = ApplyContext { at: wall, term: node.term(), is_awaited: false };
        let grant = Write::LeaseGrant { id: LeaseId::new(i64::from(host) + 1), ttl: LEASE_TTL_SECONDS };
        if !matches!(node.mvcc_mut().apply(&grant, context), Some(Ok(_))) {
            return Err("the host has diverged already".to_owned());
        }

        (self.sim.has_diverged, self.sim.host_faults[at].is_diverged) = (true, true);
        Ok(())
    }

    /// Waits until the cluster has settled, and compares the complete states of the running members.
    pub(super) fn expect_equal_states(&mut self) -> Result<(), String> {
        let is_busy = |sim: &Simulation| sim.hosts.iter().filter_map(|host| host.process.as_ref()).any(is_state_busy);
        if !self.wait(|sim| sim.why_unsettled().is_none() && !is_busy(sim)) {
            return Err(format!("not settled: {}", self.sim.why_unsettled().unwrap_or_default()));
        }

        let processes = self.sim.hosts.iter_mut().filter_map(|host| host.process.as_mut());
        let digests: Option<BTreeSet<u64>> =
            processes.filter(|process| !process.removed).map(|process| Some(state_digests(process)?.0)).collect();
        match digests {
            Some(digests) if digests.len() == 1 => Ok(()),
            Some(_) => Err("the states differ".to_owned()),
            None => Err("a member has a damaged value".to_owned()),
        }
    }
}
