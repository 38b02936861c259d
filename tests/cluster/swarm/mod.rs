//! The swarm test: real members with random settings, under overlapping faults and steps of an operator.
//!
//! A [`plan`] has the [`steps`] and the settings of a round. The [`operator`] runs the steps on the [`hosts`], while [`clients`]
//! record what they send and receive. Revisions give the order of all calls, so no search for a linearization is needed:
//! [`check`] replays the committed entries of the members' [`logs`] in a [`model`], and compares. [`round`] has all checks.
//!
//! A seed determines the settings, the steps and the random choices of the clients, but not their timing.

mod administration;
mod backups;
pub mod check;
pub mod clients;
mod connection;
mod entries;
mod faults;
pub mod flags;
pub mod history;
pub mod holders;
mod hosts;
pub mod logs;
mod losses;
mod members;
pub mod model;
pub mod operator;
pub mod plan;
pub mod random;
mod record;
mod relay;
mod restores;
pub mod round;
pub mod steps;
mod strangers;
pub mod unrecorded;
pub mod watchers;
pub mod workload;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use plan::Plan;
use record::Record;
use round::Outcome;

/// Runs a round. If it fails, returns the directory with its steps, the output of its processes, and their files.
pub fn try_round(plan: &Plan) -> Result<Outcome, PathBuf> {
    let record = Record::new();
    let directory = record.path().to_owned();
    catch_unwind(AssertUnwindSafe(|| round::run(plan, record))).map_err(|_| directory)
}

/// Runs a round, and panics if it fails.
pub fn run_round(plan: &Plan) -> Outcome {
    try_round(plan)
        .unwrap_or_else(|directory| panic!("the round has failed, and its record is in {}", directory.display()))
}
