//! Writes the state after one entry in etcd's formats, in slices while the state continues to change. With such a checkpoint,
//! etcd doesn't need its log up to that entry.

use std::collections::BTreeSet;
use std::time::Duration;

use ringd_storage::etcd::schema::{name, push_alarm};
use ringd_storage::etcd::snap::EtcdSnapshot;
use ringd_storage::ids::MemberId;
use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::payload::origin::EtcdVersion;
use serde_json::{Value, json};

use super::store_json::StoreWriter;
use crate::cluster::membership::{Member, Membership};
use crate::state::machine::Machine;
use crate::step::Step;
use crate::v2::auth::V2Auth;
use crate::v2::{NodeId, NodeRef, NodeView, StateId, Store};
use crate::v3::{ClusterItems, Export, Mvcc, NeededValues, Replaced};

/// Approximate size of a slice of the v2 store.
const SLICE_BYTES: usize = if cfg!(test) { 200 } else { 32 << 10 };
/// A log of this size gets a checkpoint, regardless of the number of its entries.
const LOG_BYTES_MAX: u64 = 256 << 20;
/// A checkpoint writes the whole state. Above [`SMALL_STATE_BYTES`], it waits until the log has this fraction of that size.
const STATE_DIVISOR: u64 = 4;
const SMALL_STATE_BYTES: u64 = 16 << 20;

/// Whether etcd's log needs a checkpoint, with this number of entries and bytes since the last one.
#[must_use]
pub const fn is_due(entries: u64, log_bytes: u64, snapshot_count: u64, state_bytes: u64) -> bool {
    let is_long = entries >= snapshot_count || entries > 0 && log_bytes >= LOG_BYTES_MAX;
    is_long && log_bytes >= state_bytes.saturating_sub(SMALL_STATE_BYTES) / STATE_DIVISOR
}

/// The time for which etcd's database may lack a change. Checkpoints that are due only by this time write less than 1 MiB/s.
#[doc(hidden)]
#[must_use]
pub const fn age_max(state_bytes: u64) -> Duration {
    Duration::from_secs(20 + (state_bytes >> 20))
}

/// Raft's voters and learners.
type Configuration = (Vec<MemberId>, Vec<MemberId>);

/// The version of the cluster in a trial, if etcd has decided it.
fn trial_version(machine: &Machine) -> Option<EtcdVersion> {
    Some(machine.origin.filter(|origin| !origin.is_taken_over && origin.version >= EtcdVersion::V3_4)?.version)
}

/// Starts the file of `snapshot save`. In a trial, it is the database of a checkpoint.
pub(crate) fn begin_download(machine: &Machine, configuration: &Configuration) -> Export {
    let items = match trial_version(machine) {
        Some(version) => cluster_items(machine, configuration, version),
        None => ClusterItems::for_any_version(machine.applied_term),
    };
    machine.mvcc.begin_download(machine.applied, items)
}

/// A checkpoint in progress. It keeps old versions and nodes in memory until [`Checkpoint::end`].
pub struct Checkpoint {
    snapshot: EtcdSnapshot,
    database: Export,
    writer: StoreWriter,
    nodes: StateId,
    /// The next child of each open directory. Empty when the v2 store is complete.
    next: Vec<Option<NodeId>>,
}

impl Checkpoint {
    /// Starts a checkpoint after the last applied entry, with raft's configuration. Returns `None` outside of a trial, and if the
    /// caller has to try again later.
    pub(crate) fn begin(machine: &mut Machine, configuration: Configuration) -> Option<Self> {
        let version = trial_version(machine)?;
        if machine.is_unfinished() || configuration.0.is_empty() {
            return None;
        }

        let marker = SnapshotMarker { index: machine.applied, term: machine.applied_term };
        let database = machine.mvcc.begin_checkpoint(marker.index, cluster_items(machine, &configuration, version));
        let (voters, learners) = configuration;
        let snapshot = EtcdSnapshot { marker, voters, learners, store: Vec::new() };

        let mut writer = StoreWriter::begin(&machine.store);
        write_cluster(&machine.members, version, &mut writer);
        write_auth(&machine.auth, &mut writer);
        writer.internal("/1", None);

        let nodes = machine.store.freeze(u64::MAX);
        let next = vec![machine.store.frozen(nodes).and_then(first_child)];
        Some(Self { snapshot, database, writer, nodes, next })
    }

    /// The size of the database and of the v2 store. It is known when the first slice has produced output.
    pub const fn bytes(&self) -> u64 {
        self.database.bytes() + self.snapshot.store.len() as u64
    }

    /// The content of the `.snap` file. It is complete when the first slice has produced output.
    #[doc(hidden)]
    pub const fn snapshot(&self) -> &EtcdSnapshot {
        &self.snapshot
    }

    /// The values that must be provided before the next slice. They must not be damaged.
    pub const fn needed(&mut self) -> &mut NeededValues {
        self.database.needed()
    }

    /// Processes the next slice, and appends its part of the database to `out`.
    ///
    /// # Errors
    /// [`Replaced`].
    pub fn step(&mut self, store: &Store, mvcc: &Mvcc, out: &mut Vec<u8>) -> Result<Step, Replaced> {
        if self.next.is_empty() {
            return self.database.step(mvcc, out);
        }

        self.write_nodes(store.frozen(self.nodes).ok_or(Replaced)?);
        if self.next.is_empty() {
            self.snapshot.store = self.writer.finish();
        }
        Ok(Step::More)
    }

