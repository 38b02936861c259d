//! `backup`: copies a data directory to a new one, which can start as a separate cluster. The source is only read and
//! not locked, so its member may be running.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use indicatif::ProgressBar;
use ringd_core::etcd::wrap::etcd_data;
use ringd_core::history::replay::{HistoryError, LogHistory, PointInTime};
use ringd_storage::ENTRY_OVERHEAD_BYTES;
use ringd_storage::dir::datadir::{DataDir, ReadOnlyDirs};
use ringd_storage::dir::new_data_dir::NewDataDir;
use ringd_storage::dir::ownership::Ownership;
use ringd_storage::ids::{ClusterId, EtcdIndex, MemberId, RaftIndex, Revision, Term, UnixNanos};
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::io::medium::Medium as _;
use ringd_storage::log::format::{HardState, Identity, PAGE_BYTES, SEGMENT_BYTES, align_page};
use ringd_storage::log::record::{Entry, EntryKind, EntryRef};
use ringd_storage::log::remedy::advise;
use ringd_storage::log::salvage::{Contents, salvage};
use ringd_storage::log::wal::{AppendError, Wal, WalOptions};
use ringd_storage::log::{prepare, recover};
use ringd_storage::payload::command::{Command, Meaning, Proposal};
use ringd_storage::payload::detached::{is_detached, values_in};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::members::{KnownMember, Members, REMOVE};
use ringd_storage::payload::{MemberRecord, ProposalId};
use ringd_storage::payload::{codec, conf_change};
use ringd_storage::snapshot::{
    self, Change, LayerReader, Removal, SnapshotMeta, SnapshotReader, SnapshotWriter, push_item, push_removal,
};
use time::OffsetDateTime;

use super::damage;
use crate::command::Invocation;
use crate::flags::{FlagKind, FlagSpec, flag};
use crate::new_dir::{NewDirError, bumped, path_error, random_id};
use crate::output::{self, V2Exit, V2Result};
use crate::{age, history, terminal};

pub const FLAGS: &[FlagSpec] = &[
    flag(&["data-dir"], FlagKind::Text, "Path to the data directory of ringd"),
    flag(&["wal-dir"], FlagKind::Text, "Path to the WAL directory of ringd, if it is outside of --data-dir"),
    flag(&["backup-dir"], FlagKind::Text, "Path to a new or empty directory for the backup (required)"),
    flag(&["backup-wal-dir"], FlagKind::Text, "Path to a new or empty directory, if the backup needs a separate WAL"),
    flag(&["with-v3"], FlagKind::Bool, "no effect: a backup always has the keys of both APIs"),
    flag(
        &["at"],
        FlagKind::Text,
        "state to back up: an index of API 2 (4711), rev:N, raft:N, a UTC time (17:48) or an age (2h)",
    )
    .with_default("the newest state"),
    flag(&["salvage"], FlagKind::Bool, "back up the intact part of a damaged data directory"),
    flag(
        &["bump-revision"],
        FlagKind::Uint,
        "increase the revision of API 3 by this number, so that it is higher than any that clients have seen",
    )
    .with_default("0"),
    flag(
        &["mark-compacted"],
        FlagKind::Bool,
        "compact the history at the new revision, so that clients read everything again; required with --bump-revision",
    ),
];

/// The state to copy.
enum BackupSource {
    /// The files are copied.
    Current(SourceState),
    /// The log is applied, and the result is written as one snapshot.
    Replayed(Box<ReplayedState>),
}

struct BackupOptions {
    source_wal: PathBuf,
    source_snap: PathBuf,
    target: PathBuf,
    target_wal: Option<PathBuf>,
    /// Whether to copy the intact part of a damaged source.
    damaged: bool,
    /// The moment whose state is copied. `None`: now.
    at: Option<PointInTime>,
    /// How much the revision increases.
    bump_revision: u64,
}

