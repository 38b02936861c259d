//! Counts the writes of a restore, and prints the result. Kubernetes objects that the preview has left out aren't a failure, because
//! an ordinary accident has some, such as deleted volumes.

use std::collections::{BTreeMap, BTreeSet};

use indicatif::ProgressBar;
use serde_json::json;

use super::{Plan, Step, keys};
use crate::output::{eprintln, eprintln_highlighted, list_names, println};
use crate::terminal;

/// The results of the writes.
pub struct Report {
    bar: ProgressBar,
    is_json: bool,
    /// The options for a repetition.
    moments: String,
    /// The names of the keys that the preview has shown as blocked, or as a risk that is skipped.
    left_out: BTreeSet<String>,
    /// Those of them that fail the restore.
    blocked: BTreeSet<String>,
    /// The lines about lost data, by the names of their keys.
    losses: BTreeMap<String, String>,
    restored: BTreeSet<Vec<u8>>,
    /// The keys that have changed since the preview.
    conflicts: Vec<String>,
    /// The objects whose result isn't that of the preview, with the reasons.
    failures: BTreeMap<String, String>,
}

impl Report {
    pub fn new(plan: &Plan, is_json: bool) -> Self {
        let bar = terminal::progress(plan.writes().len() as u64, "restoring", false);
        let names =
            |selects: &dyn Fn(&Step) -> bool| plan.steps.iter().filter(|step| selects(step)).map(Step::name).collect();
        let left_out = names(&|step| step.is_blocked() || step.is_risk && !step.is_written());

        // When a restore is repeated, only its deleted volumes are left.
        let is_useless = plan.writes().is_empty();
        let is_required =
            |step: &Step| step.root.is_none() || plan.is_named(step) || is_useless && !step.is_kind("PersistentVolume");
        let blocked = names(&|step| step.is_blocked() && is_required(step));

        let unwritten = plan.steps.iter().filter(|step| !step.is_written());
        let losses = unwritten.filter_map(|step| Some((step.name(), step.loss()?))).collect();
        let (restored, conflicts, failures) = Default::default();
        Self { bar, is_json, moments: plan.request.moments(), left_out, blocked, losses, restored, conflicts, failures }
    }

    /// Records whether the condition of a write was met. After an error, which is passed on, prints how to continue.
    pub fn record<E>(&mut self, step: &Step, written: Result<bool, E>) -> Result<(), E> {
        self.bar.inc(1);
        match written {
            Ok(true) => {
                self.left_out.remove(&step.name());
                self.blocked.remove(&step.name());
                self.note_loss(step);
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
        self.print_losses();
        eprintln(&format!("The restore has stopped {place}. To continue, repeat it with {}", self.moments));
    }

    pub fn note(&self, text: &str) {
        self.bar.suspend(|| eprintln(text));
    }

    /// Records that an object isn't there as the preview has promised.
    pub fn fail(&mut self, step: &Step, why: String) {
        if !self.left_out.contains(&step.name()) {
            self.note_loss(step);
            self.forget(step);
            self.failures.insert(step.name(), why);
        }
    }

    /// Records that an object isn't there.
    pub fn forget(&mut self, step: &Step) {
        self.restored.remove(&step.key);
    }

    fn note_loss(&mut self, step: &Step) {
        self.losses.extend(step.loss().map(|line| (step.name(), line)));
    }

    fn print_losses(&self) {
        self.losses.values().for_each(|line| eprintln_highlighted(line));
    }

    /// Fails with a message if keys are left.
    pub fn result(&self) -> Result<(), String> {
        self.bar.finish_and_clear();
        self.failures.iter().for_each(|(name, why)| eprintln(&format!("{name}: {why}")));
        self.print_losses();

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
            let (restored, lost) = (self.restored.len(), Vec::from_iter(self.losses.keys()));
            let result = json!({"restored": restored, "conflicts": conflicts, "leftOut": self.left_out, "lost": lost});
            return println(&result.to_string());
        }
        for name in &self.conflicts {
            println(&format!("{name} has changed since the preview, and was not restored"));
        }
        println(&format!("Restored {}.", keys(self.restored.len())));
        if !self.left_out.is_empty() {
            let (count, names) = (keys(self.left_out.len()), list_names(self.left_out.iter()));
            eprintln(&format!("warning: {count} left out, as the preview has shown: {names}"));
        }
    }
}
