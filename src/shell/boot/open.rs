//! Opens the data directory and creates the node.
//!
//! A member without data determines its identity before its log is created. The node begins with the state of the last
//! snapshot, and applies the later entries of the log before clients are served.

use std::rc::Rc;
use std::time::Duration;

use ringd_storage::dir::datadir::DataDir;
use ringd_storage::dir::usage::Usage;
use ringd_storage::etcd::trial_files::TrialFiles;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::{Identity, SEGMENT_BYTES, SnapshotMarker, TAIL_CUT_NAME};
use ringd_storage::log::recover::{Recovered, TORN_END};
use ringd_storage::log::rejoin_notes::RejoinNotes;
use ringd_storage::log::wal::{Wal, WalOptions};
use ringd_storage::payload::FormatLevel;
use ringd_storage::snapshot::LONG_VALUE_BYTES;

use super::StartError;
use super::load::{self, LoadProgress, LoadedSnapshot};
use super::{disk, etcd, start, step};
use crate::config::REQUEST_BYTES_MAX;
use crate::config::comparison::ComparisonSettings;
use crate::config::name::flag;
use crate::config::server::Config;
use crate::config::url::Url;
use crate::config::v3::TokenSettings;
use crate::core::cluster::membership::Member;
use crate::core::cluster::start::{Decision, Disk};
use crate::core::disk::disk_budget::{DiskBudget, reserve_bytes};
use crate::core::disk::ledger::Ledger;
use crate::core::disk::snapshot_files::{PlacementPolicy, SnapshotFiles};
use crate::core::node::{ComparisonPolicy, Node, NodeConfig, NodeStart, SnapshotPolicy};
use crate::core::state::install::State;
use crate::core::v2::StoreOptions;
use crate::shell::host::clock;
use crate::shell::host::random::random_u64;
use crate::shell::memory::budget::MemoryBudget;
use crate::shell::net::callers::Callers;
use crate::shell::net::tls::files::TlsContext;
use crate::wire::peer_frame::FRAME_BYTES_MAX;

/// Request timeout, to which two election timeouts are added, as in etcd.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Size of the first segment of a new log. It is filled with zeros before the member can start, and a segment of normal
/// size would take seconds on a busy disk. Later segments are created in the background.
pub(super) const FIRST_SEGMENT_BYTES: u64 = 4 << 20;

const _: () =
    assert!(REQUEST_BYTES_MAX + (1 << 20) < FRAME_BYTES_MAX as u64 && FRAME_BYTES_MAX as u64 <= SEGMENT_BYTES);

/// The node and its data.
pub struct Opened {
    pub node: Node,
    /// The files that contain the long values of the node's state.
    pub files: SnapshotFiles<FsMedium>,
    pub wal: Wal<FsMedium>,
    /// The snapshot from which the node was recovered.
    pub snapshot: Option<SnapshotMarker>,
    pub identity: Identity,
    /// Members of the cluster, from the settings or other members. Empty at later starts, because the log contains
    /// them.
    pub initial_members: Vec<Member>,
    /// Whether this start has created the log of a member that joins an existing cluster.
    pub has_joined: bool,
    /// Why the end of the log may be missing: the text of the file [`TAIL_CUT_NAME`] in the WAL directory. Empty if
    /// nothing is missing, or if the file is empty.
    pub tail_cut_reason: String,
    /// etcd's files, if they have to stay valid.
    pub trial: Option<TrialFiles>,
    pub resources: Resources,
}

/// The result of [`load::recover`].
pub(super) type Loaded = (Recovered<FsMedium>, State, LoadedSnapshot);

/// The directory with ringd's files, and the limits that follow from its disks and from the memory.
pub struct Resources {
    pub directory: DataDir,
    pub usage: Usage,
    pub memory: MemoryBudget,
    disk: DiskBudget,
    store_options: StoreOptions,
    pub(super) wal_options: WalOptions,
}

impl Resources {
    /// Locks the data directory, and creates it if necessary. `None` if it belongs to etcd, and has to be checked first.
    ///
    /// # Errors
    /// The directory is in use or can't be used.
    pub fn open(config: &Config) -> Result<Option<Self>, StartError> {
        if etcd::owns_directory(config) {
            return Ok(None);
        }
        disk::examine(config)?;
        Self::new(config, DataDir::open_examined(&config.data_dir, config.wal_dir.as_deref())?).map(Some)
    }

