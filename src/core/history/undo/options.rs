//! What a client can ask of a restore.

use std::collections::BTreeSet;

use ringd_storage::ids::UnixNanos;
use ringd_values::objects::{begins_deletion, may_belong_to};
use ringd_values::{Secrets, summary};
use serde_json::{Map, Value};

use super::PlanView;
use crate::history::change::LoggedChange;
use crate::history::diffs::put_diffs;
use crate::history::replay::PointInTime;
use crate::history::search::ChangeView;

/// What a plan contains, in addition to the selection of its query.
#[derive(Clone, Debug, Default)]
pub struct PlanOptions {
    /// Only the objects of this Kubernetes namespace.
    pub namespace: Option<String>,
    /// No keys with these prefixes.
    pub excluded: Vec<Vec<u8>>,
    /// None of these keys.
    pub omitted: BTreeSet<Vec<u8>>,
    /// Only the keys that were deleted after the moment of the query, and up to this one.
    pub until: Option<PointInTime>,
    /// Also the dependents of the selected objects, and the keys that they need, if these have this prefix.
    pub dependents_within: Option<Vec<u8>>,
    /// Only keys that don't exist now.
    pub only_deleted: bool,
    /// Only keys that were deleted, and objects that are being deleted or whose name another one has taken.
    pub undoes_deletion: bool,
    /// Write the earlier bytes of objects. Of the rules, only that for hazards applies.
    pub is_exact: bool,
    /// Add the difference to each key that exists now.
    pub has_diffs: bool,
    /// The current time, at which the TTL of a Job may have passed.
    pub now: UnixNanos,
}

impl PlanOptions {
    pub(super) fn excludes(&self, key: &[u8]) -> bool {
        self.excluded.iter().any(|prefix| key.starts_with(prefix)) || self.omitted.contains(key)
    }
}

impl PlanView for PlanOptions {
    fn selects(&self, key: &[u8]) -> bool {
        !self.excludes(key) && self.namespace.as_ref().is_none_or(|name| may_belong_to(key, name))
    }

    fn only_deleted(&self) -> bool {
        self.only_deleted
    }

    fn describe(&self, line: &mut Map<String, Value>, key: &[u8], value: &[u8], current: Option<&[u8]>) {
        line.extend(summary(value).map(|summary| ("object".to_owned(), summary.into())));
        if self.has_diffs && current.is_some() {
            put_diffs(line, key, [current, Some(value)], Secrets::Hidden);
        }
    }

    fn options(&self) -> PlanOptions {
        self.clone()
    }
}

/// Selects the changes with which a deletion begins. The state before such a change is the one that an undo restores.
#[derive(Default)]
pub struct DeletionStarts {
    /// Only keys that end like this.
    pub suffix: Vec<u8>,
}

impl ChangeView for DeletionStarts {
    fn only_removals(&self) -> bool {
        false
    }

    fn selects(&self, key: &[u8]) -> bool {
        key.ends_with(&self.suffix)
    }

    fn describe(&self, _change: &LoggedChange<'_>, _line: &mut Map<String, Value>) {}

    fn keeps(&self, change: &LoggedChange<'_>) -> bool {
        match change.before.as_deref() {
            Some(before) if change.removes || change.value.is_some() => begins_deletion(before, change.value),
            _ => change.removes,
        }
    }
}
