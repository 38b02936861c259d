//! Converts the state of an etcd member to a snapshot.
//!
//! etcd's database has the data of the v3 API as of its consistent index. Up to etcd 3.5, the members and the data of the v2 API
//! are in a store that etcd saves less often, so the entries in between are applied to that part. Later versions have everything
//! in the database.

use std::collections::BTreeSet;
use std::fmt::Display;

use ringd_storage::etcd::file::EtcdFile;
use ringd_storage::etcd::import::{ImportSummary, write_member_state};
use ringd_storage::etcd::schema::{bucket, name, read_alarm, read_number};
use ringd_storage::ids::{EtcdIndex, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::io::medium::{Medium, StoredFile};
use ringd_storage::log::format::{Identity, SnapshotMarker};
use ringd_storage::log::record::EntryRef;
use ringd_storage::payload::codec;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::origin::{EtcdVersion, OriginRecord};
use ringd_storage::payload::{EventNode, EventRecord, FormatLevel, KeyWrite, NodeRecord, StoreRecord, WriteMethod};
use ringd_storage::snapshot::SnapshotMeta;
use serde::{Deserialize, Serialize};

use super::apply::{check_change, replay_v2};
use super::change::{ChangeKind, EtcdChange};
use super::checks::{Facts, Need};
use super::store_json::{SavedEvent, SavedNode, SavedStore};
use super::wrap::wrap;
use crate::cluster::membership::{Member, Membership};
use crate::raft::entries::{Entry, entry_from_record};
use crate::raft::proposals::Proposals;
use crate::state::install::State;
use crate::state::machine::Machine;
use crate::v2::{
    Action, COUNTER_NAMES, HISTORY_BYTES_DEFAULT, Loader, PATH_BYTES_MAX, Store, StoreOptions, etcd_expiry_seq,
};

/// The items of the v2 store are passed on in chunks of about this size.
const CHUNK_BYTES: usize = 1 << 20;
/// No cluster reaches this index of the v2 store, and calculations with it don't overflow.
const V2_INDEX_LIMIT: u64 = 1 << 50;

/// The facts that decide whether ringd can replace a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overview {
    /// Such as `3.5.0`. Empty if the members haven't agreed on a version yet.
    pub cluster_version: String,
    pub is_downgrading: bool,
    /// Whether auth of either API is enabled.
    pub has_auth: bool,
    pub has_v2_keys: bool,
}

