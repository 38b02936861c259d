//! A host: its disk, and the process that runs on it.
//!
//! A process performs the same steps around the core and the storage as the shell, in the same order, but with
//! simulated disks and time:
//!
//! | here | in the shell |
//! |---|---|
//! | `Host::recover`, `Host::run` | `src/shell/boot/open.rs` |
//! | [`MemberProcess::receive`] | `src/shell/member/driver.rs` |
//! | [`MemberProcess::begin_sync`], [`MemberProcess::sync_step`] | `src/shell/member/sync.rs` |
//! | [`MemberProcess::do_file_work`], [`MemberProcess::log_read`] | `src/shell/member/sync.rs` |
//! | [`MemberProcess::snapshot_step`], [`MemberProcess::merge_step`] | `src/shell/member/snapshot.rs` |
//! | [`MemberProcess::begin_install`], [`MemberProcess::install_step`] | `src/shell/member/install.rs` |
//! | [`MemberProcess::place_step`] | `src/shell/member/place.rs` |

use std::ops::ControlFlow;

use ringd_core::cluster::bootstrap::bootstrap_log;
use ringd_core::cluster::membership::Member;
use ringd_core::disk::ledger::Ledger;
use ringd_core::disk::log_manager::LogManager;
use ringd_core::disk::retention::KeepPolicy;
use ringd_core::disk::snapshot_files::{PlacementPolicy, ReadResult, SnapshotFiles, Step};
use ringd_core::event::{Install, SnapshotSummary};
use ringd_core::input::Input;
use ringd_core::node::log_reads::LogRead;
use ringd_core::node::turn::MemberCore;
use ringd_core::node::{ComparisonPolicy, DiskPosition, Node, NodeConfig, NodeStart, SnapshotPolicy};
use ringd_core::raft::entries::ReadyNumber;
use ringd_core::raft::message::PeerMessage;
use ringd_core::state::install::{State, StateLoader};
use ringd_core::state::memory_quota::MemoryCapacity;
use ringd_core::v2::{NodeRef, StoreOptions};
use ringd_core::v3::KeyValue;
use ringd_storage::dir::usage::Usage;
use ringd_storage::ids::{ClusterId, MemberId, UnixNanos};
use ringd_storage::io::medium::Medium as _;
use ringd_storage::io::medium::StoredFile as _;
use ringd_storage::io::memory::{MemoryFile, MemoryMedium};
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::log::prepare::is_no_space;
use ringd_storage::log::recover::{Recovered, holds_wal, note_empty_start, recover_selecting};
use ringd_storage::log::rejoin_notes::mark_usable;
use ringd_storage::log::sync::SyncOperation;
use ringd_storage::log::verdict::Reason;
use ringd_storage::log::wal::{SyncTicket, Wal, WalOptions};
use ringd_storage::log::walk::WalkError;
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::origin::OriginRecord;
use ringd_storage::snapshot::{
    Chunk, LONG_VALUE_BYTES, LayerReader, Merged, Publish, SnapshotError, SnapshotMeta, SnapshotReader, SnapshotStream,
    SnapshotWriter, parse_snapshot_name, snapshot_name, verify_blocks,
};

use crate::disk::SimDisk;
use crate::events::{Incarnation, Nanos};
use crate::transfers::OutgoingSnapshot;

/// The number of snapshots that a member keeps. Low, so that old snapshots are deleted often.
const SNAPSHOTS_KEPT: usize = 2;
/// The log causes a snapshot at this length, as in the server.
const SEGMENTS_PER_SNAPSHOT: u64 = 4;
/// The event history gets this fraction of the disk, as in [`ringd_core::disk::disk_budget::DiskBudget`]. The other sizes of
/// `DiskBudget` are too large for simulated disks.
const HISTORIES_PER_DISK: u64 = 16;
/// The number of bytes that are captured for a snapshot in one step.
const SLICE_BYTES: usize = 2000;
/// The number of items of a snapshot that are loaded in one step.
const SLICE_ITEMS: usize = 40;

