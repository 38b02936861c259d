//! What stays on the disk. The [`ledger`] lists the files, and the `plan` decides about their space. [`log_manager`] admits and
//! appends writes, and runs the plan's jobs. [`retention`] knows which snapshots recovery needs, [`snapshot_files`] which values are
//! in them, and [`snapshot_check`] and [`repair`] deal with their damage. [`disk_budget`] has the sizes that are fixed at the start.
//!
//! A new value is in memory and in the log, and later in a snapshot file. The key spaces then replace values by their locations in
//! that file: old versions unless a watcher needs them, and current ones when the memory is short. A start loads only the
//! locations, and `loading` reads the current values while they fit. Neighbouring values share one read (`extents`). A file is
//! closed when nothing refers to it.
//!
//! The log continues in a *spare*, a file that a thread has allocated. Zeros in the spare save each sync a change of the file
//! system's journal, but cost bandwidth, so `log_manager/filling` omits them when they are late or the disk is the limit.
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