/// An import in progress. Its methods block, and their errors are texts for the operator.
pub struct Import {
    /// Everything except the keys, leases and users of the v3 API.
    state: State,
    /// The last entry in `state`.
    replayed: SnapshotMarker,
    /// The last entry in the database.
    index: RaftIndex,
    /// Whether `state` is from the database, and so needs no entries.
    is_current: bool,
    is_downgrading: bool,
    has_v3_auth: bool,
    /// Raft's voters and learners, if they are known. etcd's bugs leave other members in its list, and learners that it lists
    /// as voters.
    configuration: Option<Configuration>,
    /// The configuration in the database, while the snapshot's counts. etcd only writes it with a change of the members, so a
    /// restored database has that of the former cluster.
    after_change: Option<Configuration>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Configuration {
    voters: BTreeSet<MemberId>,
    learners: BTreeSet<MemberId>,
}

impl Configuration {
    fn follow(&mut self, change: &EtcdChange) {
        let id = change.member.id;
        if change.kind != ChangeKind::Update {
            self.voters.remove(&id);
            self.learners.remove(&id);
        }
        match change.kind {
            ChangeKind::Add | ChangeKind::Promote => self.voters.extend([id]),
            ChangeKind::AddLearner => self.learners.extend([id]),
            ChangeKind::Remove | ChangeKind::Update => {}
        }
    }
}

impl Import {
    /// Reads everything except the keys, leases and users of the v3 API. `store` is the JSON of the v2 store after the entry
    /// `snapshot`, and may be empty if that is zero or etcd doesn't need it.
    pub fn new<F: StoredFile>(database: &EtcdFile<F>, store: &[u8], snapshot: SnapshotMarker) -> Result<Self, String> {
        let index = read_value(database, bucket::META, name::CONSISTENT_INDEX, read_number)?;
        let version = read_value(database, bucket::CLUSTER, name::CLUSTER_VERSION, parse_version)?;
        let has_v3_auth = read_value(database, bucket::AUTH, name::AUTH_ENABLED, |value| Some(value == [1]))?;
        let is_downgrading = read_value(database, bucket::CLUSTER, name::DOWNGRADE, |json| {
            serde_json::from_slice::<serde_json::Value>(json).ok()?.get("enabled")?.as_bool()
        })?;

        let mut state = State::empty(&StoreOptions::default());
        state.format_level = FormatLevel::LEVEL_5;
        state.origin = Some(OriginRecord { version, ..OriginRecord::default() });
        read_items(database, bucket::ALARM, |key, _| {
            if let Some(alarm) = read_alarm(key)? {
                state.alarms.set(alarm, true);
            }
            Some(())
        })?;

        let (is_current, mut configuration) = (version >= EtcdVersion::V3_6, None);
        if is_current {
            configuration =
                read_value(database, bucket::META, name::CONF_STATE, |json| serde_json::from_slice(json).ok())?;
            let members = &mut state.members;
            read_items(database, bucket::MEMBERS, |id, json| add_attributes(members, id, json))?;
            read_items(database, bucket::MEMBERS_REMOVED, |id, _| parse_id(id).map(|id| members.restore_removed(id)))?;
            configuration
                .take_if(|stored: &mut Configuration| stored.voters.iter().all(|id| members.get(*id).is_none()));
        } else if !store.is_empty() {
            let saved = parse_store(store)?;
            load_cluster(&saved, &mut state)?;
            state.store = load_keys(saved, &StoreOptions::default())?;
        } else if snapshot.index > RaftIndex::ZERO {
            let index = snapshot.index;
            return Err(damaged(format_args!("the .snap file for entry {index}, which has the members, is missing")));
        }

        let index = snapshot.index.max(RaftIndex::new(index));
        Ok(Self {
            state,
            replayed: snapshot,
            index,
            is_current,
            is_downgrading,
            has_v3_auth,
            configuration,
            after_change: None,
        })
    }

    /// Sets raft's configuration after the snapshot of [`Import::new`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_configuration(mut self, voters: &[MemberId], learners: &[MemberId]) -> Self {
        if !voters.is_empty() {
            let (voters, learners) = (voters.iter().copied().collect(), learners.iter().copied().collect());
            self.after_change =
                Some(self.configuration.replace(Configuration { voters, learners }).unwrap_or_default());
        }
        self
    }

    /// Raft's voters and learners, sorted.
    #[doc(hidden)]
    #[must_use]
    pub fn configuration(&self) -> (Vec<MemberId>, Vec<MemberId>) {
        let members = &self.state.members;
        match self.configuration.as_ref().filter(|known| !known.voters.is_empty()) {
            Some(Configuration { voters, learners }) => {
                (voters.iter().copied().collect(), learners.iter().copied().collect())
            }
            None => members.iter().map(|member| member.id).partition(|id| !members.stays_learner(*id)),
        }
    }

    /// The last entry that the state contains. etcd 3.4 records none before the first write of the v3 API.
    pub const fn index(&self) -> RaftIndex {
        self.index
    }

    /// Applies a wrapped entry, unless it is in the v2 store already or comes after [`Import::index`].
    pub fn replay(&mut self, entry: &Entry) -> Result<(), String> {
        let index = RaftIndex::new(entry.index);
        if index != self.replayed.index.next() || index > self.index {
            return Ok(());
        }

        if !self.is_current {
            if let (Some(configuration), Some(Ok(change))) = (&mut self.configuration, EtcdChange::of(entry))
                && check_change(&change, &self.state.members, 1).is_ok()
            {
                configuration.follow(&change);
            }
            replay_v2(&mut self.state, entry).map_err(|error| format!("etcd's entry {index}: {error}"))?;
        } else if EtcdChange::of(entry).is_some() && self.after_change.is_some() {
            self.configuration = self.after_change.take();
        }
        self.replayed = SnapshotMarker { index, term: Term::new(entry.term) };
        Ok(())
    }

    pub const fn members(&self) -> &Membership {
        &self.state.members
    }