#[derive(Clone, Debug)]
pub struct HostConfig {
    /// The members of a new cluster. Empty if the host joins an existing one.
    pub initial: Vec<Member>,
    /// Whether a log without a snapshot begins with etcd's entries.
    pub is_from_etcd: bool,
    /// `--snapshot-count`
    pub snapshot_entries: u64,
    /// The number of files that a snapshot may consist of before they are merged.
    pub layers: usize,
    /// `--ringd-history-retention`
    pub history: Option<std::time::Duration>,
    /// The number of entries that are kept in the log after a snapshot.
    pub catch_up_entries: u64,
    /// The maximum size of the entries that the leader keeps for slow followers.
    pub lagging_bytes: u64,
    /// `--ringd-log-bytes`
    pub log_bytes: u64,
    /// The number of events that are kept for watchers.
    pub history_events: usize,
    /// Small, so that new segments begin and old ones are recycled often. The entries of a turn must fit into one segment.
    pub segment_bytes: u64,
    /// The format level of the version that the host runs.
    pub format_level: FormatLevel,
    /// Whether values leave the memory as soon as a snapshot contains them.
    pub values_on_disk: bool,
    /// See [`Node::set_applied_per_turn`].
    pub applied_per_turn: Option<usize>,
    pub comparisons: ComparisonPolicy,
    pub memory: MemoryCapacity,
    /// `--ringd-skip-unreadable-entries`
    pub may_skip_entries: bool,
    /// The original bytes of the values that were damaged on the only member. The node never gets them, but the checkers need
    /// them to follow the history.
    pub lost_values: Vec<Vec<u8>>,
}

pub struct Host {
    /// The ID of the host's member. Changes when the member is replaced.
    pub id: MemberId,
    pub disk: SimDisk,
    /// `None` while the host is stopped.
    pub process: Option<MemberProcess>,
    pub incarnation: Incarnation,
    pub config: HostConfig,
    /// How many nanoseconds the clock is ahead of true time.
    pub clock_offset: i64,
    /// How many nanoseconds the clock gains per millisecond.
    pub clock_rate: i64,
}

struct SyncInFlight {
    ticket: SyncTicket<MemoryMedium>,
    /// The position of the current operation in the ticket.
    next: usize,
    /// The last append that the sync makes durable.
    upto: ReadyNumber,
    since: Nanos,
}

/// The state of a snapshot that this process writes.
enum OwnSnapshot {
    Capturing(Vec<Chunk>),
    Publishing(Box<Publish<MemoryMedium>>, SnapshotSummary),
}

struct SnapshotInstall {
    install: Install,
    items: Merged<MemoryFile>,
}

pub enum SyncProgress {
    /// The sync has further steps.
    More,
    /// The sync is complete, and everything up to this number is durable.
    Durable(ReadyNumber),
    /// The disk failed. The process must end.
    Failed(String),
}

pub struct MemberProcess {
    pub node: Node,
    pub log: LogManager<MemoryMedium>,
    snap: MemoryMedium,
    identity: Identity,
    sync: Option<SyncInFlight>,
    /// Background work on log files is running.
    pub file_work_running: bool,
    /// The next check of the disk is planned.
    pub disk_check_planned: bool,
    /// A snapshot of this process has failed.
    pub snapshot_failed: bool,
    own_snapshot: Option<OwnSnapshot>,
    merge: Option<(Box<Publish<MemoryMedium>>, SnapshotMarker)>,
    pub merge_planned: bool,
    installation: Option<SnapshotInstall>,
    pub(crate) transfers: Vec<OutgoingSnapshot>,
    /// The offers of the transfers that wait for their results, by the time of arrival.
    pub(crate) unreported_offers: Vec<(Nanos, PeerMessage)>,
    pub files: SnapshotFiles<MemoryMedium>,
    /// The result of a read for `files`, until the next step.
    placement_read: Option<ReadResult<MemoryFile>>,
    pub placement_planned: bool,
    /// The read of entries that is in progress.
    pub log_read: Option<LogRead<MemoryMedium>>,
    /// See [`HostConfig::lost_values`].
    pub lost_values: Vec<Vec<u8>>,
    /// A snapshot file may be damaged, so all values are read at the next tick.
    pub suspects_damage: bool,
    pub is_published: bool,
    pub serves_clients: bool,
    /// The member was removed from the cluster.
    pub removed: bool,
    /// The log contains at most the initial entries of a new cluster.
    pub is_fresh: bool,
    pub turn_planned: bool,
    /// Recovery cut off the end of the log.
    pub cut: bool,
    /// Recovery reported that acknowledged entries may be missing.
    pub must_catch_up: bool,
}

