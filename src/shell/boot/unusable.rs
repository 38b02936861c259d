//! Files with which a member can't start: what is wrong with them, and what they still say about its cluster.

use ringd_storage::dir::datadir::{self, DataDir, DataDirError};
use ringd_storage::ids::MemberId;
use ringd_storage::log::format::Identity;
use ringd_storage::log::rejoin_notes::Loss;
use ringd_storage::log::salvage::{owner_of_log, salvage};
use ringd_storage::log::walk::WalkError;

use super::StartError;
use crate::config::server::Config;
use crate::config::url::Url;

/// The default of `--initial-advertise-peer-urls`, which members on other hosts can't use.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

pub(super) struct Unusable {
    pub loss: Loss,
    /// What is wrong, for the log.
    pub finding: String,
    /// Ends the process if the member doesn't rejoin.
    pub error: StartError,
    pub owner: Option<Identity>,
    /// The other members and their peer URLs, as far as the files have them.
    pub peers: Vec<(MemberId, Vec<Url>)>,
    pub has_peers: bool,
}

/// Whether the settings permit a rejoin.
pub(super) const fn may_rejoin(config: &Config) -> bool {
    config.rejoin && !config.force_new_cluster
}

/// Whether the settings could be those of a member with peers.
pub(super) fn may_have_peers(config: &Config) -> bool {
    config.initial_cluster.len() > 1
        || config.initial_advertise_peer_urls.iter().any(|url| url.as_str() != DEFAULT_PEER_URL)
}

/// Like [`datadir::examine`], but accepts a missing log that other members may replace.
pub(super) fn examine(config: &Config) -> Result<(), DataDirError> {
    match datadir::examine(&config.data_dir, config.wal_dir.as_deref()) {
        Err(DataDirError::LogMissing { .. }) if may_rejoin(config) && may_have_peers(config) => Ok(()),
        result => result,
    }
}

impl Unusable {
    /// Describes files that an earlier process has marked as unusable.
    pub async fn marked(config: &Config, directory: &DataDir, loss: Loss) -> Result<Self, StartError> {
        let finding = match loss {
            Loss::Missing => "lacks the log with which this member has run before",
            Loss::Damaged => "is damaged",
            Loss::Outdated => "is outdated, because this member has since run with another directory or disk",
            Loss::Removed => "belongs to a member that was removed",
            Loss::SecondCluster => {
                "has a second cluster beside an existing one, because this member has started without its data while the \
                 other members couldn't reach it"
            }
        };
        let remedy = match loss {
            Loss::SecondCluster => {
                "To return to the other members, move the directory aside, and keep it for the writes that they lack. To continue \
                 with this data instead, stop the other members, and start once with --force-new-cluster. A new cluster beside \
                 them needs another --initial-cluster-token"
            }
            Loss::Removed => {
                "No other member confirms that a new one has its peer URL: check `ringctl member list`, and start this member again"
            }
            _ => {
                "Start this member with its current directory, or with --ringd-rejoin to get the data from the other members"
            }
        };

        let finding = format!("{} {finding}", config.data_dir.display());
        let error = StartError::Config(format!("{finding}. {remedy}"));
        Ok(Self { has_peers: true, ..Self::read(config, directory, loss, finding, error).await? })
    }

    /// Describes the files for which a start has failed.
    ///
    /// # Errors
    /// `error` itself, if no data is lost.
    pub async fn after(config: &Config, directory: &DataDir, error: StartError) -> Result<Self, StartError> {
        let (loss, finding) = match &error {
            StartError::Recover(WalkError::Refused(it)) if it.reason.is_damage() => {
                (Loss::Damaged, format!("{} is damaged at offset {}: {}", it.file, it.offset, it.reason))
            }
            StartError::DataDir(DataDirError::LogMissing { wal, .. }) => {
                (Loss::Missing, format!("there is no log in {}, although this member had one", wal.display()))
            }
            _ => return Err(error),
        };
        Self::read(config, directory, loss, finding, error).await
    }

    async fn read(
        config: &Config,
        directory: &DataDir,
        loss: Loss,
        finding: String,
        error: StartError,
    ) -> Result<Self, StartError> {
        if !may_rejoin(config) {
            return Err(error);
        }

        let (wal, snap) = (directory.wal().clone(), directory.snap().clone());
        let read = move || (owner_of_log(&wal), salvage(&wal, &snap).map(|found| found.members).unwrap_or_default());
        let (identity, members) = glommio::executor().spawn_blocking(read).await;
        let count = members.iter().count();
        // A log without members may be the new one of an interrupted join.
        let owner = directory.owner().or(identity.filter(|_| count > 0));

        let others = members.iter().filter(|member| owner.map_or(count > 1, |owner| owner.member != member.id));
        let parse = |urls: &[String]| urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
        let peers: Vec<_> = others.map(|member| (member.id, parse(&member.peer_urls))).collect();
        let has_peers = !peers.is_empty() || count == 0 && config.initial_cluster.len() > 1;
        Ok(Self { loss, finding, error, owner, peers, has_peers })
    }
}
