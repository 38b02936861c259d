//! Translates a log entry into the changes that it made, or into the reason why it changed nothing. Both key spaces use
//! the same form.

use std::borrow::Cow;

use crate::cluster::membership::Membership;
use crate::history::replay::{Basis, Certainty, ReplayedEntry, deleted_ranges};
use crate::outcome::compat::ProposalOutcome;
use crate::v2::{Action, NodeView};
use crate::v3::{Body, KeyValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_storage::ids::{LeaseId, MemberId, UnixNanos};
use ringd_storage::log::record::{EntryKind, Record};
use ringd_storage::payload::client::Client;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::v3::{Compare, Op, Operand, Relation, Txn, Write};
use ringd_storage::payload::v3_auth::Change as AuthChange;
use ringd_storage::payload::{KeyWrite, WriteMethod};
use ringd_values::objects::Object;
use serde_json::{Map, Value, json};

use super::describe;
use super::describe_etcd::readable;
use super::text::instant;

/// The fields that stand for a damaged new and previous value.
const DAMAGE_MARKS: [&str; 2] = ["valueDamaged", "prevValueDamaged"];
/// The fields that stand for a new and a previous value that the files don't have.
#[doc(hidden)]
pub const UNKNOWN_MARKS: [&str; 2] = ["valueUnknown", "prevValueUnknown"];
/// The fields that mark a change which was only requested, and one whose request may well have failed.
#[doc(hidden)]
pub const REQUEST_MARKS: [&str; 2] = ["request", "undecided"];
/// The field that marks a [restore](LoggedChange::is_restore).
#[doc(hidden)]
pub const RESTORED: &str = "restored";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ApiVersion {
    /// Paths of the v2 API.
    V2,
    /// Keys of the v3 API.
    V3,
}

/// The number that the API gives to a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryPosition {
    /// An index of the v2 API.
    Index(u64),
    /// A revision of the v3 API.
    Revision(u64),
    /// The entry changed no key.
    Nowhere,
}

/// The log entry of a change, with its client.
#[derive(Clone, Copy, Debug)]
pub struct EntryContext<'s> {
    /// The raft index of the entry.
    pub raft: u64,
    pub term: u64,
    /// `None` for raft's own entries, membership changes, and proposals of etcd members.
    pub at: Option<UnixNanos>,
    /// The member that proposed the entry.
    pub member: Option<MemberId>,
    pub user: &'s str,
    pub client: Client<'s>,
    pub is_committed: bool,
    /// The size of the entry's data and context.
    pub bytes: usize,
}

/// A change, or a refused request.
#[derive(Clone, Debug)]
pub struct LoggedChange<'s> {
    pub position: HistoryPosition,
    /// `None` if the change affects no key, such as a change of members.
    pub api: Option<ApiVersion>,
    pub action: Cow<'s, str>,
    /// Empty if the change affects no key.
    pub key: Cow<'s, [u8]>,
    /// The new value. `None` for directories, deleted keys, refused v3 requests, and changes that affect no key.
    pub value: Option<&'s [u8]>,
    /// The previous value.
    pub before: Option<Cow<'s, [u8]>>,
    pub is_dir: bool,
    pub removes: bool,
    /// In seconds.
    pub ttl: Option<u64>,
    pub lease: Option<LeaseId>,
    /// The directory whose deletion also deleted this key.
    pub removed_directory: Option<&'s [u8]>,
    /// For a refused request: the error code of the v2 API, if there is one, and the reason.
    pub refused: Option<(Option<u16>, String)>,
    /// Details of changes that affect no key, and the marks of values that are missing because they are damaged.
    pub details: Map<String, Value>,
}

impl<'s> LoggedChange<'s> {
    fn new(api: Option<ApiVersion>, position: HistoryPosition, action: &'s str, key: &'s [u8]) -> Self {
        Self {
            position,
            api,
            action: action.into(),
            key: key.into(),
            value: None,
            before: None,
            is_dir: false,
            removes: false,
            ttl: None,
            lease: None,
            removed_directory: None,
            refused: None,
            details: Map::new(),
        }
    }

    /// Whether the new or the previous value is missing because it is damaged.
    #[must_use]
    pub fn has_damaged_value(&self) -> bool {
        DAMAGE_MARKS.iter().any(|mark| self.details.contains_key(*mark))
    }