    pub(super) fn new(config: &Config, directory: DataDir) -> Result<Self, StartError> {
        let memory = MemoryBudget::new(config, &directory);
        let usage = Ledger::measure(directory.wal(), directory.snap())?.usage();
        let disk = DiskBudget::new(&usage, config.limits.body_bytes_max.max(config.v3_limits.request_bytes_max as u64));

        let store_options = StoreOptions {
            hash_seed: random_u64()?,
            history_events_max: config.history_events,
            history_bytes_max: usize::try_from(memory.history.min(disk.history_bytes)).unwrap_or(usize::MAX),
        };
        let wal_options =
            WalOptions { epoch_seed: random_u64()?, segment_bytes: disk.segment_bytes, ..WalOptions::default() };
        Ok(Self { directory, usage, memory, disk, store_options, wal_options })
    }

    /// A message if the largest write doesn't fit into a segment.
    pub(super) fn too_small(&self, config: &Config) -> Option<String> {
        let write_bytes_max = self.disk.segment_bytes - reserve_bytes(self.disk.segment_bytes);
        (config.v3_limits.request_bytes_max as u64 > write_bytes_max).then(|| {
            format!(
                "--max-request-bytes is {}, but this disk is too small for writes of more than {write_bytes_max} bytes: \
                 reduce the setting or use a larger disk",
                config.v3_limits.request_bytes_max
            )
        })
    }

    pub(super) async fn recover(&self, on_progress: impl Fn(LoadProgress)) -> Result<Loaded, StartError> {
        let log_options = (self.wal_options, NodeStart::selection(self.memory.ceilings.log));
        let loading = (&self.store_options, self.memory.size.threshold_at_start());
        load::recover(self.directory.wal().clone(), self.directory.snap(), log_options, loading, on_progress).await
    }

    /// Creates the node. `is_restored` is set at the first start after `snapshot restore`.
    pub(super) fn into_opened(
        self,
        config: &Config,
        (recovered, state, values): Loaded,
        is_restored: bool,
    ) -> Result<Opened, StartError> {
        self.directory.note_owner(&recovered.identity)?;

        let placement =
            PlacementPolicy { memory_max: self.memory.size.capacity().values, value_bytes_min: LONG_VALUE_BYTES };
        let mut node = build_node(config, &recovered, state, is_restored, &self).map_err(StartError::Config)?;
        node.set_rejoin_notes(RejoinNotes::read(self.directory.wal())?, config.rejoin);
        if config.force_new_cluster {
            node.set_forced();
        }

        Ok(Opened {
            node,
            files: SnapshotFiles::new(self.directory.snap().clone(), placement, values.as_ref()),
            wal: recovered.wal,
            snapshot: recovered.snapshot.map(|(meta, _)| meta.marker),
            identity: recovered.identity,
            initial_members: Vec::new(),
            has_joined: false,
            tail_cut_reason: String::new(),
            trial: None,
            resources: self,
        })
    }
}

