//! What stays on the disk. The [`ledger`] lists the files, and the `plan` decides about their space. [`log_manager`] admits and
//! appends writes, and runs the plan's jobs. [`retention`] knows which snapshots recovery needs, [`snapshot_files`] which values are
//! in them, and [`snapshot_check`] and [`repair`] deal with their damage. [`disk_budget`] has the sizes that are fixed at the start.
//!
//! It may use `raft`, `v2`, `v3`, `history::replay`, and `node`, to which it passes the places of values.

pub mod disk_budget;
#[doc(hidden)]
pub mod extents;
mod history_retention;
#[doc(hidden)]
pub mod ledger;
mod loading;
pub mod log_manager;
#[cfg(test)]
mod log_manager_tests;
mod plan;
pub mod repair;
pub mod retention;
#[doc(hidden)]
pub mod snapshot_check;
pub mod snapshot_files;