    /// Whether a value is damaged or unknown. A comparison of the values would look like a creation or a deletion.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_value(&self) -> bool {
        self.has_damaged_value() || UNKNOWN_MARKS.iter().any(|mark| self.details.contains_key(*mark))
    }

    /// Whether a restore has written an object that a kube-apiserver had stored. Its field managers had no part in that.
    #[doc(hidden)]
    #[must_use]
    pub fn is_restore(&self) -> bool {
        self.details.contains_key(RESTORED)
    }

    /// Adds the mark of a restore. The caller has checked the entry with [`is_from_restore`].
    pub(super) fn mark_restore(&mut self) {
        let value = self.value.filter(|value| Some(*value) != self.before.as_deref());
        if value
            .and_then(|value| Object::read(&self.key, value))
            .is_some_and(|object| object.is_opaque() || object.has_uid())
        {
            self.details.insert(RESTORED.to_owned(), true.into());
        }
    }

    /// The state before this change of `step`, as `--at` accepts it.
    #[doc(hidden)]
    #[must_use]
    pub fn moment_before(&self, step: &ReplayedEntry) -> String {
        match self.position {
            HistoryPosition::Index(index) => (index - 1).to_string(),
            HistoryPosition::Revision(revision) => format!("rev:{}", revision - 1),
            HistoryPosition::Nowhere => format!("raft:{}", step.index().get() - 1),
        }
    }

    /// All fields as a JSON object.
    pub fn object(&self, context: &EntryContext<'_>, members: &Membership) -> Map<String, Value> {
        let mut object = Map::new();
        let mut put = |name: &str, value: Value| drop(object.insert(name.to_owned(), value));
        match self.position {
            HistoryPosition::Index(index) => put("index", index.into()),
            HistoryPosition::Revision(revision) => put("revision", revision.into()),
            HistoryPosition::Nowhere => {}
        }

        if let Some(at) = context.at {
            put("time", instant(at).into());
        }
        put("action", (*self.action).into());
        let key = Some(&*self.key).filter(|key| !key.is_empty());
        let texts = [
            ("key", key),
            ("value", self.value),
            ("prevValue", self.before.as_deref()),
            ("directory", self.removed_directory),
        ];

        for (name, bytes) in texts {
            if let Some(bytes) = bytes {
                put_text(&mut object, name, bytes);
            }
        }

        let mut put = |name: &str, value: Value| drop(object.insert(name.to_owned(), value));
        if self.is_dir {
            put("dir", true.into());
        }
        if let Some(ttl) = self.ttl {
            put("ttl", ttl.into());
        }
        if let Some(lease) = self.lease {
            put("lease", format!("{:016x}", lease.get()).into());
        }
        self.details.iter().for_each(|(name, value)| put(name, value.clone()));
        // A change from etcd's database may have no entry.
        if context.raft > 0 {
            put("raft", context.raft.into());
            put("term", context.term.into());
        }
        if let Some(id) = context.member {
            put("member", member_name(id, members).into());
        }
        let client = context.client.address.map_or_else(String::new, |address| address.to_string());
        let trace = context.client.trace.map_or_else(String::new, |trace| trace.to_string());
        let origin =
            [("user", context.user), ("client", &client), ("program", context.client.program), ("trace", &trace)];
        for (name, text) in origin {
            if !text.is_empty() {
                put(name, text.into());
            }
        }

        if !context.is_committed {
            put("committed", false.into());
        }
        if let Some((code, why)) = &self.refused {
            put("refused", code.map_or_else(|| json!({"cause": why}), |code| json!({"code": code, "cause": why})));
        }
        object
    }
}

/// Adds a text field. Bytes that are not UTF-8 are added as `<name>Base64`.
pub fn put_text(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => drop(object.insert(name.to_owned(), text.into())),
        Err(_) => put_base64(object, name, bytes),
    }
}

/// Adds the field `<name>Base64`.
pub fn put_base64(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    object.insert(format!("{name}Base64"), STANDARD.encode(bytes).into());
}

/// The name of the member, or its ID if it has no name.
pub fn member_name(id: MemberId, members: &Membership) -> String {
    let name = members.get(id).map(|member| member.name.clone());
    name.filter(|name| !name.is_empty()).unwrap_or_else(|| id.to_string())
}