#[derive(Debug)]
pub enum StartFailure {
    /// Recovery refused the disk. An operator must act.
    Refused(String),
    /// The disk is full or has failed. Starting may succeed later.
    Later(String),
}

impl StartFailure {
    pub(crate) fn later(error: impl std::fmt::Display) -> Self {
        Self::Later(error.to_string())
    }
}

/// A recovered log, and the state of its snapshot.
pub(crate) struct Loaded {
    pub recovered: Recovered<MemoryMedium>,
    pub state: State,
    files: Option<SnapshotReader<MemoryFile>>,
    store_options: StoreOptions,
    placement: PlacementPolicy,
    usage: Usage,
}

impl Host {
    pub fn clock(&self, now: Nanos) -> UnixNanos {
        /// In November 2023. Any time far from 0 works.
        const BEGIN: i64 = 1_700_000_000_000_000_000;
        let rate = (now as i64 / 1_000_000) * self.clock_rate;
        UnixNanos::new((BEGIN + now as i64 + rate + self.clock_offset) as u64)
    }

    /// Recovers the log and starts the process, without a decision. If the disk is empty and `founds` is set, the log of a new cluster is
    /// written first. `is_proven` means that the other members have confirmed that this member has never had any data.
    pub fn start(
        &mut self,
        cluster: ClusterId,
        now: Nanos,
        founds: bool,
        is_proven: bool,
        seed: u64,
        random: u64,
    ) -> Result<(), StartFailure> {
        let is_new = !holds_wal(&self.disk.wal).map_err(StartFailure::later)?;
        if is_new {
            self.create_log(Identity { cluster, member: self.id }, !is_proven, random)?;
        }

        let mut loaded = self.recover(random)?;
        if is_new && founds {
            loaded.recovered.write(bootstrap_log(&self.config.initial).records()).map_err(StartFailure::later)?;
        }
        self.run(loaded, now, seed)
    }

    fn wal_options(&self, random: u64) -> WalOptions {
        WalOptions { segment_bytes: self.config.segment_bytes, spares: 1, epoch_seed: random }
    }

    pub(crate) fn create_log(&self, own: Identity, may_have_forgotten: bool, random: u64) -> Result<(), StartFailure> {
        if self.config.initial.len() != 1 && may_have_forgotten {
            note_empty_start(&self.disk.wal).map_err(StartFailure::later)?;
        }
        Wal::create(self.disk.wal.clone(), own, self.wal_options(random)).map(drop).map_err(StartFailure::later)
    }

    /// Ends a dispute about the log.
    pub(crate) fn resume(&self, loaded: Loaded) -> Result<Loaded, StartFailure> {
        mark_usable(&self.disk.wal).map(|()| loaded).map_err(StartFailure::later)
    }

