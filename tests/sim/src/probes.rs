//! The probes between ringd's processes, and the reports in their answers (`src/shell/peers/probes.rs`).
//!
//! A probe waits behind the messages on its stream, and the answer behind nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use ringd_core::cluster::silence::probe_pause;
use ringd_core::input::Input;
use ringd_core::raft::delays::report::Report;

use crate::events::{HostId, Incarnation, Nanos};
use crate::rng::Rng;
use crate::sickness::Symptom;
use crate::simulation::{Simulation, TICK};

type Process = (HostId, Incarnation);

enum Step {
    Send {
        planned: Nanos,
    },
    /// Without `sent`, other data arrives, whose progress the receiver reports.
    Arrive {
        from: Process,
        sent: Option<Nanos>,
    },
    Return {
        from: HostId,
        sent: Option<Nanos>,
        report: Option<Box<Report>>,
    },
}

/// Probes have their own queue and random numbers, so that they change a run only through the members' decisions.
pub(crate) struct Probes {
    planned: BTreeMap<(Nanos, u64), (Process, Step)>,
    count: u64,
    rng: Rng,
}

impl Probes {
    pub(crate) fn new(seed: u64) -> Self {
        Self { planned: BTreeMap::new(), count: 0, rng: Rng::new(seed, 4) }
    }

    pub(crate) fn next_time(&self) -> Option<Nanos> {
        self.planned.keys().next().map(|(at, _)| *at)
    }

    pub(crate) fn plan_round(&mut self, process: Process, now: Nanos) {
        let planned = now + probe_pause(Duration::from_nanos(TICK), self.rng.bits()).as_nanos() as Nanos;
        self.plan(planned, process, Step::Send { planned });
    }

    fn plan(&mut self, at: Nanos, process: Process, step: Step) {
        self.count += 1;
        self.planned.insert((at, self.count), (process, step));
    }
}

impl Simulation {
    /// Advances the time to the next step of a probe, and performs that step.
    pub(crate) fn step_probe(&mut self) {
        let ((at, _), (process, step)) = self.probes.planned.pop_first().expect("a step is planned");
        let (host, incarnation) = process;
        self.now = at;
        if !self.is_running(host, incarnation) {
            return;
        }
        if self.is_paused(host) {
            return self.probes.plan(self.host_faults[usize::from(host)].paused_until, process, step);
        }

        match step {
            Step::Send { planned } => {
                self.give_measurement(host, Input::ProbesSent { late: Duration::from_nanos(at - planned) });
                self.send_probes(process);
                self.probes.plan_round(process, at);
            }
            Step::Arrive { from, sent } => {
                let node = self.node(host).expect("the process is running");
                let report = node.report_for(self.hosts[usize::from(from.0)].id).map(Box::new);
                let back = at + self.probe_latency(host, from.0);
                self.probes.plan(back, from, Step::Return { from: host, sent, report });
            }
            Step::Return { from, sent, report } => {
                let member = self.hosts[usize::from(from)].id;
                if let Some(round_trip) = sent.map(|sent| Duration::from_nanos(at - sent)) {
                    self.give_measurement(host, Input::ProbeAnswered { member, round_trip });
                }
                if let Some(report) = report {
                    self.give_measurement(host, Input::PeerReport { member, report });
                }
            }
        }
    }

    fn send_probes(&mut self, from: Process) {
        for to in (0..self.hosts.len() as HostId).filter(|to| *to != from.0) {
            if let Some(drained_at) = self.network.drained_at(from.0, to) {
                let at = drained_at.max(self.now + self.probe_latency(from.0, to));
                let receiver = (to, self.hosts[usize::from(to)].incarnation);
                self.probes.plan(at, receiver, Step::Arrive { from, sent: Some(self.now) });

                if matches!(self.symptom_of(from.0).or(self.symptom_of(to)), Some(Symptom::Bandwidth(_))) {
                    self.probes.plan(self.now, receiver, Step::Arrive { from, sent: None });
                }
            }
        }
    }

    fn probe_latency(&mut self, from: HostId, to: HostId) -> Nanos {
        let (least, usual) = self.config.latency;
        least + self.probes.rng.below(usual) + self.packet_delay(from, to)
    }

    /// Gives the node an input, whose effects wait for the next turn.
    fn give_measurement(&mut self, host: HostId, input: Input<'_>) {
        let host = &mut self.hosts[usize::from(host)];
        let wall = host.clock(self.now);
        host.process.as_mut().expect("the process is running").node.handle_input(input, wall);
    }
}