    /// The facts that don't depend on the member's settings. The quota has only the size of the v2 store, whose keys count as
    /// hidden.
    #[doc(hidden)]
    #[must_use]
    pub fn facts(&self) -> Facts {
        let (State { store, auth, members, alarms, .. }, (voters, learners)) = (&self.state, self.configuration());
        let ids = members.iter().map(|member| member.id);
        Facts {
            quota: Need { needed: store.bytes() + auth.bytes(), available: u64::MAX },
            alarms: alarms.iter().map(|alarm| alarm.kind).collect(),
            hidden_keys: store.nodes(),
            stray_members: ids.filter(|id| !voters.contains(id) && !learners.contains(id)).collect(),
            ..Facts::default()
        }
    }

    #[must_use]
    pub fn overview(&self) -> Overview {
        let version = self.state.origin.map(|origin| origin.version).filter(|known| *known != EtcdVersion::default());
        Overview {
            cluster_version: version.map(|version| format!("{version}.0")).unwrap_or_default(),
            is_downgrading: self.is_downgrading,
            has_auth: self.has_v3_auth || self.state.auth.is_enabled(),
            has_v2_keys: self.state.store.has_keys(),
        }
    }

    /// Publishes the snapshot in `directory`. `progress` gets the number of bytes that were read from the database so far.
    pub fn write<F: StoredFile, M: Medium>(
        self,
        database: &EtcdFile<F>,
        identity: Identity,
        now: UnixNanos,
        directory: M,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(SnapshotMeta, ImportSummary), String> {
        let (overview, (voters, learners)) = (self.overview(), self.configuration());
        let Self { mut state, replayed: marker, index, .. } = self;
        if marker.index != index {
            return Err(damaged(format_args!("its database has entry {index}, but its log ends at {}", marker.index)));
        }

        if voters.is_empty() {
            return Err(damaged("it has no voting member"));
        }

        let origin = state.origin.get_or_insert_default();
        (origin.had_auth, origin.had_v2_keys) = (overview.has_auth, overview.has_v2_keys);
        let etcd_index = state.store.index();
        let meta = SnapshotMeta { identity, marker, etcd_index, voters, learners, items: 0, base: None, created: now };

        let mut machine = Machine::new(state, Proposals::new(identity.member, now), (marker.index, marker.term));
        let mut chunk = Vec::new();
        machine.write_head_items(&mut chunk);
        machine.store.capture_begin(HISTORY_BYTES_DEFAULT);
        let mut has_more = true;
        let chunks = std::iter::from_fn(|| {
            has_more.then(|| {
                has_more = machine.store.capture_step(&mut chunk, CHUNK_BYTES).is_more();
                std::mem::take(&mut chunk)
            })
        });

        match write_member_state(database, meta.clone(), chunks, directory, progress) {
            Ok(summary) => Ok((meta, summary)),
            Err(error) => Err(format!("etcd's database can't be imported: {error}")),
        }
    }
}

/// Reads only the keys of the v2 API, for `ringctl import`. Whatever else it can't read in etcd's files is left out.
#[doc(hidden)]
pub struct V2Keys(pub(crate) State);

impl V2Keys {
    /// `store` is the JSON of the v2 store, if etcd has saved it.
    pub fn new(store: Option<&[u8]>) -> Result<Self, String> {
        Self::with_options(store, &StoreOptions::default())
    }

    pub(crate) fn with_options(store: Option<&[u8]>, options: &StoreOptions) -> Result<Self, String> {
        let mut state = State::empty(options);
        if let Some(saved) = store.map(parse_store).transpose()? {
            // The members only decide which of their changes take an index.
            load_cluster(&saved, &mut state).ok();
            state.store = load_keys(saved, options)?;
        }
        Ok(Self(state))
    }

    /// Applies the next entry, which has etcd's form.
    pub fn replay(&mut self, entry: EntryRef<'_>) {
        replay_v2(&mut self.0, &wrap(&entry_from_record(entry))).ok();
    }

