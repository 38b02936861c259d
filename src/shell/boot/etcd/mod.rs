//! The start in place of etcd: on etcd's data directory, or as a new member of an etcd cluster.

mod copy;
mod estimate;
pub mod join;
mod progress;
mod refusals;
pub mod releases;
pub(super) mod report;
pub(super) mod start;
mod survey;

use ringd_storage::etcd::dir::holds_etcd;

use crate::config::Config;

/// Whether the data directory belongs to etcd, as it also does during a trial.
#[must_use]
pub fn owns_directory(config: &Config) -> bool {
    holds_etcd(&config.data_dir, config.wal_dir.as_deref())
}