pub fn run(call: &Invocation) -> V2Result {
    let path = |name: &str| call.flags.text(name).map(PathBuf::from);
    let source = path("data-dir").unwrap_or_default().join("member");
    let at = match call.flags.given("at").map(history::parse_moment).transpose() {
        Ok(at) => at,
        Err(why) => {
            log(&format!("--at: {why}"));
            return Err(V2Exit::BadArguments);
        }
    };
    let bump_revision = call.flags.uint("bump-revision");
    if (bump_revision > 0) != call.flags.is_set("mark-compacted") {
        log("--bump-revision and --mark-compacted require each other");
        return Err(V2Exit::BadArguments);
    }

    let options = BackupOptions {
        source_wal: path("wal-dir").unwrap_or_else(|| source.join("wal")),
        source_snap: source.join("snap"),
        target: path("backup-dir").unwrap_or_default(),
        target_wal: path("backup-wal-dir"),
        damaged: call.flags.is_set("salvage"),
        at,
        bump_revision,
    };
    match backup(&options) {
        Ok(done) => {
            log(&done);
            Ok(())
        }
        Err(error) => {
            log(&error.to_string());
            Err(V2Exit::BadArguments)
        }
    }
}

/// Prints a line in the format of etcdctl's log.
fn log(text: &str) {
    output::eprintln(&format!("{} I | {text}", timestamp(OffsetDateTime::now_utc())));
}

/// `2006-01-02 15:04:05.000000`.
fn timestamp(at: OffsetDateTime) -> String {
    let (hour, minute, second, micros) = at.to_hms_micro();
    format!("{} {hour:02}:{minute:02}:{second:02}.{micros:06}", at.date())
}

fn backup(options: &BackupOptions) -> Result<String, NewDirError> {
    let BackupOptions { source_wal, source_snap, target, target_wal, damaged, at, bump_revision } = options;
    // A damaged source may have no log. The snapshot directory then serves as an empty log directory.
    let source_wal = if *damaged && !source_wal.exists() { source_snap } else { source_wal };
    // Without `--data-dir`, etcdctl creates the snapshot directory, and only reports that the log is missing.
    let nothing_given = target.as_os_str().is_empty() && source_snap.starts_with("member");
    let needed: &[&PathBuf] = if nothing_given { &[source_wal] } else { &[source_snap, source_wal] };
    for directory in needed {
        fs::read_dir(directory).map_err(path_error("open", directory))?;
    }
    if target.as_os_str().is_empty() {
        return Err(NewDirError::Other("--backup-dir is required: the name of a new directory".to_owned()));
    }

    let target = NewDataDir::create(target, target_wal.as_deref())?;
    let directory = target.directory();
    let current =
        (at.is_none() && *bump_revision == 0).then(|| read_state(source_wal, source_snap, *damaged)).transpose()?;
    // The effect of etcd's entries depends on the members and alarms, which the copy doesn't have.
    let is_from_etcd = |entry: &Entry| etcd_data(entry.as_ref()).is_some_and(|data| !data.is_empty());
    let mut source = if let Some(state) = current.filter(|state| !state.entries.iter().any(is_from_etcd)) {
        BackupSource::Current(state)
    } else {
        let mut state = match damaged {
            true => ReplayedState::salvage(source_wal, source_snap, *at, &target.scratch_path("intact"))?,
            false => ReplayedState::read(source_wal, source_snap, *at)?,
        };
        state.advance(at.is_some(), *bump_revision)?;
        BackupSource::Replayed(Box::new(state))
    };

    let written = match &mut source {
        BackupSource::Current(state) => write_state(state, directory)?,
        BackupSource::Replayed(state) => state.write(directory)?,
    };
    let warning = if verify_copy(&written, &source, directory)? { None } else { damage::warning(directory) };
    let lost = match &mut source {
        BackupSource::Replayed(state) => match state.left_out() {
            0 if at.is_none() => String::new(),
            left_out => {
                let shown_by =
                    if *damaged { "`ringwal dump` shows what can be read of them" } else { "`ringwal log` shows them" };
                format!(". {left_out} later entries are left out: {shown_by}")
            }
        },
        BackupSource::Current(state) => match state.known_last.steps_since(written.last) {
            0 => String::new(),
            lost => format!(
                ". {lost} later entries are damaged or follow damage: `ringwal dump` shows what can be read of them"
            ),
        },
    };
    drop(source);
    target.publish(&written.identity)?;

    if let Some(warning) = warning {
        log(&warning);
    }
    age::of_state(source_wal, written.last, *at).iter().for_each(|line| log(line));
    Ok(format!(
        "backed up {} up to raft index {}: member {} of the new cluster {}{lost}",
        source_wal.parent().unwrap_or(source_wal).display(),
        written.last,
        written.identity.member,
        written.identity.cluster
    ))
}