    #[must_use]
    pub fn finish(self) -> Store {
        self.0.store
    }
}

fn damaged(reason: impl Display) -> String {
    format!("etcd's state can't be imported: {reason}; start etcd again, and check this member")
}

/// Decodes a value of the database. A missing one has the default.
fn read_value<F: StoredFile, T: Default>(
    database: &EtcdFile<F>,
    bucket: &str,
    name: &str,
    decode: impl Fn(&[u8]) -> Option<T>,
) -> Result<T, String> {
    let Some(value) = database.value(bucket, name).map_err(damaged)? else { return Ok(T::default()) };
    decode(&value).ok_or_else(|| damaged(format_args!("{name} in its database is malformed")))
}

/// Passes the keys and values of a bucket to `add`, which returns `None` for a malformed item.
fn read_items<F: StoredFile>(
    database: &EtcdFile<F>,
    bucket: &str,
    mut add: impl FnMut(&[u8], &[u8]) -> Option<()>,
) -> Result<(), String> {
    let Some(mut items) = database.items(bucket).map_err(damaged)? else { return Ok(()) };
    while let Some(item) = items.next().map_err(damaged)? {
        add(item.key, item.value).ok_or_else(|| damaged(format_args!("the bucket {bucket} has a malformed item")))?;
    }
    Ok(())
}

fn parse_version(text: &[u8]) -> Option<EtcdVersion> {
    EtcdVersion::parse(str::from_utf8(text).ok()?)
}

fn parse_id(hex: &[u8]) -> Option<MemberId> {
    u64::from_str_radix(str::from_utf8(hex).ok()?, 16).ok().filter(|id| *id != 0).map(MemberId::new)
}

/// Adds a member, or a part of it: the v2 store has two nodes for each member.
pub(crate) fn add_attributes(members: &mut Membership, id: &[u8], json: &[u8]) -> Option<()> {
    #[derive(Deserialize)]
    struct Attributes {
        name: Option<String>,
        #[serde(rename = "peerURLs")]
        peer_urls: Option<Vec<String>>,
        #[serde(rename = "clientURLs")]
        client_urls: Option<Vec<String>>,
        #[serde(rename = "isLearner", default)]
        is_learner: bool,
    }

    let (id, new): (_, Attributes) = (parse_id(id)?, serde_json::from_slice(json).ok()?);
    let empty = || Member { id, name: String::new(), peer_urls: Vec::new(), client_urls: Vec::new() };
    let old = members.get(id).cloned().unwrap_or_else(empty);

    members.put(Member {
        id,
        name: new.name.unwrap_or(old.name),
        peer_urls: new.peer_urls.unwrap_or(old.peer_urls),
        client_urls: new.client_urls.unwrap_or(old.client_urls),
    });
    if new.is_learner {
        members.keep_learner(id);
    }
    Some(())
}

fn parse_store(json: &[u8]) -> Result<SavedStore, String> {
    SavedStore::parse(json).map_err(|at| damaged(format_args!("its v2 store is malformed at byte {at}")))
}

/// Loads etcd's v2 store without the keys below `/1`: the cluster below `/0`, and users and roles below `/2`.
fn load_cluster(saved: &SavedStore, state: &mut State) -> Result<(), String> {
    for node in saved.nodes.iter().filter(|node| client_path(node).is_none()) {
        let (path, value) = (node.key.0.as_slice(), node.value.0.as_slice());
        let loaded = match path.split(|&byte| byte == b'/').skip(1).take(5).collect::<Vec<_>>()[..] {
            [b"2", ..] if node.dir => state.auth.apply_from_etcd(&KeyWrite::new(WriteMethod::Put, path)).ok().map(drop),
            [b"2", ..] => state.auth.put_etcd_node(path, value).ok(),
            [b"" | b"0" | b"1", ..] if node.dir => Some(()),
            [b"0", b"members", id, b"attributes" | b"raftAttributes"] => add_attributes(&mut state.members, id, value),
            [b"0", b"removed_members", id] => parse_id(id).map(|id| state.members.restore_removed(id)),
            [b"0", b"version"] => {
                parse_version(value).map(|found| state.origin.get_or_insert_default().version = found)
            }
            _ => None,
        };
        loaded.ok_or_else(|| damaged(format_args!("{} in its v2 store is unknown or malformed", shortened(path))))?;
    }
    Ok(())
}

fn shortened(path: &[u8]) -> impl Display {
    path[..path.len().min(100)].escape_ascii()
}

/// The path that clients see, or `None` for etcd's own nodes.
fn client_path(node: &SavedNode) -> Option<&[u8]> {
    node.key.0.strip_prefix(b"/1").filter(|path| path.starts_with(b"/"))
}

fn load_item(loader: &mut Loader, class: ItemClass, rest: &[u8], record: &impl Serialize) -> Result<(), String> {
    let mut value = Vec::new();
    codec::encode_into(record, &mut value);
    loader.item(&[&[class as u8], rest].concat(), &value).map(drop).map_err(damaged)
}

fn load_keys(SavedStore { index, nodes, events, stats }: SavedStore, options: &StoreOptions) -> Result<Store, String> {
    if index.get() >= V2_INDEX_LIMIT {
        return Err(damaged("the index of its v2 store is too large"));
    }

    let mut loader = Loader::new(options);
    let stats = COUNTER_NAMES.map(|name| stats.get(name).map_or(0, |count| V2_INDEX_LIMIT.min(*count))).to_vec();
    let record = StoreRecord { index, cluster_version: "", stats, expiry_seq: etcd_expiry_seq(index.next(), 0) };
    load_item(&mut loader, ItemClass::Store, &[], &record)?;

    for node in nodes {
        let Some(EventNode { path, value, created, modified, expires_at, .. }) = client_node(&node) else { continue };
        if path.len() > PATH_BYTES_MAX {
            return Err(format!(
                "the v2 key that begins with {} is longer than ringd's limit of {PATH_BYTES_MAX} bytes: start etcd again, \
                 give the key a shorter name, and wait for etcd's next snapshot (--snapshot-count)",
                shortened(path)
            ));
        }

        let depth = path.iter().filter(|&&byte| byte == b'/').count();
        let expiry_seq = expires_at.map_or(0, |_| etcd_expiry_seq(modified, depth));
        let record = NodeRecord { created, modified, expires_at, expiry_seq, value };
        load_item(&mut loader, ItemClass::Node, path, &record)?;
    }

    // The history must end at the store's index without a gap. Watchers that need earlier events get an error.
    let newest_first = events.iter().rev().zip((1..=index.get()).rev().map(EtcdIndex::new));
    let history: Vec<_> = newest_first.map_while(|(event, index)| event_record(event, index)).collect();
    let placeholder = (history.is_empty() && index > EtcdIndex::ZERO).then(|| bookkeeping(index));
    for event in history.iter().rev().chain(&placeholder) {
        load_item(&mut loader, ItemClass::Event, &event.index.get().to_be_bytes(), event)?;
    }
    loader.finish().map_err(damaged)
}

fn client_node(node: &SavedNode) -> Option<EventNode<'_>> {
    Some(EventNode {
        path: client_path(node)?,
        dir: node.dir,
        value: (!node.dir).then_some(&node.value.0),
        created: node.created_index,
        modified: node.modified_index,
        expires_at: node.expiration.0,
    })
}

