//! Restores a snapshot, a database of etcd or an archive at the first start of a new cluster (`--ringd-restore-from`).
//!
//! 1. All initial members must restore the same file. The hash of the file is a part of the cluster token, so members
//!    with different files have different IDs and reject each other. Otherwise they would replicate the same log on top
//!    of different states.
//! 2. The archives of a cluster end at different entries, so the token only includes the ID of that cluster. One member restores
//!    its archive, and the others must get the state from it.
//! 3. The data directory is marked as incomplete until the log refers to the restored state. After an interruption, a start
//!    with the flag begins again, also with another file, and a start without the flag fails.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringd_storage::dir::datadir::{DataDir, DataDirError};
use ringd_storage::etcd::file::{self, EtcdFault, EtcdFile};
use ringd_storage::etcd::import::{self, InitialMember};
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::log::recover::Recovered;
use ringd_storage::payload::MemberRecord;

use super::archived_log::ArchivedLog;
use super::{StartError, archive_choice, identity};
use crate::config::ClusterState;
use crate::config::server::Config;
use crate::core::cluster::membership::Member;
use crate::core::cluster::start::{Backup, Decision};
use crate::shell::host::clock;

/// An open file or archive that is to be restored.
pub struct Restore {
    /// The settings, with a cluster token that identifies the source.
    pub config: Config,
    source: Arc<Source>,
}

enum Source {
    File(PathBuf, EtcdFile<FsFile>),
    Archive(ArchivedLog),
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

/// Returns the reason why `path` can't be restored, if there is one. This blocks.
pub fn problem(path: &Path, config: &Config) -> Option<StartError> {
    Source::open(path, config.archive_dir.as_deref()).err().map(StartError::Restore)
}

/// Opens the file or the archive, if one is configured and `may_be_new`. The error is a message, which only matters if no cluster exists.
pub async fn open(config: &Config, may_be_new: bool) -> Option<Result<Restore, String>> {
    let path = config.restore_from.clone()?;
    if !may_be_new {
        tracing::info!(
            "ignoring --ringd-restore-from, because this member already has data. For a restore, stop all members, and move \
             their data directories aside"
        );
        return None;
    }
    if config.initial_cluster_state == ClusterState::Existing {
        let text = "--ringd-restore-from only works for a new cluster, but --initial-cluster-state is existing: a member \
                    that joins a cluster gets all data from the others";
        // A member that was added to the lost cluster has this state among its usual flags.
        if path.is_dir() {
            tracing::warn!("{text}");
            return None;
        }
        return Some(Err(text.to_owned()));
    }

    tracing::info!("reading {}, which is restored unless the cluster exists", path.display());
    let own_archive = config.archive_dir.clone();
    let source = match glommio::executor().spawn_blocking(move || Source::open(&path, own_archive.as_deref())).await {
        Ok(source) => source,
        Err(why) => return Some(Err(StartError::Restore(why).to_string())),
    };
    if let Source::Archive(log) = &source {
        tracing::info!("the archive ends at raft index {}", log.end.index);
    }

    let initial_cluster_token = source.token(&config.initial_cluster_token);
    Some(Ok(Restore { config: Config { initial_cluster_token, ..config.clone() }, source: Arc::new(source) }))
}

/// Returns the backup if the `decision` restores it, and otherwise logs why not.
pub fn keep_if_used(restore: Option<Result<Restore, String>>, decision: Decision) -> Option<Restore> {
    match (restore?, decision) {
        (Ok(restore), Decision::Found { .. }) => return Some(restore),
        (Ok(restore), Decision::Join(own))
            if restore.backup() != Backup::File && identity::founding_identity(&restore.config) == Some(own) =>
        {
            tracing::info!(
                "joining cluster {}, which another member has restored from the newest archive",
                own.cluster
            );
        }
        (_, Decision::Join(own) | Decision::Rejoin(own, _)) => tracing::warn!(
            "ignoring --ringd-restore-from, because cluster {} exists, and this member gets its data from there. For a restore, \
             stop all members, and move their data directories aside",
            own.cluster
        ),
        (Ok(_), _) => tracing::warn!(
            "ignoring --ringd-restore-from, because this member has begun to join a cluster that may still exist"
        ),
        (Err(why), _) => tracing::warn!("ignoring --ringd-restore-from: {why}"),
    }
    None
}

impl Restore {
    pub fn backup(&self) -> Backup {
        match &*self.source {
            Source::File(..) => Backup::File,
            Source::Archive(log) => Backup::Archive((log.end.term, log.end.index)),
        }
    }

    /// The members of the cluster that has written the archive.
    pub fn members(&self) -> &[Member] {
        match &*self.source {
            Source::File(..) => &[],
            Source::Archive(log) => &log.members,
        }
    }

    /// Writes the state as a snapshot, and refers to it in the empty log. The caller must recover the log again.
    ///
    /// # Errors
    /// [`StartError::Restore`] and [`StartError::Bootstrap`].
    pub async fn begin(&self, snapshots: &FsMedium, recovered: &mut Recovered<FsMedium>) -> Result<(), StartError> {
        let (source, snapshots, identity) = (Arc::clone(&self.source), snapshots.clone(), recovered.identity);
        let members = identity::initial_members(&self.config);
        let written = glommio::executor().spawn_blocking(move || {
            // A member has no name until it has started.
            let members: Vec<_> = members.iter().map(|member| MemberRecord { name: "", ..member.record() }).collect();
            source.write_state(&InitialMember { identity, members: &members, now: clock::now() }, snapshots)
        });
        let marker = written.await.map_err(StartError::Restore)?;

        import::begin_log(&mut recovered.wal, marker).map_err(|error| StartError::Bootstrap(error.to_string()))
    }
}

impl Source {
    fn open(path: &Path, own_archive: Option<&Path>) -> Result<Self, String> {
        if path.is_dir() {
            return archive_choice::newest(path, own_archive).map(Self::Archive);
        }

        let file = file::open(path, file::is_database(path)).map_err(|error| {
            let hint = match error.fault {
                EtcdFault::NoHash => {
                    ". A database may lack writes that are only in etcd's log: save a snapshot of the running etcd with \
                     `etcdctl snapshot save FILE`, and restore that file"
                }
                _ => "",
            };
            format!("{error}{hint}")
        })?;
        Ok(Self::File(path.to_owned(), file))
    }

    fn token(&self, given: &str) -> String {
        match self {
            Self::File(_, file) => file.token(given),
            Self::Archive(log) => format!("{given}-archive-{}", log.cluster),
        }
    }

    fn write_state(&self, initial: &InitialMember<'_>, snapshots: FsMedium) -> Result<SnapshotMarker, String> {
        let (path, file) = match self {
            Self::File(path, file) => (path.display(), file),
            Self::Archive(log) => return log.write_state(initial, &snapshots),
        };
        let (marker, found) =
            import::write_state(file, initial, snapshots).map_err(|error| format!("{path}: {error}"))?;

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
        Ok(marker)
    }
}