/// Maximum number of attempts to read the directory of a running member, which may remove a file while it is read. A
/// member does that only once in thousands of writes, so the directory counts as damaged if all attempts fail.
const ATTEMPTS: usize = 10;
const PAUSE: Duration = Duration::from_millis(50);

/// A consistent state of a data directory whose member may be running: one snapshot, and all entries after it up to the last
/// complete frame. This contains everything that the member has acknowledged.
///
/// The recorded commit index isn't the end of the state, because it is written with the next batch: the last acknowledged write
/// of an idle member has a higher index. The last entries may belong to writes that weren't acknowledged yet.
struct SourceState {
    identity: Identity,
    snapshot: Option<SnapshotReader<FsFile>>,
    entries: Vec<Entry>,
    term: Term,
    /// The last entry that `salvage` has found, or 0 without `--salvage`. If damaged entries were left out, it is later than the
    /// last one of `entries`.
    known_last: RaftIndex,
}

/// With `damaged`, reads the intact part of a directory that can't be used otherwise.
fn read_state(wal: &Path, snap: &Path, damaged: bool) -> Result<SourceState, NewDirError> {
    let live = ReadOnlyDirs::find(wal).map_err(path_error("open", wal))?.live;
    let (wal_dir, snap_dir) = (open(wal)?, open(snap)?);
    if damaged {
        let saved = salvage(&wal_dir, &snap_dir)?;
        return open_state(saved.contents, saved.known_last, &snap_dir);
    }
    let mut attempt = 1;
    loop {
        match try_read_state(&wal_dir, &snap_dir) {
            Err(_) if live && attempt < ATTEMPTS => {
                attempt += 1;
                thread::sleep(PAUSE);
            }
            Err(NewDirError::Source(error)) => return Err(advise(error, &wal_dir, &snap_dir).into()),
            result => return result,
        }
    }
}

fn try_read_state(wal_dir: &FsMedium, snap_dir: &FsMedium) -> Result<SourceState, NewDirError> {
    let contents = recover::contents(wal_dir, snap_dir)?;
    open_state(contents, RaftIndex::ZERO, snap_dir)
}

fn open_state(contents: Contents, known_last: RaftIndex, snap_dir: &FsMedium) -> Result<SourceState, NewDirError> {
    let Contents { identity, snapshot, entries, hard_state } = contents;
    let snapshot_term = snapshot.as_ref().map_or(Term::ZERO, |(meta, _)| meta.marker.term);
    let term = entries.iter().map(|entry| entry.term).fold(hard_state.term.max(snapshot_term), Term::max);
    let snapshot = match &snapshot {
        None => None,
        Some((_, name)) => Some(SnapshotReader::open(snap_dir, name)?),
    };
    Ok(SourceState { identity, snapshot, entries, term, known_last })
}

/// Approximate size of a frame in the new log.
const FRAME_BYTES: u64 = 256 << 10;
/// Approximate size of a chunk of a snapshot.
const CHUNK_BYTES: usize = 1 << 20;
/// Added to the size of the entries when the segment size is chosen, as space for headers and padding.
const SLACK_BYTES: u64 = 1 << 20;

/// The result of a backup.
struct BackupResult {
    identity: Identity,
    /// The last entry, or the snapshot's last entry if the log is empty.
    last: RaftIndex,
    entries: usize,
}