    pub(crate) fn recover(&self, random: u64) -> Result<Loaded, StartFailure> {
        let rejected = |error: &dyn std::fmt::Display| StartFailure::Refused(error.to_string());
        let (wal_dir, snap_dir) = (self.disk.wal.clone(), self.disk.snap.clone());
        let usage = Ledger::measure(&wal_dir, &snap_dir).map_err(StartFailure::later)?.usage();

        // The server doesn't read long values at its start, so their damage doesn't make a snapshot unusable.
        let mut read = |name: &str| verify_blocks(&snap_dir, name);
        let selection = NodeStart::selection(self.config.log_bytes);
        let recovered = recover_selecting(wal_dir, &snap_dir, self.wal_options(random), selection, &mut read);
        let recovered = recovered.map_err(|error| match error {
            WalkError::Io { .. } => StartFailure::later(error),
            WalkError::Refused(ref found)
                if matches!(found.reason, Reason::Unreadable(_)) && !found.reason.is_damage() =>
            {
                StartFailure::later(error)
            }
            WalkError::Refused(_) | WalkError::Empty(_) => rejected(&error),
        })?;

        let store_options = StoreOptions {
            history_events_max: self.config.history_events,
            history_bytes_max: (usage.snapshots_room() / HISTORIES_PER_DISK).min(64 << 20) as usize,
            hash_seed: random,
        };
        let placement = match self.config.values_on_disk {
            true => PlacementPolicy { memory_max: 0, value_bytes_min: 1 },
            false => PlacementPolicy { memory_max: u64::MAX, value_bytes_min: LONG_VALUE_BYTES },
        };
        let loaded = recovered.snapshot.as_ref().map(|(_, name)| SnapshotReader::open(&snap_dir, name));
        let loaded = loaded.transpose().map_err(|error| rejected(&error))?;
        let state = match &loaded {
            None => {
                State { origin: self.config.is_from_etcd.then(OriginRecord::default), ..State::empty(&store_options) }
            }
            Some(reader) => load(reader, &store_options, placement).map_err(|error| rejected(&error))?,
        };
        Ok(Loaded { recovered, state, files: loaded, store_options, placement, usage })
    }

    /// Starts the process with a recovered log.
    pub(crate) fn run(&mut self, loaded: Loaded, now: Nanos, seed: u64) -> Result<(), StartFailure> {
        let Loaded { recovered, state, files, store_options, placement, usage } = loaded;
        let (cluster, snap_dir) = (recovered.identity.cluster, self.disk.snap.clone());
        let meta = recovered.snapshot.as_ref().map(|(meta, _)| meta.clone());

        let is_fresh = meta.is_none() && recovered.entries.iter().all(|entry| entry.term.get() <= 1);
        let config = NodeConfig {
            id: recovered.identity.member,
            cluster,
            name: format!("m{}", self.id.get()),
            client_urls: vec![format!("http://m{}:2379", self.id.get())],
            peer_urls: Vec::new(),
            replace_peer_urls: false,
            election_ticks: 10,
            heartbeat: std::time::Duration::from_millis(100),
            request_timeout_ticks: 70,
            snapshots: SnapshotPolicy {
                entries: self.config.snapshot_entries,
                bytes: SEGMENTS_PER_SNAPSHOT * self.config.segment_bytes,
                catch_up_entries: self.config.catch_up_entries,
                lagging_bytes: self.config.lagging_bytes,
                log_bytes: self.config.log_bytes,
            },
            queued_bytes: self.config.segment_bytes / 2,
            strict_reconfig_check: true,
            learners_max: 1,
            cluster_version: "3.4.0",
            format_level: self.config.format_level,
            seed,
        };
        let start = NodeStart::recovered(&recovered, state, store_options, self.clock(now));
        let mut node = Node::new(config, start).map_err(StartFailure::Refused)?;
        node.set_comparison_policy(self.config.comparisons);
        node.set_memory_capacity(self.config.memory);
        if let Some(bytes) = self.config.applied_per_turn {
            node.set_applied_per_turn(bytes);
        }
        if self.config.may_skip_entries {
            node.permit_skipping();
        }

        let mut log = LogManager::new(
            recovered.wal,
            (snap_dir.clone(), KeepPolicy { snapshots: SNAPSHOTS_KEPT, layers: self.config.layers }),
            meta.as_ref().map(|meta| meta.marker),
            usage,
        );
        if let Some(time) = self.config.history {
            log = log.with_history(time);
        }

        self.incarnation += 1;
        self.process = Some(MemberProcess {
            node,
            identity: recovered.identity,
            log,
            files: SnapshotFiles::new(snap_dir.clone(), placement, files.as_ref()),
            snap: snap_dir,
            sync: None,
            file_work_running: false,
            disk_check_planned: false,
            snapshot_failed: false,
            own_snapshot: None,
            merge: None,
            merge_planned: false,
            installation: None,
            transfers: Vec::new(),
            unreported_offers: Vec::new(),
            placement_read: None,
            placement_planned: false,
            log_read: None,
            lost_values: self.config.lost_values.clone(),
            suspects_damage: false,
            is_published: false,
            serves_clients: false,
            removed: false,
            is_fresh,
            turn_planned: false,
            cut: recovered.tail.is_some(),
            must_catch_up: recovered.must_catch_up,
        });
        Ok(())
    }

