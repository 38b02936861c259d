//! Hosts with another history: one that has the disk of an earlier cluster, and founders that have founded their cluster again.
//!
//! The checkers follow one history. So a *stranger* gets its node from a short simulation of its own, and exchanges handshakes with the
//! members, but no questions of a start. Admitted handshakes are a failure, because messages would follow.

use std::time::Duration;

use ringd_core::cluster::history_id::Relation;
use ringd_core::cluster::start::{self, Decision, Disk, Obstacle};
use ringd_core::input::Input;
use ringd_core::node::Node;
use ringd_storage::ids::{Generation, UnixNanos};
use ringd_storage::log::rejoin_notes::Generations;

use crate::config::RunConfig;
use crate::events::{HostId, Nanos, SECOND, SimEvent};
use crate::marks::Mark;
use crate::simulation::{FailureClass, Simulation};

/// The time after which the operator stops a stranger, and gives the host the disk that it had before.
const STAY: Nanos = 8 * SECOND;
/// A cluster without faults has its history ID after this time.
const FOUNDING_TIME: Nanos = 6 * SECOND;

pub(crate) struct Stranger {
    node: Box<Node>,
    until: Nanos,
}

impl Simulation {
    /// Whether a host that founds a cluster now would get a quorum without the members that have the data.
    pub(crate) fn founds_second_cluster(&self, host: HostId) -> bool {
        let is_alone = self.hosts[usize::from(host)].config.initial.len() == 1;
        self.rejoins.has_loss && (is_alone && self.hosts.len() > 1 || self.lost_disks.has_two())
    }

    pub(crate) fn found_second_cluster(&mut self, host: HostId) {
        self.mark(Mark::SecondCluster);
        let node = self.node_of_other_cluster(host);
        self.add_stranger(host, node);
    }

    /// Starts a stopped founder with its disk from an earlier cluster with the same settings, in which all others had rejoined.
    pub(crate) fn start_with_earlier_cluster(&mut self, host: HostId) {
        self.mark(Mark::EarlierCluster);
        let mut node = self.node_of_other_cluster(host);

        let others = self.hosts.iter().map(|other| other.id).filter(|id| *id != node.config().id);
        let generations: Generations = others.map(|id| (id, Generation { rejoins: 99, at: UnixNanos::ZERO })).collect();
        node.handle_input(Input::Generations(generations.clone()), UnixNanos::ZERO);
        node.handle_input(Input::GenerationsStored(generations), UnixNanos::ZERO);
        self.add_stranger(host, node);
    }

    fn node_of_other_cluster(&self, host: HostId) -> Node {
        let founders = self.hosts[usize::from(host)].config.initial.len();
        let mut other =
            Box::new(Self::new(self.seed ^ self.now ^ u64::MAX, RunConfig::without_faults(founders as u8), false));
        other.run_until(FOUNDING_TIME);
        while !other.node(host).is_some_and(|node| node.history_claim().has_id()) && other.failure.is_none() {
            other.run_until(other.now + SECOND);
        }

        let mut node = other.hosts[usize::from(host)].process.take().expect("a cluster without faults runs").node;
        node.set_founded();
        node
    }

    fn add_stranger(&mut self, host: HostId, node: Node) {
        self.note(host, format_args!("runs with another history"));
        self.rejoins.strangers[usize::from(host)] = Some(Stranger { node: Box::new(node), until: self.now + STAY });
        self.meet_strangers();
    }

    /// Called at each check of the operator.
    pub(crate) fn meet_strangers(&mut self) {
        for host in 0..self.hosts.len() as HostId {
            let Some(stranger) = self.rejoins.strangers[usize::from(host)].take() else { continue };
            if stranger.until <= self.now || self.healed_at.is_some() {
                self.queue.plan(self.now, SimEvent::Start(host));
                continue;
            }

            let peers: Vec<_> =
                (0..self.hosts.len() as HostId).filter(|peer| self.are_connected(host, *peer)).collect();
            peers.iter().for_each(|peer| self.shake_hands(&stranger.node, *peer));
            self.reconsider(host, &stranger.node, &peers);
            self.rejoins.strangers[usize::from(host)] = Some(stranger);
        }
    }

    fn shake_hands(&mut self, stranger: &Node, peer: HostId) {
        let Some(node) = self.node(peer) else { return };
        let theirs = stranger.response_to(node);
        let has_learned = node.new_generations(&theirs).keys().any(|member| *member != theirs.member);
        // A member without a history ID has no data yet, and compares again as soon as it has one.
        let admits =
            |to: &Node, handshake| to.relation(&handshake) == Relation::Same || to.admit(handshake, None).is_ok();
        let is_admitted =
            node.history_claim().has_id() && (admits(node, theirs) || admits(stranger, node.response_to(stranger)));
        if has_learned || is_admitted {
            self.fail(FailureClass::Correctness, format!("host {peer} believes a host with another history"));
        }
    }

    /// As in `src/shell/restart.rs`.
    fn reconsider(&mut self, host: HostId, stranger: &Node, peers: &[HostId]) {
        let calls =
            peers.iter().filter_map(|peer| self.call(*peer, host)).filter(|call| stranger.may_be_former_peer(call));
        let round = self.round(host, false, calls.collect(), Duration::MAX);
        let decision = start::decide(&Disk::Log(stranger.disputed_log()), &self.settings(host), &round);
        if !round.calls.is_empty() && decision == Decision::Wait(Obstacle::SecondCluster) {
            self.starts.decisions[usize::from(host)] = Some(decision);
        }
    }
}
