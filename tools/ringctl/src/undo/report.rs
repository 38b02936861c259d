//! Counts the writes of a restore, and prints the result.

use indicatif::ProgressBar;
use serde_json::json;

use super::{Step, keys};
use crate::output::{eprintln, println};
use crate::terminal;

/// The results of the writes.
pub struct Report {
    bar: ProgressBar,
    is_json: bool,
    moment: String,
    blocked: usize,
    restored: usize,
    /// The keys that have changed since the preview.
    conflicts: Vec<String>,
}

impl Report {
    pub(super) fn new(total: usize, blocked: usize, moment: String, is_json: bool) -> Self {
        let bar = terminal::progress(total as u64, "restoring", false);
        Self { bar, is_json, moment, blocked, restored: 0, conflicts: Vec::new() }
    }

    /// Records whether the condition of a write was met. After an error, which is passed on, prints how to continue.
    pub fn record<E>(&mut self, step: &Step, written: Result<bool, E>) -> Result<(), E> {
        self.bar.inc(1);
        match written {
            Ok(true) => self.restored += 1,
            Ok(false) => self.conflicts.push(step.name()),
            Err(_) => {
                self.print();
                let (name, moment) = (step.name(), &self.moment);
                eprintln(&format!("The restore has stopped at {name}. To continue, repeat it with --at {moment}"));
            }
        }
        written.map(drop)
    }

    /// Prints the result. Fails with a message if keys are left.
    pub fn finish(self) -> Result<(), String> {
        self.print();
        match self.blocked + self.conflicts.len() {
            0 => Ok(()),
            left if self.conflicts.is_empty() => {
                Err(format!("{} could not be restored: the preview has the reason after each blocked key", keys(left)))
            }
            left => Err(format!("{} could not be restored: `ringctl log KEY` shows the changes of a key", keys(left))),
        }
    }

    fn print(&self) {
        self.bar.finish_and_clear();
        if self.is_json {
            return println(&json!({"restored": self.restored, "conflicts": self.conflicts}).to_string());
        }
        for name in &self.conflicts {
            println(&format!("{name} has changed since the preview, and was not restored"));
        }
        println(&format!("Restored {}.", keys(self.restored)));
    }
}