/// Writes `state` into the empty directory `target`, for a new cluster with one member. The entries keep their raft
/// indexes, and the keys keep their indexes and revisions. The new member has the name of the source's member, and no
/// peer URL until it starts.
fn write_state(state: &SourceState, target: &DataDir) -> Result<BackupResult, NewDirError> {
    let identity = Identity { cluster: ClusterId::new(random_id()?), member: MemberId::new(random_id()?) };
    let own = own_member(state)?;
    let bytes = state.snapshot.as_ref().map_or(0, |snapshot| snapshot.bytes());
    let bytes = bytes + state.entries.iter().map(entry_bytes).sum::<u64>();
    let bar = terminal::progress(bytes, "copying", true);
    let meta = match &state.snapshot {
        None => None,
        Some(_) => Some(copy_snapshot(state, identity, &own, target.snap(), &bar)?),
    };
    let entries = state.entries.iter().map(|entry| convert_entry(entry, identity.member, &own));
    let entries = entries.collect::<Result<Vec<Entry>, NewDirError>>()?;
    let last = write_log(&entries, meta.as_ref(), state.term, identity, target.wal(), &bar)?;
    bar.finish_and_clear();
    Ok(BackupResult { identity, last, entries: entries.len() })
}

/// Reads the target like a starting member, and compares its last index, number of entries and commit index with
/// `written`. Also verifies all values, which may only be damaged if they are in the source. Returns whether all are intact.
fn verify_copy(written: &BackupResult, source: &BackupSource, target: &DataDir) -> Result<bool, NewDirError> {
    let read = recover::inspect(target.wal(), target.snap())?;
    let found = (read.last, read.entries, read.hard_state.commit);
    let wanted = (written.last, written.entries, written.last);
    if found != wanted {
        let why = format!("last entry, number of entries and commit are {found:?} instead of {wanted:?}");
        return Err(NewDirError::Differs(why));
    }

    let Some((_, name)) = &read.snapshot else { return Ok(true) };
    let copy = SnapshotReader::open(target.snap(), name)?;
    let damaged = damaged_items(&copy)?;
    if damaged.is_empty() {
        return Ok(true);
    }
    let is_inherited = match source {
        BackupSource::Current(SourceState { snapshot: Some(source), .. }) => damaged.is_subset(&damaged_items(source)?),
        _ => copy.layers().all(|layer| layer.verify_except_lost().is_ok()),
    };
    if is_inherited { Ok(false) } else { Err(NewDirError::Differs("values were damaged during the copy".to_owned())) }
}

/// The keys of the items that have damaged values.
fn damaged_items(snapshot: &SnapshotReader<FsFile>) -> Result<BTreeSet<Vec<u8>>, NewDirError> {
    let (mut items, mut damaged) = (snapshot.items_despite_damage()?, BTreeSet::new());
    while let Some((key, item)) = items.next()? {
        if is_detached(item) && key.first().is_some_and(|&class| values_in(class) > 0) {
            damaged.insert(key.to_vec());
        }
    }
    Ok(damaged)
}

fn entry_bytes(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len()) as u64 + ENTRY_OVERHEAD_BYTES
}

/// The source's record of its own member, without the peer URLs, because the new member has other ones.
fn own_member(state: &SourceState) -> Result<KnownMember, NewDirError> {
    let mut members = Members::default();
    if let Some(snapshot) = &state.snapshot {
        snapshot.for_each_with_locations(|key, value| members.restore(key, value).map_err(NewDirError::Other))?;
    }
    for entry in &state.entries {
        members.apply(entry).map_err(|why| entry_error(entry, &why))?;
    }
    let own = members.get(state.identity.member).cloned().unwrap_or_default();
    Ok(KnownMember { peer_urls: Vec::new(), ..own })
}

fn entry_error(entry: &Entry, why: &str) -> NewDirError {
    NewDirError::Entry { index: entry.index.get(), why: format!("cannot be read: {why}") }
}