    /// Reads a snapshot to send it to the member `to`. Fails if the snapshot was removed or is damaged.
    pub fn read_snapshot(&self, marker: SnapshotMarker, to: MemberId) -> Result<(String, Vec<u8>), SnapshotError> {
        Ok((snapshot_name(marker), read_to_end(self.open_snapshot(marker, to)?)?))
    }

    /// Like [`Self::read_snapshot`], but the files stay open until the stream is dropped.
    pub(crate) fn open_snapshot(
        &self,
        marker: SnapshotMarker,
        to: MemberId,
    ) -> Result<SnapshotStream<MemoryFile>, SnapshotError> {
        let may_lack_values = self.process.as_ref().is_some_and(|process| process.node.may_send_without_values(to));
        let open = if may_lack_values { SnapshotStream::with_lost_values } else { SnapshotStream::new };
        open(&SnapshotReader::open(&self.disk.snap, &snapshot_name(marker))?)
    }

    /// Stores a snapshot that another member has sent. The file gets its final name when its content is durable.
    pub fn receive_snapshot(&mut self, name: &str, bytes: &[u8], wall: UnixNanos) -> std::io::Result<()> {
        let stored = self.store_received(name, bytes);
        let Some(process) = &mut self.process else { return stored };
        match &stored {
            Ok(()) => process.core(wall).snapshot_received(parse_snapshot_name(name).expect("a snapshot's name")),
            Err(error) if is_no_space(error) => process.log.make_room(),
            Err(_) => {}
        }
        stored
    }

    /// Whether all checksums of a snapshot file are correct, apart from those of values that its sender had lost.
    pub fn has_readable_snapshot(&self, name: &str) -> bool {
        LayerReader::open(&self.disk.snap, name).and_then(|file| file.verify_except_lost()).is_ok()
    }

    /// Whether the member reads values from a snapshot file that has this name, but other bytes.
    pub(crate) fn reads_other_file(&self, name: &str, bytes: &[u8]) -> bool {
        let is_read = |process: &MemberProcess| {
            let locations = process.versions_on_disk().into_iter().filter_map(|kv| kv.location());
            locations.filter_map(|location| process.files.get(location.file)).any(|open| open.path.ends_with(name))
        };
        self.disk.snap.contents(name).is_some_and(|known| known != bytes) && self.process.as_ref().is_some_and(is_read)
    }

    fn store_received(&self, name: &str, bytes: &[u8]) -> std::io::Result<()> {
        use ringd_storage::io::medium::StoredFile as _;
        let snap = &self.disk.snap;
        if snap.contents(name).is_some_and(|known| known == bytes) && self.has_readable_snapshot(name) {
            return snap.sync_dir();
        }
        let temporary = format!("{name}.tmp");
        if snap.contents(&temporary).is_some() {
            snap.remove(&temporary)?;
        }
        let file = snap.create(&temporary)?;
        let written = file.write_at(bytes, 0).and_then(|()| file.sync_data());
        if let Err(error) = written {
            drop(snap.remove(&temporary));
            return Err(error);
        }
        snap.rename(&temporary, name)?;
        snap.sync_dir()
    }
}

pub(crate) fn read_to_end(mut stream: SnapshotStream<MemoryFile>) -> Result<Vec<u8>, SnapshotError> {
    let mut bytes = Vec::new();
    while stream.read_piece(&mut bytes)?.is_more() {}
    Ok(bytes)
}

