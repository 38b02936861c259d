//! The *plan* of a restore: the keys whose value at an earlier moment differs from their current one, or those that were deleted in a
//! `range` of changes. Clients show it as a preview, and then write each key on the condition that it is still as the plan has seen
//! it. Kubernetes objects are judged by the [rules](ringd_values::undo) for them.
//!
//! A page needs two states, but only one is in memory at a time: `past` keeps what the comparison needs of the earlier one. The
//! `present` is the newest state of a member, or for a restore from an archive, a cluster that a client asks.

mod candidates;
mod comparison;
mod etcd;
mod options;
mod past;
mod present;
mod range;
mod selection;

use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::RaftIndex;
use serde_json::{Map, Value};

#[doc(hidden)]
pub use {options::DeletionStarts, options::PlanOptions, past::PastPage, present::CurrentKey, present::Present};

use super::past_keys::{PastKeysQuery, state_at};
use super::search::to_line;
use crate::history::replay::{HistoryError, HistoryStart, IsWanted, PointInTime};

/// The parts of a plan that its client chooses.
pub trait PlanView {
    /// Whether a v3 key that the query selects belongs to the plan.
    fn selects(&self, key: &[u8]) -> bool;

    /// Whether the plan has only keys that don't exist now.
    fn only_deleted(&self) -> bool;

    /// Adds fields that describe the earlier `value` to the line of a key.
    fn describe(&self, line: &mut Map<String, Value>, key: &[u8], value: &[u8], current: Option<&[u8]>);

    /// The options that the other methods don't cover.
    #[doc(hidden)]
    fn options(&self) -> PlanOptions {
        PlanOptions::default()
    }
}

/// Returns the lines of a page. `bounds` are the end of the erased history and the last entry that is known to be committed.
///
/// # Errors
/// [`HistoryError`].
pub fn read_plan(
    dirs: &ReadOnlyDirs,
    bounds: (HistoryStart, RaftIndex),
    query: &PastKeysQuery,
    view: &dyn PlanView,
    is_wanted: &IsWanted,
) -> Result<Vec<Vec<u8>>, HistoryError> {
    let past = PastPage::read(dirs, bounds, query, view, is_wanted)?;
    let (mut history, _) = state_at(dirs, bounds, PointInTime::Raft(bounds.1), is_wanted)?;
    let (steps, end) = past.compare(Some(history.replay()), is_wanted)?;
    Ok(steps.into_iter().chain([end]).map(to_line).collect())
}