/// Converts an entry for the target. Changes of keys stay. The first entry of the log makes the new member the only
/// voter. Other changes of members become entries that publish the new member or remove a member that doesn't exist, so
/// that the index of the v2 API increases as in the source.
fn convert_entry(entry: &Entry, new: MemberId, own: &KnownMember) -> Result<Entry, NewDirError> {
    let with = |kind, data| Entry { kind, data, context: Vec::new(), ..entry.clone() };
    let publish = || {
        let proposal = Proposal {
            id: ProposalId { origin: new, seq: entry.index.get() },
            at: UnixNanos::ZERO,
            command: Command::Publish(own.record(new)),
        };
        let mut data = Vec::new();
        proposal.encode_into(&mut data);
        with(EntryKind::Normal, data)
    };
    let first = entry.index == RaftIndex::ZERO.next();
    match Meaning::of(entry).map_err(|why| entry_error(entry, &why))? {
        Meaning::Change(_) if first => {
            let mut context = Vec::new();
            // Like in a new cluster, the member has no name until an entry publishes it.
            let unstarted = MemberRecord { name: "", client_urls: Vec::new(), ..own.record(new) };
            codec::encode_into(&unstarted, &mut context);
            Ok(with(EntryKind::ConfChange, conf_change::encode_add(new.get(), &context)))
        }
        _ if first => {
            Err(NewDirError::Entry { index: entry.index.get(), why: "is not the first entry of a cluster".to_owned() })
        }
        // A removal increments the index of the v2 API twice. In the new cluster, the removed member doesn't exist.
        Meaning::Change(change) if change.changes.iter().all(|c| c.kind == REMOVE) => {
            Ok(with(entry.kind, entry.data.clone()))
        }
        Meaning::Change(_) => Ok(publish()),
        Meaning::Proposal(Proposal { command: Command::Publish(_) | Command::UpdateMember(_), .. }) => Ok(publish()),
        Meaning::Nothing | Meaning::Proposal(_) => Ok(entry.clone()),
    }
}

/// Copies the snapshot, which consists of one or more layer files. Rewrites the newest layer with the new member as the
/// only member, and adds the older layers unchanged.
fn copy_snapshot(
    state: &SourceState,
    identity: Identity,
    own: &KnownMember,
    directory: &FsMedium,
    bar: &ProgressBar,
) -> Result<SnapshotMeta, NewDirError> {
    let source = state.snapshot.as_ref().expect("the caller checks that there is a snapshot");
    let mut layers = source.layers();
    let newest = layers.next().expect("a snapshot has a file");
    layers.try_for_each(|layer| add_layer(layer, directory, bar))?;
    let meta = SnapshotMeta { identity, voters: vec![identity.member], learners: Vec::new(), ..newest.meta().clone() };
    let mut writer = SnapshotWriter::new(meta.clone());
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    let id = identity.member.get().to_be_bytes();
    push_item(&mut chunk, &[&[ItemClass::Member as u8], &id], |out| {
        codec::encode_into(&own.record(identity.member), out);
    });
    newest.for_each_with_locations(|key, change| -> Result<(), NewDirError> {
        match change {
            Change::Put(_) if describes_members(key) => {}
            Change::Put(value) => push_item(&mut chunk, &[key], |out| out.extend_from_slice(value)),
            Change::Removed => push_removal(&mut chunk, &[key], Removal::Key),
            Change::AllRemoved => push_removal(&mut chunk, &[key], Removal::Prefix),
        }
        if chunk.len() >= CHUNK_BYTES {
            writer.push_chunk(std::mem::replace(&mut chunk, Vec::with_capacity(CHUNK_BYTES)));
        }
        Ok(())
    })?;
    writer.push_chunk(chunk);
    writer.into_publish(directory.clone()).with_value_files(source.value_files()).run(&mut || {}, &mut |_| {})?;
    bar.inc(newest.bytes());
    Ok(meta)
}

