//! Counts the writes of a restore, and prints the result.

use std::collections::{BTreeMap, BTreeSet};

use indicatif::ProgressBar;
use serde_json::json;

use super::{Plan, Step, keys};
use crate::output::{eprintln, println};
use crate::terminal;

/// The results of the writes.
pub struct Report {
    bar: ProgressBar,
    is_json: bool,
    /// The options for a repetition.
    moments: String,
    /// The keys that the preview has shown as blocked.
    blocked: BTreeSet<Vec<u8>>,
    restored: BTreeSet<Vec<u8>>,
    /// The keys that have changed since the preview.
    conflicts: Vec<String>,
    /// The objects whose result isn't that of the preview, with the reasons.
    failures: BTreeMap<String, String>,
}

impl Report {
    pub fn new(plan: &Plan, is_json: bool) -> Self {
        let bar = terminal::progress(plan.writes().len() as u64, "restoring", false);
        let blocked = plan.steps.iter().filter(|step| step.is_blocked()).map(|step| step.key.clone()).collect();
        let (restored, conflicts, failures) = Default::default();
        Self { bar, is_json, moments: plan.request.moments(), blocked, restored, conflicts, failures }
    }

    /// Records whether the condition of a write was met. After an error, which is passed on, prints how to continue.
    pub fn record<E>(&mut self, step: &Step, written: Result<bool, E>) -> Result<(), E> {
        self.bar.inc(1);
        match written {
            Ok(true) => {
                self.blocked.remove(&step.key);
                self.restored.insert(step.key.clone());
            }
            Ok(false) => self.conflicts.push(step.name()),
            Err(_) => self.interrupt(&format!("at {}", step.name())),
        }
        written.map(drop)
    }

    /// Prints the result so far. `place` completes "The restore has stopped".
    pub fn interrupt(&self, place: &str) {
        self.print();
        eprintln(&format!("The restore has stopped {place}. To continue, repeat it with {}", self.moments));
    }

    pub fn note(&self, text: &str) {
        self.bar.suspend(|| eprintln(text));
    }

    /// Records that an object isn't there as the preview has promised.
    pub fn fail(&mut self, step: &Step, why: String) {
        if !self.blocked.contains(&step.key) {
            self.restored.remove(&step.key);
            self.failures.insert(step.name(), why);
        }
    }

    /// Fails with a message if keys are left.
    pub fn result(&self) -> Result<(), String> {
        self.bar.finish_and_clear();
        self.failures.iter().for_each(|(name, why)| eprintln(&format!("{name}: {why}")));

        let left = self.blocked.len() + self.conflicts.len() + self.failures.len();
        let remedy = match left {
            0 => return Ok(()),
            _ if !self.failures.is_empty() => {
                format!("remove the causes above, and repeat the command with {}", self.moments)
            }
            _ if self.conflicts.is_empty() => "the preview has the reason after each blocked key".to_owned(),
            _ => "`ringctl log KEY` shows the changes of a key".to_owned(),
        };
        Err(format!("{} could not be restored: {remedy}", keys(left)))
    }

    /// Like [`Report::result`], but first prints the numbers.
    pub fn finish(self) -> Result<(), String> {
        self.print();
        self.result()
    }

    fn print(&self) {
        self.bar.finish_and_clear();
        if self.is_json {
            let conflicts = Vec::from_iter(self.conflicts.iter().chain(self.failures.keys()));
            return println(&json!({"restored": self.restored.len(), "conflicts": conflicts}).to_string());
        }
        for name in &self.conflicts {
            println(&format!("{name} has changed since the preview, and was not restored"));
        }
        println(&format!("Restored {}.", keys(self.restored.len())));
    }
}