/// Whether an etcd member has made the proposal. etcd records neither the member nor the time.
fn is_from_etcd(proposal: Option<&Proposal<'_>>) -> bool {
    proposal.is_some_and(|proposal| proposal.id.origin.get() == 0 && proposal.at == UnixNanos::ZERO)
}

pub fn entry_context(step: &ReplayedEntry) -> EntryContext<'_> {
    let (entry, proposal) = (step.entry(), step.decode_proposal().map(readable));
    let is_normal = entry.kind == EntryKind::Normal;
    let client = if is_normal { Client::decode(entry.context) } else { None }.unwrap_or_default();
    let by = match &proposal {
        Some(Proposal { command: Command::V3By { by, .. }, .. }) => by.user,
        _ => client.user,
    };
    EntryContext {
        raft: entry.index.get(),
        term: entry.term.get(),
        at: step.asked_at().filter(|_| !is_from_etcd(proposal.as_ref())),
        member: proposal.as_ref().filter(|proposal| !is_from_etcd(Some(proposal))).map(|proposal| proposal.id.origin),
        user: by,
        client,
        is_committed: step.is_committed,
        bytes: entry.data.len() + entry.context.len(),
    }
}

/// The changes of an entry. A refused request also counts as a change.
pub fn changes(step: &ReplayedEntry) -> Vec<LoggedChange<'_>> {
    let proposal = step.decode_proposal().map(readable);
    let command = proposal.as_ref().map(|proposal| &proposal.command);
    let mut changes = Vec::new();
    for event in step.done.events.iter().filter(|event| event.action != Action::Bookkeeping) {
        let (node, prev) = (event.node(), event.prev());
        let action = if event.silent { "refresh" } else { event.action.name() };
        let removes = event.action.removes();
        let is_missing = |node: NodeView<'_>| !node.dir && node.value.is_none();
        changes.push(LoggedChange {
            value: node.value.filter(|_| !removes),
            before: prev.and_then(|prev| prev.value).map(Cow::from),
            is_dir: node.dir,
            removes,
            details: damage(!removes && is_missing(node), prev.is_some_and(is_missing)),
            ttl: node.expires_at.filter(|_| !removes && !is_from_etcd(proposal.as_ref())).map(|end| {
                // Whole seconds, rounded up, as etcd reports a TTL.
                end.nanos_since(event.at).div_ceil(1_000_000_000)
            }),
            ..LoggedChange::new(Some(ApiVersion::V2), HistoryPosition::Index(event.index.get()), action, node.key)
        });
    }

    let write = match command {
        Some(Command::V3(write) | Command::V3By { write, .. }) => Some(write),
        _ => None,
    };

    for event in &step.done.changes {
        let (now, prev) =
            (event.kv.parts(), event.prev.as_ref().filter(|prev| Certainty::of(prev) < Certainty::Undecided));
        let is_known = Certainty::of(&event.kv) < Certainty::Unknown;
        let mut details = damage(is_known && !event.kv.is_in_memory(), !prev.is_none_or(KeyValue::is_in_memory));
        details.extend(marks(UNKNOWN_MARKS, [!is_known, prev.is_none() && event.prev.is_some()]));

        let action = match write {
            Some(Write::LeaseExpire { .. }) => "expire",
            _ if event.deleted => "delete",
            _ => "put",
        };
        changes.push(LoggedChange {
            value: (!event.deleted && event.kv.is_in_memory()).then_some(now.value),
            before: prev.filter(|prev| prev.is_in_memory()).map(|prev| prev.parts().value.into()),
            details,
            removes: event.deleted,
            lease: Some(now.lease).filter(|lease| *lease != LeaseId::NONE),
            ..LoggedChange::new(
                Some(ApiVersion::V3),
                HistoryPosition::Revision(now.mod_revision.get()),
                action,
                now.key,
            )
        });
    }

    if is_from_restore(step, command) {
        changes.iter_mut().for_each(LoggedChange::mark_restore);
    }

    let is_request = matches!(step.basis, Basis::Request { .. });
    let refused = match step.basis {
        Basis::Refusal(why) => Some((None, why.to_owned())),
        _ => rejection(step.done.outcome.as_ref(), changes.is_empty()),
    };
    match (command, refused) {
        (Some(Command::Keys(write)), refused) if refused.is_some() || is_request => {
            changes.push(LoggedChange {
                value: Some(write.value).filter(|value| !value.is_empty()),
                is_dir: write.dir,
                removes: is_request && write.method == WriteMethod::Delete,
                refused,
                ..LoggedChange::new(Some(ApiVersion::V2), HistoryPosition::Nowhere, requested_action(write), write.path)
            });
        }
        (Some(Command::V3(write) | Command::V3By { write, .. }), Some(refused)) if names_keys(write) => {
            let (action, keys) = requested_keys(write);
            changes.extend(keys.into_iter().map(|key| LoggedChange {
                refused: Some(refused.clone()),
                ..LoggedChange::new(Some(ApiVersion::V3), HistoryPosition::Nowhere, action, key)
            }));
        }
        (_, refused) => changes.extend(change_without_key(step, command, refused)),
    }

    if let Basis::Request { is_decided } = step.basis {
        // The range may also have keys that the files don't know.
        changes.extend(write.into_iter().flat_map(deleted_ranges).map(|range| {
            let mut change =
                LoggedChange::new(Some(ApiVersion::V3), HistoryPosition::Nowhere, "delete-range", range.key);
            put_text(&mut change.details, "rangeEnd", range.end);
            LoggedChange { removes: true, ..change }
        }));
        for change in &mut changes {
            change.position = HistoryPosition::Nowhere;
            change.details.extend(marks(REQUEST_MARKS, [true, !is_decided]));
        }
    }
    changes
}

