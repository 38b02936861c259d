//! A symptom during the random faults. Any of them can explain a delay or an election, so only the checks of all runs apply.

use super::symptom::Illness;
use super::{Case, Pattern, SICK_TIME, STEP};
use crate::events::{HostId, Nanos, SECOND};
use crate::rng::Rng;
use crate::simulation::Simulation;

/// The shortest time for which the symptom lasts.
const DURATION_MIN: Nanos = 5 * SECOND;

impl Simulation {
    /// Runs until a symptom has ended, which is before the faults do.
    pub(crate) fn run_with_symptom(&mut self, mut rng: Rng) {
        let case = Case::draw(&mut rng, false);
        let duration = rng.range(DURATION_MIN, SICK_TIME).min(self.config.fault_period);
        self.run_until(rng.below(self.config.fault_period - duration));

        let any = rng.below(self.hosts.len() as u64) as HostId;
        let is_any = matches!(case.pattern, Pattern::Follower | Pattern::ChosenLeader);
        let sick = self.leader().filter(|_| !is_any).unwrap_or(any);
        self.note(sick, format_args!("falls ill: {case:?}"));

        self.sickness.illness = Some(Illness::new(self.seed, case.symptom, self.now + duration));
        for step in 0..duration / STEP {
            self.spread(case.pattern, sick, step * STEP);
            self.run_until(self.now + STEP);
        }
        self.sickness.illness = None;
    }
}
