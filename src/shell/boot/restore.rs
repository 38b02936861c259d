//! Restores a snapshot or database of etcd at the first start of a new cluster (`--ringd-restore-from`).
//!
//! 1. All initial members must restore the same file. The hash of the file is a part of the cluster token, so members
//!    with different files have different IDs and reject each other. Otherwise they would replicate the same log on top
//!    of different states.
//! 2. The data directory is marked as incomplete until the log refers to the restored state. After an interruption, a start
//!    with the flag begins again, also with another file, and a start without the flag fails.

use std::sync::Arc;

use ringd_storage::dir::datadir::{DataDir, DataDirError};
use ringd_storage::etcd::file::{self, EtcdFault, EtcdFile};
use ringd_storage::etcd::import::{self, InitialMember};
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::log::recover::Recovered;

use super::StartError;
use super::identity;
use crate::config::ClusterState;
use crate::config::server::Config;
use crate::shell::host::clock;

/// An open snapshot or database file of etcd that is to be restored.
pub struct EtcdRestore {
    /// The settings, with a cluster token that includes the hash of the file.
    pub config: Config,
    file: Arc<EtcdFile<FsFile>>,
}

/// Removes the files of an interrupted restore, if this start repeats it.
///
/// # Errors
/// The data directory is in use or can't be changed.
pub fn discard_interrupted(config: &Config) -> Result<(), DataDirError> {
    match config.restore_from {
        Some(_) => DataDir::discard_incomplete(&config.data_dir, config.wal_dir.as_deref()),
        None => Ok(()),
    }
}

/// Opens the file, if one is configured and this member has no data yet.
///
/// # Errors
/// [`StartError::Restore`] if the file is invalid, and [`StartError::Config`] if this member is to join a cluster.
pub async fn open_file(config: &Config, directory: &DataDir) -> Result<Option<EtcdRestore>, StartError> {
    let Some(path) = config.restore_from.clone() else { return Ok(None) };
    if directory.has_owner() {
        tracing::info!("ignoring --ringd-restore-from, because this member already has data");
        return Ok(None);
    }
    if config.initial_cluster_state == ClusterState::Existing {
        let text = "--ringd-restore-from only works for a new cluster, but --initial-cluster-state is existing: a member \
                    that joins a cluster gets all data from the others";
        return Err(StartError::Config(text.to_owned()));
    }
    tracing::info!("reading {}", path.display());
    let read = move || file::open(&path, file::is_database(&path));
    let file = glommio::executor().spawn_blocking(read).await.map_err(|error| {
        let hint = match error.fault {
            EtcdFault::NoHash => {
                ". A database may lack writes that are only in etcd's log: save a snapshot of the running etcd with \
                 `etcdctl snapshot save FILE`, and restore that file"
            }
            _ => "",
        };
        StartError::Restore(format!("{error}{hint}"))
    })?;
    directory.mark_incomplete()?;

    let initial_cluster_token = file.token(&config.initial_cluster_token);
    Ok(Some(EtcdRestore { config: Config { initial_cluster_token, ..config.clone() }, file: Arc::new(file) }))
}

impl EtcdRestore {
    /// Writes the state of the file as a snapshot, and refers to it in the empty log. The caller must recover the log
    /// again.
    ///
    /// # Errors
    /// [`StartError::Restore`].
    pub async fn begin(&self, snapshots: &FsMedium, recovered: &mut Recovered<FsMedium>) -> Result<(), StartError> {
        let path = self
            .config
            .restore_from
            .as_ref()
            .expect("the flag is set, because the file was opened")
            .display()
            .to_string();
        let failed = |why: String| StartError::Restore(format!("{path}: {why}"));

        let (file, snapshots, identity) = (Arc::clone(&self.file), snapshots.clone(), recovered.identity);
        let members = identity::initial_members(&self.config);
        let written = glommio::executor().spawn_blocking(move || {
            let members: Vec<_> = members.iter().map(|member| member.record()).collect();
            import::write_state(&file, &InitialMember { identity, members: &members, now: clock::now() }, snapshots)
        });
        let (marker, found) = written.await.map_err(|error| failed(error.to_string()))?;

        import::begin_log(&mut recovered.wal, marker).map_err(|error| failed(error.to_string()))?;

        tracing::info!(
            revision = found.revision.get(),
            versions = found.versions,
            leases = found.leases,
            users = found.users,
            "restored {path}"
        );
        if found.lost_leases > 0 {
            tracing::warn!(
                "{path} lacks {} leases to which keys are attached: they were created again with the maximum TTL",
                found.lost_leases
            );
        }
        Ok(())
    }
}
