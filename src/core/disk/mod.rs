//! What stays on the disk: the space for the log and the snapshots ([`log_manager`], [`disk_budget`]), the files that are kept or
//! deleted ([`retention`]), and the values in snapshot files ([`snapshot_files`]) with their damage ([`snapshot_check`], [`repair`]).
//!
//! It may use `raft`, `v2`, `v3`, `history::replay`, and `node`, to which it passes the places of values.

pub mod disk_budget;
mod history_retention;
#[doc(hidden)]
pub mod ledger;
pub mod log_manager;
#[cfg(test)]
mod log_manager_tests;
pub mod repair;
pub mod retention;
#[doc(hidden)]
pub mod snapshot_check;
pub mod snapshot_files;