/// Loads a snapshot, whose long values stay in its files.
fn load(
    reader: &SnapshotReader<MemoryFile>,
    options: &StoreOptions,
    placement: PlacementPolicy,
) -> Result<State, String> {
    let mut items = reader.items_with_locations(0, placement.value_bytes_min).map_err(|error| error.to_string())?;
    let mut loader = StateLoader::new(options);
    while let Some((key, value)) = items.next().map_err(|error| error.to_string())? {
        loader.item(key, value)?;
    }
    loader.finish()
}

impl MemberProcess {
    /// The version `kv` with its value in memory, for the checkers. Returns `None` if the value is damaged, and isn't one of
    /// [`HostConfig::lost_values`].
    pub fn with_value(&self, kv: &KeyValue) -> Option<KeyValue> {
        self.read(kv).or_else(|| self.lost_value(kv))
    }

    /// The version `kv` with its value, if that is one of [`HostConfig::lost_values`].
    pub fn lost_value(&self, kv: &KeyValue) -> Option<KeyValue> {
        self.lost_values.iter().find_map(|value| kv.with_value(value))
    }

    /// All versions whose values are only in snapshot files.
    pub fn versions_on_disk(&self) -> Vec<KeyValue> {
        let (mut versions, mut position) = (Vec::new(), Some(DiskPosition::default()));
        while let Some(from) = position {
            let (found, next) = self.node.versions_on_disk(from, usize::MAX);
            versions.extend(found);
            position = next;
        }
        versions
    }

    /// The versions whose values can't be read.
    pub fn damaged_versions(&self) -> Vec<KeyValue> {
        self.versions_on_disk().into_iter().filter(|kv| self.read(kv).is_none()).collect()
    }

    /// Reads the value of `kv` as the server does. Returns `None` if the value is damaged.
    pub fn read(&self, kv: &KeyValue) -> Option<KeyValue> {
        let Some(location) = kv.location() else { return Some(kv.clone()) };
        let Some(open) = self.files.get(location.file) else {
            assert!(self.node.mvcc().era() > 0, "only a snapshot from the leader closes files that readers refer to");
            return self.read(&self.node.version(kv)?);
        };
        kv.with_value(&location.read(&open.file).ok()?)
    }

    /// The value of a v2 node. `None` for a directory, or if the value is damaged.
    pub fn value_of(&self, node: &NodeRef<'_>) -> Option<Vec<u8>> {
        match node.version_in_file() {
            Some(version) => self.with_value(&version).map(|whole| whole.parts().value.to_vec()),
            None => node.value().map(<[u8]>::to_vec),
        }
    }

    /// Whether the newest snapshot, if there is one, can be read completely.
    pub fn snapshot_is_intact(&self) -> bool {
        let names = self.snap.list().expect("a directory in memory can be listed");
        let newest = names.iter().filter_map(|name| parse_snapshot_name(name)).max();
        newest.is_none_or(|marker| {
            let layers = SnapshotReader::open(&self.snap, &snapshot_name(marker));
            layers.and_then(|layers| layers.for_each(|_, _| Ok(()))).is_ok()
        })
    }

