//! Detects panics during a change of the node.
//!
//! A panic in the task of a connection only ends the connection. If the task was changing the node, however, the state
//! of the node may be inconsistent, and the node must neither vote nor acknowledge writes any more.

use std::cell::Cell;

/// Records whether a change of the node has panicked.
#[derive(Debug, Default)]
pub struct Poison(Cell<bool>);

impl Poison {
    /// Executes a change. If the change panics, [`Self::is_set`] returns true from then on.
    pub fn during<T>(&self, change: impl FnOnce() -> T) -> T {
        let before = self.0.replace(true);
        let made = change();
        self.0.set(before);
        made
    }

    /// Whether a change is in progress or has panicked.
    pub const fn is_set(&self) -> bool {
        self.0.get()
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

    use super::*;

    #[test]
    fn a_change_that_panics_is_remembered_and_a_later_one_does_not_hide_it() {
        let poison = Poison::default();
        assert_eq!(poison.during(|| poison.during(|| 7)), 7);
        assert!(!poison.is_set());
        let ended = catch_unwind(AssertUnwindSafe(|| poison.during(|| resume_unwind(Box::new(())))));
        assert!(ended.is_err() && poison.is_set());
        poison.during(|| ());
        assert!(poison.is_set());
    }
}
