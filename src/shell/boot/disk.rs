//! Looks at the disk for [the decision](crate::core::cluster::start): recovers the log, or finds out what unusable files still say
//! about their cluster.

use std::time::{Duration, Instant};

use ringd_storage::dir::datadir::{self, DataDirError};
use ringd_storage::log::recover::holds_wal;
use ringd_storage::log::rejoin_notes::{Loss, RejoinNotes};
use ringd_storage::log::salvage::{owner_of_log, salvage};
use ringd_storage::log::verdict::Reason;
use ringd_storage::log::walk::WalkError;
use ringd_storage::payload::members::KnownMember;

use super::StartError;
use super::load::LoadProgress;
use super::open::{Loaded, Resources};
use crate::config::server::Config;
use crate::core::cluster::membership::Member;
use crate::core::cluster::start::{Disk, Log, UnusableFiles};
use crate::shell::host::clock;

/// The default of `--initial-advertise-peer-urls`, which members on other hosts can't use.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";
/// A waiting member spends at most one part in this many on looking at its disk again.
const LOOK_SHARE: u32 = 10;

pub(super) struct Findings {
    pub disk: Disk,
    /// The content of [`Disk::Log`].
    pub loaded: Option<Loaded>,
    /// For [`Disk::Unusable`]: what is wrong, and the error that ends the process if the member doesn't rejoin.
    pub fault: Option<(String, StartError)>,
    /// The other members according to the files.
    pub peers: Vec<Member>,
    begun: Instant,
    took: Duration,
}

/// Whether the settings could be those of a member with peers.
pub(super) fn may_have_peers(config: &Config) -> bool {
    config.initial_cluster.len() > 1
        || config.initial_advertise_peer_urls.iter().any(|url| url.as_str() != DEFAULT_PEER_URL)
}

/// Like [`datadir::examine`], but accepts a missing log that other members may replace.
pub(super) fn examine(config: &Config) -> Result<(), DataDirError> {
    let may_rejoin = config.rejoin && !config.force_new_cluster && may_have_peers(config);
    match datadir::examine(&config.data_dir, config.wal_dir.as_deref()) {
        Err(DataDirError::LogMissing { .. }) if may_rejoin => Ok(()),
        result => result,
    }
}

impl Findings {
    /// # Errors
    /// Any error that doesn't prove a loss of data.
    pub async fn new(
        config: &Config,
        resources: &Resources,
        on_progress: impl Fn(LoadProgress),
    ) -> Result<Self, StartError> {
        let (begun, wal_dir) = (clock::monotonic(), resources.directory.wal());
        let (notes, has_log) = (RejoinNotes::read(wal_dir)?, holds_wal(wal_dir)?);
        let mut found =
            Self { disk: Disk::Empty, loaded: None, fault: None, peers: Vec::new(), begun, took: Duration::ZERO };

        let result = match has_log {
            _ if notes.unusable.is_some() && !(config.force_new_cluster && has_log) => Err(half_moved(config)),
            true => resources.recover(on_progress).await.map(Some),
            false => {
                datadir::examine(&config.data_dir, config.wal_dir.as_deref()).map(|()| None).map_err(StartError::from)
            }
        };

        match result {
            Ok(None) => {}
            Ok(Some(loaded)) => {
                let log = Log::new(&loaded.0, &loaded.1.members, &notes);
                found.peers = log.logged.members.iter().filter(|member| member.id != log.own.member).cloned().collect();
                (found.disk, found.loaded) = (Disk::Log(log), Some(loaded));
            }
            Err(error) => {
                let Some((loss, finding)) = find_loss(config, &error, notes.unusable) else { return Err(error) };
                found.read_unusable(resources, loss, &notes).await;
                found.fault = Some((finding, error));
            }
        }

        Ok(Self { took: begun.elapsed(), ..found })
    }

    async fn read_unusable(&mut self, resources: &Resources, loss: Loss, notes: &RejoinNotes) {
        let (wal, snap) = (resources.directory.wal().clone(), resources.directory.snap().clone());
        let read = move || (owner_of_log(&wal), salvage(&wal, &snap).map(|found| found.members).unwrap_or_default());
        let (identity, members) = glommio::executor().spawn_blocking(read).await;
        let count = members.iter().count();
        // A log without members may be the new one of an interrupted join.
        let owner = resources.directory.owner().or(identity.filter(|_| count > 0));

        let others = members.iter().filter(|member| owner.map_or(count > 1, |owner| owner.member != member.id));
        let member = |known: &KnownMember| Member {
            id: known.id,
            name: known.name.clone(),
            peer_urls: known.peer_urls.clone(),
            client_urls: Vec::new(),
        };
        self.peers = others.map(member).collect();

        let peers = self.peers.iter().map(|peer| peer.id).collect();
        self.disk = Disk::Unusable(UnusableFiles {
            loss,
            owner,
            peers,
            knows_members: count > 0,
            repaired_at: notes.repaired_at,
        });
    }

    /// Whether a waiting member should look again. A read may have returned wrong bytes once, or the operator may have brought files.
    pub fn is_stale(&self) -> bool {
        self.loaded.is_none() && self.begun.elapsed() >= self.took * LOOK_SHARE
    }
}

fn half_moved(config: &Config) -> StartError {
    StartError::Config(format!(
        "{} has files that an interrupted rejoin has begun to replace. Start this member with --ringd-rejoin to get the data from \
         the other members",
        config.data_dir.display()
    ))
}

/// The loss that an error proves, and its description for the log. `marked` is the loss that an earlier process has found.
fn find_loss(config: &Config, error: &StartError, marked: Option<Loss>) -> Option<(Loss, String)> {
    let data_dir = config.data_dir.display();
    Some(match (error, marked) {
        (StartError::Recover(WalkError::Refused(it)), _) if it.reason.is_damage() => {
            // The snapshots may be on a volume that isn't mounted, which is no sign of a bad disk.
            let is_missing = matches!(&it.reason, Reason::Gap { unusable, .. } if unusable.is_empty());
            let finding = format!("{} is damaged at offset {}: {}", it.file, it.offset, it.reason);
            (if is_missing { Loss::Missing } else { Loss::Damaged }, finding)
        }
        (StartError::DataDir(DataDirError::LogMissing { wal, .. }), _) => {
            (Loss::Missing, format!("there is no log in {}, although this member had one", wal.display()))
        }
        (_, Some(Loss::Missing)) => {
            (Loss::Missing, format!("{data_dir} lacks the log with which this member has run before"))
        }
        (_, Some(Loss::Damaged)) => (Loss::Damaged, format!("{data_dir} is damaged")),
        (_, None) => return None,
    })
}