/// Paths of copies of a layer in other backups in the same folder, except for those that were damaged since.
fn in_other_backups(layer: &LayerReader<FsFile>, directory: &FsMedium) -> impl Iterator<Item = PathBuf> {
    let name = layer.meta().file_name();
    // The directory is FOLDER/BACKUP/member.partial/snap.
    let folder = directory.path().ancestors().nth(3).map(std::fs::read_dir);
    let others = folder.into_iter().flatten().flatten().flatten().map(|backup| backup.path().join("member/snap"));
    others.filter(|snap| snap != directory.path()).filter_map(move |snap| {
        let other = LayerReader::open(&FsMedium::open(&snap).ok()?, &name).ok()?;
        (other.is_copy_of(layer) && other.verify_except_lost().is_ok()).then(|| snap.join(&name))
    })
}

/// Whether a snapshot item describes a member, a learner or an alarm of the old cluster.
fn describes_members(key: &[u8]) -> bool {
    [ItemClass::Member, ItemClass::Learner, ItemClass::Alarm].iter().any(|&class| key.first() == Some(&(class as u8)))
}

/// Adds a layer file, which never changes, to the target. Creates a hard link to the source's file. If the source is on another
/// file system, links the same file of an earlier backup. If neither is possible, copies the file.
fn add_layer(layer: &LayerReader<FsFile>, directory: &FsMedium, bar: &ProgressBar) -> Result<(), NewDirError> {
    let target = directory.path().join(layer.meta().file_name());
    // A link has the owner of its file, which must not change.
    let ownership = Ownership::inside_path(directory.path());
    let has_linked = |file: &Path| ownership.is_none_or(|it| it.owns(file)) && fs::hard_link(file, &target).is_ok();
    if !has_linked(Path::new(layer.path())) && !in_other_backups(layer, directory).any(|file| has_linked(&file)) {
        let failed = |error| path_error("copy to", &target)(error);
        let copy = directory.create(&layer.meta().file_name()).map_err(failed)?;
        snapshot::copy_file(layer.file(), &copy).map_err(failed)?;
    }
    bar.inc(layer.bytes());
    Ok(())
}

/// Writes the log of the target. Returns the index of its last entry.
fn write_log(
    entries: &[Entry],
    snapshot: Option<&SnapshotMeta>,
    term: Term,
    identity: Identity,
    directory: &FsMedium,
    bar: &ProgressBar,
) -> Result<RaftIndex, NewDirError> {
    let last = entries.last().map(|entry| entry.index).or(snapshot.map(|meta| meta.marker.index));
    let last = last.ok_or_else(|| NewDirError::Log("the source has neither entries nor a snapshot".to_owned()))?;

    let bytes = entries.iter().map(entry_bytes).sum::<u64>();
    let pages = align_page(bytes + bytes / 8 + SLACK_BYTES);
    let segment_bytes = pages.clamp(2 * PAGE_BYTES, SEGMENT_BYTES);
    let options = WalOptions { segment_bytes, epoch_seed: random_id()?, ..WalOptions::default() };
    let mut wal = Wal::create(directory.clone(), identity, options)?;

    if let Some(meta) = snapshot {
        append(&mut wal, |frame| frame.push_snapshot_received(meta.marker))?;
        sync(&mut wal)?;
    }

    let mut rest = entries;
    while !rest.is_empty() {
        let mut size = 0;
        let fits = |entry: &&Entry| {
            size += entry_bytes(entry);
            size <= FRAME_BYTES
        };
        let count = rest.iter().take_while(fits).count().max(1);
        let batch: Vec<EntryRef<'_>> = rest[..count].iter().map(Entry::as_ref).collect();
        append(&mut wal, |frame| batch.iter().for_each(|entry| frame.push_entry(entry)))?;
        sync(&mut wal)?;
        bar.inc(rest[..count].iter().map(entry_bytes).sum());
        rest = &rest[count..];
    }

    // The new member has never voted.
    let state = HardState { term, vote: MemberId::new(0), commit: last };
    append(&mut wal, |frame| frame.push_hard_state(&state))?;
    sync(&mut wal)?;
    Ok(last)
}

