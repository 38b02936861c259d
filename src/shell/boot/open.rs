//! Opens the data directory and creates the node.
//!
//! A member without data determines its identity before its log is created. The node begins with the state of the last
//! snapshot, and applies the later entries of the log before clients are served.

use std::rc::Rc;
use std::time::Duration;

use ringd_storage::dir::datadir::{DataDir, examine};
use ringd_storage::dir::usage::Usage;
use ringd_storage::etcd::trial_files::TrialFiles;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::{HardState, Identity, SEGMENT_BYTES, SnapshotMarker, TAIL_CUT_NAME};
use ringd_storage::log::recover::{Recovered, TORN_END, clear_tail_cut, holds_wal};
use ringd_storage::log::rejoin_notes::{Loss, RejoinNotes, mark_usable};
use ringd_storage::log::wal::{Wal, WalOptions};
use ringd_storage::payload::FormatLevel;
use ringd_storage::snapshot::LONG_VALUE_BYTES;

use super::StartError;
use super::bootstrap::{self, Restoring};
use super::load::{self, LoadProgress, LoadedSnapshot};
use super::unusable::{self, Unusable};
use super::{etcd, identity, rejoin, restart, restore};
use crate::config::comparison::ComparisonSettings;
use crate::config::name::flag;
use crate::config::server::Config;
use crate::config::url::Url;
use crate::config::v3::TokenSettings;
use crate::config::{ClusterState, REQUEST_BYTES_MAX};
use crate::core::cluster::logged_members::LoggedMembers;
use crate::core::cluster::membership::Member;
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
use crate::wire::peer_headers::StartHeaders;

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
type Loaded = (Recovered<FsMedium>, State, LoadedSnapshot);

/// The content of a data directory.
enum Found {
    Log(Box<Loaded>),
    /// `None` if the directory is empty.
    NoLog(Option<Unusable>),
}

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
        unusable::examine(config)?;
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

    /// Recovers the log, if there is a usable one. `marked` is set if an earlier process has found it unusable.
    async fn find_data(
        &self,
        config: &Config,
        marked: Option<Loss>,
        on_progress: impl Fn(LoadProgress),
    ) -> Result<Found, StartError> {
        let has_log = holds_wal(self.directory.wal())?;
        if let Some(loss) = marked.filter(|_| !(config.force_new_cluster && has_log)) {
            return Ok(Found::NoLog(Some(Unusable::marked(config, &self.directory, loss).await?)));
        }

        let found = match has_log {
            true => self.recover(on_progress).await.map(|loaded| Found::Log(Box::new(loaded))),
            false => examine(&config.data_dir, config.wal_dir.as_deref())
                .map(|()| Found::NoLog(None))
                .map_err(StartError::from),
        };
        match found {
            Err(error) => Ok(Found::NoLog(Some(Unusable::after(config, &self.directory, error).await?))),
            found => found,
        }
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
    let (directory, options, too_small) = (&resources.directory, resources.wal_options, resources.too_small(config));
    let wal_dir = directory.wal().clone();

    let notes = RejoinNotes::read(&wal_dir)?;
    if notes.unusable == Some(Loss::Removed) {
        // A false report must not outlast this start. The members repeat a true one.
        mark_usable(&wal_dir)?;
    }
    let found = resources.find_data(config, notes.unusable, &on_progress).await?;

    let (restoring, mode) = match restore::open_file(config, directory).await {
        Ok(restoring) => {
            let archive_end = restoring.as_ref().and_then(restore::Restore::archive_end);
            (restoring, archive_end.map_or(Restoring::Together, Restoring::Archive))
        }
        Err(error) if matches!(found, Found::Log(_)) => return Err(error),
        Err(error) => (None, Restoring::Failed(error.to_string())),
    };
    let config = restoring.as_ref().map_or(config, |restoring| &restoring.config);

    let founding = identity::founding_identity(config);
    let (mut initial_members, mut founds) = (Vec::new(), notes.is_rejoining.then_some(false));
    let (mut recovered, mut state, mut values) = match found {
        Found::Log(loaded) => {
            // Only a warning, because a member can still serve its existing data from a disk that is too small.
            too_small.iter().for_each(|why| tracing::warn!("{why}"));
            *loaded
        }
        Found::NoLog(files) => {
            if let Some(why) = too_small.filter(|_| files.is_none()) {
                return Err(StartError::Config(why));
            }
            let loss = files.as_ref().map(|files| files.loss);
            let first_start = rejoin::decide(config, (tls, callers), files, notes.repaired_at, mode).await?;
            if first_start.etcd.is_some() {
                drop(resources);
                return etcd::start::open_node(config, tls, Some(first_start), on_progress).await;
            }

            let first = WalOptions { segment_bytes: FIRST_SEGMENT_BYTES.min(options.segment_bytes), ..options };
            rejoin::create_log(directory, &first_start, loss, first)?;
            (initial_members, founds) = (first_start.members, Some(first_start.founds));
            resources.recover(&on_progress).await?
        }
    };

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
        true => std::fs::read_to_string(directory.wal().path().join(TAIL_CUT_NAME))?.trim().to_owned(),
        false => String::new(),
    };

    let mut is_restored = false;
    if recovered.entries.is_empty() && recovered.snapshot.is_none() {
        // The log is new, or no entry was written before the last stop. Only a member that bootstraps a cluster writes
        // the first entries, and after a restart only if it has stored no term or vote. A member that joins a cluster
        // begins with an empty log and receives all entries from the leader.
        let is_own = |founding: Identity| {
            // The only member of a cluster has chosen a random cluster ID.
            let is_alone = bootstrap::is_only_member(config) && !recovered.must_catch_up;
            founding == recovered.identity || is_alone && founding.member == recovered.identity.member
        };

        let was_founding = || {
            config.initial_cluster_state != ClusterState::Existing
                && founding.is_some_and(is_own)
                && recovered.hard_state == HardState::default()
        };
        match (founds.unwrap_or_else(was_founding), &restoring) {
            (true, None) => bootstrap::write_first_log(&identity::initial_members(config), &mut recovered)?,
            (true, Some(restoring)) => {
                restoring.begin(directory.snap(), &mut recovered).await?;
                drop(recovered);
                (recovered, state, values) = resources.recover(on_progress).await?;
            }
            (false, _) => {}
        }
    } else {
        let voters = recovered.snapshot.as_ref().map_or(&[][..], |(meta, _)| &meta.voters);
        let logged = LoggedMembers::at_end_of_log(&state.members, voters, &recovered.entries);
        let is_unstarted = logged.members.get(recovered.identity.member).is_some_and(|own| own.name.is_empty());
        is_restored = is_unstarted && recovered.snapshot.is_some();

        // An incomplete log may end at a time when this member was alone.
        if !recovered.must_catch_up {
            let announce = |cluster| callers.answer.set(Some((cluster, StartHeaders::default())));
            restart::check_copy(config, tls, recovered.identity, &logged, announce).await?;
        }
        if config.force_new_cluster {
            restart::check_forced_start(config, tls, recovered.identity, &logged).await?;
            bootstrap::force_new_cluster(&mut recovered)?;
            // No member is left that could send lost entries.
            clear_tail_cut(&wal_dir)?;
            mark_usable(&wal_dir)?;
            recovered.must_catch_up = false;
        }
    }

    let mut opened = resources.into_opened(config, (recovered, state, values), is_restored)?;
    if founds == Some(true) && restoring.is_none() {
        opened.node.set_founded();
    }
    Ok(Opened { initial_members, has_joined: founds == Some(false), tail_cut_reason, ..opened })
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
        seed: now.get(),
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