/// An event that clients don't see.
const fn bookkeeping(index: EtcdIndex) -> EventRecord<'static> {
    let (created, modified) = (EtcdIndex::ZERO, EtcdIndex::ZERO);
    let node = EventNode { path: b"/", dir: true, value: None, created, modified, expires_at: None };
    EventRecord { index, action: Action::Bookkeeping as u8, silent: true, node, prev: None, at: UnixNanos::ZERO }
}

/// Converts an event. Returns `None` if it has another index, or ringd can't hold it.
fn event_record(event: &SavedEvent, index: EtcdIndex) -> Option<EventRecord<'_>> {
    if event.node.modified_index != index {
        return None;
    }
    let Some(node) = client_node(&event.node) else { return Some(bookkeeping(index)) };

    let action = (1..).map_while(Action::from_number).find(|action| action.name() == event.action)?;
    let prev = event.prev_node.as_ref().and_then(client_node).filter(|prev| prev.path == node.path);

    // etcd doesn't save the time of an event, but the TTLs that were left at that time.
    let time = |node: &SavedNode| {
        let ttl = u64::try_from(node.ttl).ok()?.checked_mul(1_000_000_000)?;
        node.expiration.0?.get().checked_sub(ttl).map(UnixNanos::new)
    };
    let at = time(&event.node).or_else(|| time(event.prev_node.as_ref()?)).unwrap_or_default();

    let is_usable = node.path.len() <= PATH_BYTES_MAX && (prev.is_some() || !action.removes());
    is_usable.then_some(EventRecord { index, action: action as u8, silent: event.refresh, node, prev, at })
}