    /// The parts of the member, for a call of the code that connects them.
    pub const fn core(&mut self, now: UnixNanos) -> MemberCore<'_, MemoryMedium> {
        MemberCore { node: &mut self.node, log: &mut self.log, files: &mut self.files, now }
    }

    /// Takes the next step of moving values to snapshot files and of closing files. Returns whether more steps follow.
    pub fn place_step(&mut self) -> bool {
        if let Some(result) = self.placement_read.take() {
            // After an error, the values stay where they are.
            drop(self.files.finish(result, &mut self.node));
        }
        match self.files.step(&mut self.node) {
            Step::Idle => return false,
            Step::Again => {}
            Step::Read(job) => self.placement_read = Some(job.run()),
            Step::Close(..) => self.log.retry_allocation(),
        }
        true
    }

    /// Processes a message of another member. Returns `false` if it is dropped, because the log has no space for its entries.
    pub fn receive(&mut self, message: PeerMessage, wall: UnixNanos) -> bool {
        self.log.admit_message(&message).then(|| self.node.handle_input(Input::Peer(message), wall)).is_some()
    }

    /// Starts a sync, unless all appends are durable or another sync is running. Returns whether a sync was started. After an
    /// error, the process must end.
    pub fn begin_sync(&mut self, now: Nanos) -> Result<bool, String> {
        if self.sync.is_some() {
            return Ok(false);
        }
        let Some((ticket, upto)) = self.log.begin_sync().map_err(|error| error.to_string())? else { return Ok(false) };
        self.sync = Some(SyncInFlight { ticket, next: 0, upto, since: now });
        self.begin_step()?;
        Ok(true)
    }

    /// Begins the current operation of the sync. Until a write ends, a crash keeps any of its sectors.
    fn begin_step(&mut self) -> Result<(), String> {
        let Some(sync) = &self.sync else { return Ok(()) };
        match &sync.ticket.operations()[sync.next] {
            operation @ SyncOperation::Write(write) => {
                write.file.write_at(&write.pages, write.offset).map_err(|error| operation.failed(error).to_string())
            }
            SyncOperation::Publish { .. } => Ok(()),
        }
    }

    /// Ends the current step, and begins the next one. If `fails` is set, the disk reports an error.
    pub fn sync_step(&mut self, fails: bool) -> SyncProgress {
        let Some(sync) = &mut self.sync else { return SyncProgress::More };
        let step = &sync.ticket.operations()[sync.next];
        if fails {
            let error = step.failed(std::io::Error::from(std::io::ErrorKind::Other)).to_string();
            return SyncProgress::Failed(self.log.poison(&error).to_string());
        }
        if let Err(error) = step.run() {
            return SyncProgress::Failed(error.to_string());
        }
        sync.next += 1;
        if sync.next < sync.ticket.operations().len() {
            return match self.begin_step() {
                Ok(()) => SyncProgress::More,
                Err(error) => SyncProgress::Failed(error),
            };
        }
        let sync = self.sync.take().expect("a sync is in progress");
        self.log.finish_sync(sync.ticket);
        SyncProgress::Durable(sync.upto)
    }

    pub fn sync_duration(&self, now: Nanos) -> Option<Nanos> {
        self.sync.as_ref().map(|sync| now - sync.since)
    }

    pub fn is_syncing(&self) -> bool {
        self.sync.is_some()
    }

    pub fn has_file_work(&self) -> bool {
        !self.file_work_running && self.log.has_job()
    }

    pub fn do_file_work(&mut self) {
        if let Some(job) = self.log.next_job() {
            let is_late = self.log.fill_schedule().pause(0, std::time::Duration::ZERO).is_none();
            let done = job.run_with(&mut |_| if is_late { ControlFlow::Break(()) } else { ControlFlow::Continue(()) });
            // The result, whether waiting clients can try again, isn't needed, because simulated clients repeat their requests.
            let _ = self.log.finish(done);
        }
    }

    pub fn begin_snapshot(&mut self) {
        self.own_snapshot = Some(OwnSnapshot::Capturing(Vec::new()));
    }

    /// Whether [`Self::snapshot_step`] has work to do.
    pub const fn snapshot_busy(&self) -> bool {
        self.own_snapshot.is_some()
    }

    /// Captures the next slice of the state, or takes the next step of writing the file.
    pub fn snapshot_step(&mut self, wall: UnixNanos) {
        match self.own_snapshot.take() {
            Some(OwnSnapshot::Capturing(mut chunks)) => {
                let mut chunk = Chunk::default();
                let done = self.node.capture_chunk(&mut chunk, SLICE_BYTES);
                chunks.push(chunk);
                let Some(summary) = done else {
                    self.own_snapshot = Some(OwnSnapshot::Capturing(chunks));
                    return;
                };
                self.discard_replaced_state();

                let SnapshotSummary { index, term, voters, learners, etcd_index, base } = summary.clone();
                let (identity, marker) = (self.identity, SnapshotMarker { index, term });
                let meta =
                    SnapshotMeta { identity, marker, etcd_index, voters, learners, items: 0, base, created: wall };
                let mut writer = SnapshotWriter::new(meta);
                for chunk in chunks {
                    writer.push(chunk);
                }
                let publish = writer.into_publish(self.snap.clone()).with_value_files(self.files.all());
                self.own_snapshot = Some(OwnSnapshot::Publishing(Box::new(publish), summary));
            }
            Some(OwnSnapshot::Publishing(mut publish, summary)) => match publish.step(&mut || {}) {
                Ok(Some(_)) => self.own_snapshot = Some(OwnSnapshot::Publishing(publish, summary)),
                ended => {
                    if ended.is_err() {
                        publish.abandon();
                        self.snapshot_failed = true;
                    }
                    self.suspects_damage |= self.core(wall).snapshot_ended(&summary, ended.as_ref().err());
                }
            },
            None => {}
        }
    }

    /// Whether layers of snapshots are being merged or should be.
    pub const fn has_merge_work(&self) -> bool {
        self.merge.is_some() || self.log.has_merge()
    }

    /// Starts a merge, or takes its next step. Returns `true` when the merged snapshot is complete.
    pub fn merge_step(&mut self, wall: UnixNanos) -> bool {
        let Some((merge, marker)) = &mut self.merge else {
            match self.log.next_merge().map(|name| SnapshotReader::open(&self.snap, &name)) {
                Some(Ok(layers)) => {
                    self.merge = Some((Box::new(Publish::merging(self.snap.clone(), &layers)), layers.meta().marker));
                }
                Some(Err(error)) => self.suspects_damage |= self.core(wall).merge_ended(Err(&error)),
                None => {}
            }
            return false;
        };
        let (step, marker) = (merge.step(&mut || {}), *marker);
        if matches!(step, Ok(Some(_))) {
            return false;
        }
        if step.is_err() {
            merge.abandon();
        }
        self.merge = None;
        self.suspects_damage |= self.core(wall).merge_ended(step.as_ref().map(|_| marker));
        step.is_ok()
    }

    /// Starts to load a snapshot of the leader. After an error, the process must end.
    pub fn begin_install(&mut self, install: Install) -> Result<(), String> {
        let name = snapshot_name(SnapshotMarker { index: install.index, term: install.term });
        let reader = LayerReader::open(&self.snap, &name).map_err(|error| error.to_string())?;
        let items = self.files.begin_install(reader)().map_err(|error| error.to_string())?;
        self.installation = Some(SnapshotInstall { install, items });
        Ok(())
    }

    pub fn is_installing(&self) -> bool {
        self.installation.is_some()
    }

    /// Loads the next slice. After an error, the process must end.
    pub fn install_step(&mut self) -> Result<(), String> {
        let Some(installation) = &mut self.installation else { return Ok(()) };
        for _ in 0..SLICE_ITEMS {
            let item = installation.items.next().map_err(|error| error.to_string())?;
            let Some((key, value)) = item else { return self.end_installation() };
            if !self.node.install_item(installation.install, key, value)? {
                self.installation = None;
                return Ok(());
            }
        }
        Ok(())
    }

    fn end_installation(&mut self) -> Result<(), String> {
        let Some(installation) = self.installation.take() else { return Ok(()) };
        self.node.install_done(installation.install)?;
        self.discard_replaced_state();
        Ok(())
    }

    /// Frees the state that a snapshot from the leader has replaced, unless it may still be captured.
    fn discard_replaced_state(&mut self) {
        while self.node.discard_step().is_more() && !self.node.capturing() {}
    }

    /// Completes the running sync, and stores the last hard state, as the shell does when a signal stops the process.
    pub fn stop_cleanly(&mut self) {
        while self.sync.is_some() {
            self.sync_step(false);
        }
        if let Some(rest) = self.node.take_pending_hard_state()
            && self.log.append(&rest).is_err()
        {
            return;
        }
        if self.begin_sync(0) == Ok(true) {
            while self.sync.is_some() {
                self.sync_step(false);
            }
        }
    }
}
