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

use std::fs::File;

use ringd_storage::etcd::dir::holds_etcd;
use ringd_storage::etcd::file::EtcdFile;
use ringd_storage::etcd::foreign::DATABASE_NAME;
use ringd_storage::etcd::notes::TrialNotes;
use ringd_storage::etcd::schema::{bucket, name};
use ringd_storage::io::fs::FsFile;
use ringd_storage::payload::origin::EtcdVersion;

use crate::config::server::Config;

/// Whether the data directory belongs to etcd, as it also does during a trial.
#[must_use]
pub fn owns_directory(config: &Config) -> bool {
    holds_etcd(&config.data_dir, config.wal_dir.as_deref())
}

/// Whether this member replaces an etcd whose log is JSON by default, or has done so. Blocks the thread.
#[must_use]
pub fn has_logged_json(config: &Config) -> bool {
    let in_database = || {
        let file = File::open(config.data_dir.join("member/snap").join(DATABASE_NAME)).ok()?;
        let database = EtcdFile::read_unhashed(FsFile::new(file)).ok()?;
        EtcdVersion::parse(str::from_utf8(&database.value(bucket::CLUSTER, name::CLUSTER_VERSION).ok()??).ok()?)
    };
    in_database().or_else(|| TrialNotes::read(&config.data_dir).version) >= Some(EtcdVersion::V3_5)
}