/// Opens the data directory. `on_progress` is called while a snapshot is read. `resources` is the result of [`Resources::open`].
///
/// # Errors
/// Any file that can't be read, and settings that don't allow a start.
pub(crate) async fn open_node(
    config: &Config,
    tls: &Rc<TlsContext>,
    callers: &Callers,
    on_progress: impl Fn(LoadProgress),
    resources: Option<Resources>,
) -> Result<Opened, StartError> {
    let Some(resources) = resources else { return etcd::start::open_node(config, tls, None, on_progress).await };
    let plan = start::decide(config, &resources, (tls, callers), &on_progress).await?;

    let joined = if let Decision::Join(own) | Decision::Rejoin(own, _) = plan.decision { Some(own) } else { None };
    if let Some((own, facts)) =
        joined.map(|own| (own, plan.survey.list_for(own))).filter(|(_, facts)| facts.etcd.is_some())
    {
        drop(resources);
        return etcd::start::open_node(config, tls, Some((own, facts.clone())), on_progress).await;
    }

    let log = if let Disk::Log(log) = &plan.found.disk { Some(log) } else { None };
    let own_record = log.filter(|log| log.has_snapshot).and_then(|log| log.logged.members.get(log.own.member));
    let is_restored = joined.is_none() && own_record.is_some_and(|own| own.name.is_empty());
    let has_joined = joined.is_some() || plan.decision == Decision::Resume && log.is_some_and(|log| log.is_rejoining);
    let has_founded = matches!(plan.decision, Decision::Found { .. })
        || config.restore_from.is_some()
        || log.is_some_and(|log| log.is_disputed);
    if let Some(log) = log {
        // Only a warning, because a member can still serve its existing data from a disk that is too small.
        resources.too_small(config).iter().for_each(|why| tracing::warn!("{why}"));
        start::warn_of_copy(config, log);
    }

    let (loaded, initial_members) = step::perform(config, &resources, plan, on_progress).await?;
    let recovered = &loaded.0;
    for reason in &recovered.passed_over {
        tracing::warn!("a snapshot cannot be used, so an older one or the whole log is read: {reason}");
    }
    if let Some(cut) = &recovered.tail {
        tracing::warn!(
            file = cut.file,
            offset = cut.offset,
            bytes = cut.bytes,
            "removed an incomplete write from the end of the write-ahead log: {TORN_END}"
        );
    }

    let tail_cut_reason = match recovered.must_catch_up {
        true => resources.directory.wal().read_text(TAIL_CUT_NAME)?.trim().to_owned(),
        false => String::new(),
    };

    let mut opened = resources.into_opened(config, loaded, is_restored)?;
    if has_founded {
        opened.node.set_founded();
    }
    Ok(Opened { initial_members, has_joined, tail_cut_reason, ..opened })
}

/// The value of `--initial-advertise-peer-urls`, if it is set. The default is a local address, which other members can't
/// use.
#[must_use]
pub fn given_peer_urls(config: &Config) -> &[Url] {
    if config.given(flag!("initial-advertise-peer-urls")).is_some() { &config.initial_advertise_peer_urls } else { &[] }
}

fn build_node(
    config: &Config,
    recovered: &Recovered<FsMedium>,
    state: State,
    is_restored: bool,
    Resources { store_options, disk: budget, memory, .. }: &Resources,
) -> Result<Node, String> {
    let heartbeat = config.heartbeat_interval.as_millis().max(1);
    let ticks = |duration: Duration| usize::try_from(duration.as_millis().div_ceil(heartbeat)).unwrap_or(usize::MAX);
    let now = clock::now();
    let node_config = NodeConfig {
        id: recovered.identity.member,
        cluster: recovered.identity.cluster,
        name: config.name.clone(),
        client_urls: config.advertise_client_urls.iter().map(ToString::to_string).collect(),
        peer_urls: config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect(),
        replace_peer_urls: (config.force_new_cluster || is_restored) && !given_peer_urls(config).is_empty(),
        election_ticks: ticks(config.election_timeout),
        heartbeat: config.heartbeat_interval,
        request_timeout_ticks: ticks(REQUEST_TIMEOUT + 2 * config.election_timeout) as u64,
        snapshots: SnapshotPolicy {
            entries: config.snapshot_count,
            bytes: budget.snapshot_bytes.min(memory.snapshot),
            catch_up_entries: config.catch_up_entries,
            lagging_bytes: u64::MAX,
            log_bytes: memory.ceilings.log,
        },
        queued_bytes: budget.segment_bytes / 2,
        strict_reconfig_check: config.strict_reconfig_check,
        learners_max: config.learners_max,
        cluster_version: cluster_version(&config.etcd_version),
        format_level: FormatLevel::CURRENT,
        seed: random_u64().map_err(|error| error.to_string())?,
    };
    let mut node = Node::new(node_config, NodeStart::recovered(recovered, state, store_options.clone(), now))?;

    node.set_memory_capacity(memory.size.capacity());
    node.set_hands_over_when_slow(config.slow_leader_handover);
    let ComparisonSettings { interval, interval_after_compaction, at_start } = config.comparison;
    node.set_comparison_policy(ComparisonPolicy { interval, interval_after_compaction, at_start });
    if let TokenSettings::Simple { ttl } = config.tokens {
        node.set_token_ttl(ttl);
    }
    if config.skip_unreadable_entries {
        node.permit_skipping();
    }
    Ok(node)
}

/// The cluster version for a version of etcd. A process opens its data only once, so little memory is leaked.
fn cluster_version(version: &str) -> &'static str {
    let (minor, _) = version.rsplit_once('.').expect("the configuration has checked the version");
    format!("{minor}.0").leak()
}