type FsFrameBuilder<'a> = ringd_storage::log::wal::FrameBuilder<'a, FsMedium>;

/// Appends one frame. Adds a segment if the last one is full.
fn append(wal: &mut Wal<FsMedium>, fill: impl Fn(&mut FsFrameBuilder<'_>)) -> Result<(), NewDirError> {
    loop {
        let mut frame = wal.begin();
        fill(&mut frame);
        match frame.finish() {
            Ok(_) => return Ok(()),
            Err(AppendError::NoSpace { .. }) => {
                let directory = wal.medium().clone();
                let spare = prepare::prepare_spare(&directory, wal.options().segment_bytes, None, &mut || {})
                    .map_err(|e| NewDirError::Log(e.to_string()))?;
                wal.add_spare(spare);
            }
            Err(error) => return Err(error.into()),
        }
    }
}

fn sync(wal: &mut Wal<FsMedium>) -> Result<(), NewDirError> {
    if let Some(ticket) = wal.begin_sync()? {
        ticket.run()?;
        wal.finish_sync(ticket);
    }
    Ok(())
}

/// The end of a log, and the name of its member.
struct LogEnd {
    last: RaftIndex,
    index: EtcdIndex,
    revision: Revision,
    name: String,
}

/// The state of a data directory after some or all entries of its log.
struct ReplayedState {
    history: LogHistory<FsMedium>,
    end: LogEnd,
}

impl From<HistoryError> for NewDirError {
    fn from(error: HistoryError) -> Self {
        Self::Other(error.to_string())
    }
}

impl LogEnd {
    /// The end of a log that ends with the current state of `history`.
    fn of(history: &mut LogHistory<FsMedium>) -> Self {
        let own = history.identity().member;
        let machine = &history.replay().machine;
        Self {
            last: machine.applied,
            index: machine.store.index(),
            revision: machine.mvcc.revision(),
            name: machine.members.get(own).map(|member| member.name.clone()).unwrap_or_default(),
        }
    }

    /// The end of a log that can be applied at least up to `point`.
    fn read(wal: &Path, snap: &Path, point: PointInTime) -> Result<Self, NewDirError> {
        match history::state_at(wal, snap, None) {
            Ok(mut newest) => Ok(Self::of(&mut newest)),
            // A later entry needs a damaged value. The copy skips far more indexes and revisions than a log has entries.
            Err(HistoryError::State(_)) => Ok(Self {
                last: recover::inspect(&open(wal)?, &open(snap)?)?.last,
                ..Self::of(&mut history::state_at(wal, snap, Some(point))?)
            }),
            Err(error) => Err(error.into()),
        }
    }
}

fn open(directory: &Path) -> Result<FsMedium, NewDirError> {
    FsMedium::open(directory).map_err(path_error("open", directory))
}

impl ReplayedState {
    /// Reads the state at `point`, or the newest state.
    fn read(wal: &Path, snap: &Path, point: Option<PointInTime>) -> Result<Self, NewDirError> {
        if let Some(point) = point {
            let end = LogEnd::read(wal, snap, point)?;
            return Ok(Self { history: history::state_at(wal, snap, Some(point))?, end });
        }

        // A replay alone wouldn't notice all damage, such as a missing last segment.
        read_state(wal, snap, false)?;
        let mut history = history::newest_state_with_files(wal, snap)?;
        Ok(Self { end: LogEnd::of(&mut history), history })
    }

    /// Like [`Self::read`], for a damaged directory. Its intact part is first copied to `scratch`.
    fn salvage(wal: &Path, snap: &Path, point: Option<PointInTime>, scratch: &Path) -> Result<Self, NewDirError> {
        let (wal_dir, snap_dir) = (open(wal)?, open(snap)?);
        let saved = salvage(&wal_dir, &snap_dir)?;
        let (last, until, known_last) = (saved.last(), saved.until(), saved.known_last);
        let intact = DataDir::open(scratch, None)?;
        write_state(&open_state(saved.contents, known_last, &snap_dir)?, &intact)?;
        let (intact_wal, intact_snap) = (intact.wal().path(), intact.snap().path());

        let Some(point) = point else {
            let state = Self::read(intact_wal, intact_snap, None)?;
            return Ok(Self { end: LogEnd { last: known_last, ..state.end }, ..state });
        };
        let end = LogEnd { last: known_last, ..LogEnd::read(intact_wal, intact_snap, point)? };
        let history = match history::state_at(intact_wal, intact_snap, Some(point)) {
            // The copy begins with the newest snapshot, but the log of the source may begin earlier.
            Err(HistoryError::Before(_)) => state_before_damage(&wal_dir, &snap_dir, point),
            Ok(_) if known_last > last && matches!(point, PointInTime::Time(time) if time > until) => Ok(None),
            found => found.map(Some),
        };
        match history {
            Ok(Some(history)) => Ok(Self { history, end }),
            Ok(None) | Err(HistoryError::NotYet(..)) => Err(NewDirError::Other(format!(
                "the moment of --at is not in the intact part of the log: choose another one, or omit --at to save the state at \
                 rev:{}, raft:{last}",
                end.revision
            ))),
            Err(error) => Err(error.into()),
        }
    }

    /// Increases the revision by `bump_revision`, and compacts the history. After an earlier state, indexes and revisions also
    /// continue far above the last ones of the source. In both cases, clients that have seen later states must read the keys
    /// again.
    fn advance(&mut self, is_earlier: bool, bump_revision: u64) -> Result<(), NewDirError> {
        let replay = self.history.replay();
        if is_earlier {
            replay.continue_above(self.end.index, self.end.revision);
        }
        if bump_revision > 0 {
            let mvcc = &mut replay.machine.mvcc;
            let revision = bumped(mvcc.revision(), bump_revision).map_err(|why| NewDirError::Other(why.to_owned()))?;
            mvcc.continue_above(Revision::new(revision.get() - 1));
        }
        Ok(())
    }

    /// The number of entries after the copied state.
    fn left_out(&mut self) -> u64 {
        self.end.last.steps_since(self.history.replay().machine.applied)
    }

    /// Writes the state into the empty directory `target`.
    fn write(&mut self, target: &DataDir) -> Result<BackupResult, NewDirError> {
        let identity = Identity { cluster: ClusterId::new(random_id()?), member: MemberId::new(random_id()?) };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = UnixNanos::new(u64::try_from(now.as_nanos()).unwrap_or(u64::MAX));
        let meta = self.history.write_copy(identity, &self.end.name, now, target.snap().clone())?;
        let last = write_log(&[], Some(&meta), meta.marker.term, identity, target.wal(), &ProgressBar::hidden())?;
        Ok(BackupResult { identity, last, entries: 0 })
    }
}

/// The state at `point`, although the log is damaged at a later entry. `None` if the damage may precede `point`.
fn state_before_damage(
    wal: &FsMedium,
    snap: &FsMedium,
    point: PointInTime,
) -> Result<Option<LogHistory<FsMedium>>, HistoryError> {
    let read = |point| match crate::history::replay_until(wal, snap, Some(point)) {
        Err(HistoryError::NotYet(..) | HistoryError::Log(_)) => Ok(None),
        history => history.map(Some),
    };
    let Some(mut history) = read(point)? else { return Ok(None) };

    // Only the next entry proves that no entry up to a time is missing.
    let next = PointInTime::Raft(history.replay().machine.applied.next());
    let is_complete = !matches!(point, PointInTime::Time(_)) || read(next)?.is_some();
    Ok(is_complete.then_some(history))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_have_the_format_of_etcdctl() {
        let at = OffsetDateTime::from_unix_timestamp_nanos(951_800_767_000_089_999).unwrap();
        assert_eq!(timestamp(at), "2000-02-29 05:06:07.000089");
    }
}