/// Whether an entry has the transaction with which ringctl and the console restore keys. Their other writes have other forms.
pub(super) fn is_from_restore(step: &ReplayedEntry, command: Option<&Command<'_>>) -> bool {
    let Some(Command::V3(Write::Txn(txn)) | Command::V3By { write: Write::Txn(txn), .. }) = command else {
        return false;
    };
    let is_guarded_put = |(compare, op): (&Compare<'_>, &Op<'_>)| {
        matches!((compare.relation, compare.operand), (Relation::Equal, Operand::ModRevision(_)))
            && matches!(op, Op::Put(put) if put.key == compare.range.key && !put.ignore_lease)
    };

    let program = Client::decode(step.entry().context).unwrap_or_default().program;
    ["ringctl/", "Mozilla/"].iter().any(|name| program.starts_with(name))
        && txn.failure.is_empty()
        && txn.compares.len() == txn.success.len()
        && txn.compares.iter().zip(&txn.success).all(is_guarded_put)
}

fn marks(names: [&str; 2], are_set: [bool; 2]) -> impl Iterator<Item = (String, Value)> {
    names.into_iter().zip(are_set).filter(|(_, is_set)| *is_set).map(|(name, _)| (name.to_owned(), true.into()))
}

/// The details of a change whose new or previous value couldn't be read from its snapshot.
pub(super) fn damage(is_damaged: bool, was_damaged: bool) -> Map<String, Value> {
    marks(DAMAGE_MARKS, [is_damaged, was_damaged]).collect()
}

/// The action of the event that this write would have caused.
const fn requested_action(write: &KeyWrite<'_>) -> &'static str {
    let is_conditional = write.prev_value.is_some() || write.prev_index.get() != 0;
    match (write.method, write.prev_exist) {
        _ if write.refresh => "refresh",
        (WriteMethod::Delete, _) if is_conditional => "compareAndDelete",
        (WriteMethod::Delete, _) => "delete",
        (WriteMethod::Post, _) | (WriteMethod::Put, Some(false)) => "create",
        (WriteMethod::Put, _) if is_conditional => "compareAndSwap",
        (WriteMethod::Put, Some(true)) => "update",
        (WriteMethod::Put, None) => "set",
    }
}

/// The action and the keys that a v3 request names.
fn requested_keys<'s>(write: &Write<'s>) -> (&'static str, Vec<&'s [u8]>) {
    match write {
        Write::Put(put) => ("put", vec![put.key]),
        Write::DeleteRange(delete) => ("delete", vec![delete.range.key]),
        Write::Txn(txn) => {
            let mut keys = Vec::new();
            add_txn_keys(txn, &mut keys);
            ("txn", keys)
        }
        _ => ("", Vec::new()),
    }
}