    /// Ends or abandons the checkpoint. After the last slice, the result is the content of the `.snap` file.
    pub fn end(self, store: &mut Store) -> EtcdSnapshot {
        store.thaw(self.nodes);
        self.snapshot
    }

    fn write_nodes(&mut self, root: NodeRef<'_>) {
        let limit = self.writer.bytes() + SLICE_BYTES;
        while let Some(next) = self.next.last_mut().filter(|_| self.writer.bytes() < limit) {
            let Some(node) = next.map(|id| root.other(id)) else {
                self.writer.end_directory();
                self.next.pop();
                continue;
            };

            let in_file = node.version_in_file();
            let found = self.database.needed().take_found(in_file.as_ref());
            if let (Some(version), None) = (&in_file, &found) {
                return self.database.needed().request(version);
            }

            let value = found.as_ref().map(|found| found.node_parts().2).or(node.value());
            self.writer.node(&NodeView { value, ..node.view(&[b"/1", &*node.key()].concat()) });
            *next = node.next_sibling().map(|sibling| sibling.id());
            if node.is_dir() {
                self.next.push(first_child(node));
            }
        }
    }
}

fn first_child(directory: NodeRef<'_>) -> Option<NodeId> {
    directory.children().next().map(|child| child.id())
}

fn cluster_items(machine: &Machine, (voters, learners): &Configuration, version: EtcdVersion) -> ClusterItems {
    let mut items = ClusterItems::default();
    items.cluster.push((name::CLUSTER_VERSION.into(), format!("{version}.0").into()));
    items.removed.extend(machine.members.removed().map(|id| (hex(id).into(), "removed".into())));

    for member in machine.members.iter() {
        let ([urls, role], [name, clients]) = attributes(&machine.members, member);
        let json = object(&[("id", json!(member.id.get())), urls, role, name, clients]);
        items.members.push((hex(member.id).into(), json.into()));
    }

    for alarm in machine.alarms.iter() {
        let mut key = Vec::new();
        push_alarm(alarm, &mut key);
        items.alarms.push((key, Vec::new()));
    }

    // An older etcd wouldn't update these items, and a newer one would trust them after an upgrade.
    if version >= EtcdVersion::V3_5 {
        let [voters, learners] = [voters, learners].map(BTreeSet::from_iter);
        let fields = [("voters", json!(voters)), ("learners", json!(learners)), ("auto_leave", json!(false))];
        items.meta.push((name::CONF_STATE.into(), object(&fields).into()));
        items.meta.push((name::TERM.into(), machine.applied_term.get().to_be_bytes().into()));
        items.keeps_deletions = true;
    }
    if version >= EtcdVersion::V3_6 {
        items.meta.push((name::STORAGE_VERSION.into(), format!("{version}.0").into()));
    }
    items
}

type Field = (&'static str, Value);

/// The attributes of a member for raft, and those that it publishes.
fn attributes(members: &Membership, member: &Member) -> ([Field; 2], [Field; 2]) {
    (
        [("peerURLs", json!(member.peer_urls)), ("isLearner", json!(members.stays_learner(member.id).then_some(true)))],
        [("name", json!(member.name)), ("clientURLs", json!(member.client_urls))],
    )
}

/// A JSON object as etcd writes it: in this order, and without empty fields.
fn object(fields: &[Field]) -> String {
    let present = fields.iter().filter(|(_, value)| ![Value::Null, json!(""), json!([])].contains(value));
    let fields: Vec<_> = present.map(|(name, value)| format!("\"{name}\":{value}")).collect();
    format!("{{{}}}", fields.join(","))
}

fn hex(id: MemberId) -> String {
    format!("{:x}", id.get())
}

fn write_cluster(members: &Membership, version: EtcdVersion, writer: &mut StoreWriter) {
    writer.internal("/0", None);
    writer.internal("/0/version", Some(&format!("{version}.0")));

    writer.internal("/0/members", None);
    for member in members.iter() {
        let path = format!("/0/members/{}", hex(member.id));
        let (for_raft, published) = attributes(members, member);
        writer.internal(&path, None);
        writer.internal(&format!("{path}/raftAttributes"), Some(&object(&for_raft)));
        writer.internal(&format!("{path}/attributes"), Some(&object(&published)));
        writer.end_directory();
    }
    writer.end_directory();

    writer.internal("/0/removed_members", None);
    members.removed().for_each(|id| writer.internal(&format!("/0/removed_members/{}", hex(id)), Some("")));
    writer.end_directory();
    writer.end_directory();
}

fn write_auth(auth: &V2Auth, writer: &mut StoreWriter) {
    let mut open: Vec<String> = Vec::new();
    for (path, value) in auth.etcd_nodes() {
        while open.pop_if(|directory| !path.starts_with(&*directory)).is_some() {
            writer.end_directory();
        }

        writer.internal(&path, value.as_ref().map(ToString::to_string).as_deref());
        if value.is_none() {
            open.push(path);
        }
    }
    open.iter().for_each(|_| writer.end_directory());
}

#[cfg(test)]
mod tests;