/// Adds the keys that the transaction compares, and those that it writes if the comparisons hold.
fn add_txn_keys<'s>(txn: &Txn<'s>, keys: &mut Vec<&'s [u8]>) {
    keys.extend(txn.compares.iter().map(|compare| compare.range.key));
    for op in &txn.success {
        match op {
            Op::Put(put) => keys.push(put.key),
            Op::DeleteRange(delete) => keys.push(delete.range.key),
            Op::Txn(nested) => add_txn_keys(nested, keys),
            Op::Range(_) => {}
        }
    }
    let mut seen = std::collections::BTreeSet::new();
    keys.retain(|key| seen.insert(*key));
}

/// The reason why a request had no effect.
fn rejection(outcome: Option<&ProposalOutcome>, did_nothing: bool) -> Option<(Option<u16>, String)> {
    Some(match outcome? {
        ProposalOutcome::V2(Err(error)) => {
            let cause = String::from_utf8_lossy(&error.cause);
            (
                Some(error.code as u16),
                format!("{} {cause}", debug_name_as_words(&format!("{:?}", error.code))).trim().to_owned(),
            )
        }
        ProposalOutcome::Auth(Err(rejection)) => (None, debug_name_as_words(&format!("{rejection:?}"))),
        ProposalOutcome::Members(Err(rejection)) => (None, rejection.to_string()),
        ProposalOutcome::V3(Err(rejection)) => (None, debug_name_as_words(&format!("{rejection:?}"))),
        ProposalOutcome::V3(Ok(response))
            if did_nothing && matches!(response.body, Body::Txn { succeeded: false, .. }) =>
        {
            (None, "compare failed".to_owned())
        }
        _ => return None,
    })
}

/// Turns a name such as `CompareFailed` into `compare failed`.
fn debug_name_as_words(name: &str) -> String {
    let mut text = String::with_capacity(name.len() + 4);
    for (at, c) in name.char_indices() {
        let begins = c.is_ascii_uppercase() && at > 0 && name.as_bytes()[at - 1].is_ascii_lowercase();
        text.push_str(if begins { " " } else { "" });
        text.push(c.to_ascii_lowercase());
    }
    text
}

/// Whether [`requested_keys`] returns the keys of this write.
const fn names_keys(write: &Write<'_>) -> bool {
    matches!(write, Write::Put(_) | Write::DeleteRange(_) | Write::Txn(_))
}

/// Describes changes of members, users, roles and alarms, compactions, and refused requests for leases.
fn change_without_key<'s>(
    step: &'s ReplayedEntry,
    command: Option<&Command<'_>>,
    refused: Option<(Option<u16>, String)>,
) -> Option<LoggedChange<'s>> {
    let is_shown = match command {
        None => step.entry().kind != EntryKind::Normal,
        Some(Command::V3(write) | Command::V3By { write, .. }) => match write {
            Write::Auth(change) => !matches!(change, AuthChange::Login { .. }),
            Write::Compact { .. } => true,
            _ => refused.is_some(),
        },
        Some(command) => {
            matches!(command, Command::Auth(_) | Command::UpdateMember(_) | Command::Alarm { .. } | Command::Takeover)
        }
    };
    if !is_shown {
        return None;
    }

    let mut details = describe::record(&Record::Entry(step.entry()));
    for known in ["type", "term", "index", "at", "origin", "seq", "by", "format"] {
        details.shift_remove(known);
    }

    // The field `user` names the user who made the change.
    if let Some(user) = details.shift_remove("user") {
        details.insert("changedUser".to_owned(), user);
    }

    let action = details.shift_remove("command").and_then(|name| name.as_str().map(str::to_owned)).unwrap_or_default();
    Some(LoggedChange {
        action: action.into(),
        refused,
        details,
        ..LoggedChange::new(None, HistoryPosition::Nowhere, "", b"")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_are_formatted_as_words() {
        assert_eq!(debug_name_as_words("CompareFailed"), "compare failed");
        assert_eq!(debug_name_as_words("Auth(RootWithoutRole)"), "auth(root without role)");
    }
}
