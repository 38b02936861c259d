//! Membership changes in etcd's log.
//!
//! The wrapped form is a `ConfChange` as ringd would write it, with etcd's bytes in an additional field. raft and the tools
//! read the former. The effect on the member list follows from the latter.

use ringd_storage::ids::{MemberId, UnixNanos};
use ringd_storage::payload::protobuf::{Malformed, push_bytes, push_message, push_number};
use ringd_storage::payload::{ProposalId, codec};
use serde::Deserialize;
use serde_json::json;

use super::encode::request_id;
use super::fields::Message;
use super::request::DecodeError;
use super::wrap::Stamp;
use crate::cluster::membership::{Member, MemberChange, Membership};
use crate::raft::entries::{Entry, EntryType};

/// The field of a wrapped change that has etcd's bytes.
const ORIGINAL: usize = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Add,
    AddLearner,
    Promote,
    Remove,
    /// Changes the peer URLs, but not raft's configuration.
    Update,
}

/// A requested change. etcd checks it when it applies the entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdChange {
    pub kind: ChangeKind,
    /// Has only the ID in a promotion or a removal.
    pub member: Member,
    /// Whether the member's record calls it a learner.
    pub is_learner: bool,
}

/// The JSON in the context of a change.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Context {
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
    is_learner: bool,
    is_promote: bool,
}

impl EtcdChange {
    /// Decodes a wrapped entry. `None` if it isn't a membership change of etcd.
    #[must_use]
    pub fn of(entry: &Entry) -> Option<Result<Self, DecodeError>> {
        match entry.get_entry_type() {
            EntryType::EntryNormal => None,
            EntryType::EntryConfChange => original(&entry.data).map(Self::decode),
            // etcd changes one member at a time.
            EntryType::EntryConfChangeV2 => original(&entry.data).map(|_| Err(DecodeError::UnknownChange)),
        }
    }

    /// Decodes etcd's `ConfChange`.
    ///
    /// # Errors
    /// The change is unknown or malformed.
    pub fn decode(data: &[u8]) -> Result<Self, DecodeError> {
        let change = Message::<4>::read(data)?;
        let context: Context = match change.bytes(4)? {
            [] => Context::default(),
            json => serde_json::from_slice(json).map_err(|_| Malformed("the JSON of a member is invalid"))?,
        };

        let kind = match change.choice(2)? {
            0 if context.is_promote => ChangeKind::Promote,
            0 => ChangeKind::Add,
            1 => ChangeKind::Remove,
            2 => ChangeKind::Update,
            3 => ChangeKind::AddLearner,
            _ => return Err(DecodeError::UnknownChange),
        };
        let member = Member {
            id: MemberId::new(change.unsigned(3)?),
            name: context.name,
            peer_urls: context.peer_urls.unwrap_or_default(),
            client_urls: context.client_urls.unwrap_or_default(),
        };
        Ok(Self { kind, member, is_learner: context.is_learner })
    }

    pub(crate) fn into_request(self) -> MemberChange {
        let Self { kind, member, .. } = self;
        match kind {
            ChangeKind::Add => MemberChange::Add(member),
            ChangeKind::AddLearner => MemberChange::AddLearner(member),
            ChangeKind::Promote => MemberChange::Promote(member.id),
            ChangeKind::Remove => MemberChange::Remove(member.id),
            ChangeKind::Update => MemberChange::Update { id: member.id, peer_urls: member.peer_urls },
        }
    }
}

/// The wrapped entry for a client's change, which waits for the proposal `id`.
pub(crate) fn translate_change(change: &MemberChange, members: &Membership, id: ProposalId) -> Vec<u8> {
    let (kind, member, mut context) = match change {
        MemberChange::Add(member) => (0, member.id, json!({ "peerURLs": member.peer_urls })),
        MemberChange::AddLearner(member) => (3, member.id, json!({ "peerURLs": member.peer_urls, "isLearner": true })),
        MemberChange::Promote(id) => (0, *id, json!({ "isPromote": true })),
        MemberChange::Remove(id) => (1, *id, json!({})),
        // etcd replaces both attributes.
        MemberChange::Update { id, peer_urls } => {
            (2, *id, json!({ "peerURLs": peer_urls, "isLearner": members.stays_learner(*id) }))
        }
    };
    context["id"] = member.get().into();

    let mut data = Vec::new();
    push_number(&mut data, 1, request_id(id));
    push_number(&mut data, 2, kind);
    push_number(&mut data, 3, member.get());
    push_bytes(&mut data, 4, context.to_string().as_bytes());
    Stamp { id, at: UnixNanos::ZERO, client: &[] }.append_to(&mut data);
    wrap_change(&data)
}

/// The proposal of a wrapped change. Its origin is 0 if an etcd member has made it.
pub(super) fn proposal_of(entry: &Entry) -> ProposalId {
    Stamp::of(original(&entry.data).unwrap_or_default()).id
}

/// The wrapped form of etcd's change `data`.
pub(super) fn wrap_change(data: &[u8]) -> Vec<u8> {
    let (mut kind, mut member, mut record) = (0, 0, Vec::new());
    if let Ok(change) = EtcdChange::decode(data) {
        member = change.member.id.get();
        kind = match change.kind {
            ChangeKind::Add | ChangeKind::Promote | ChangeKind::Update => 0,
            ChangeKind::Remove => 1,
            ChangeKind::AddLearner => 2,
        };
        if matches!(change.kind, ChangeKind::Add | ChangeKind::AddLearner) {
            codec::encode_into(&change.member.record(), &mut record);
        }
    }

    let mut wrapped = Vec::new();
    push_number(&mut wrapped, 2, kind);
    // Followers refuse entries for the member 0. etcd logs such a request of a client, and then rejects it.
    push_number(&mut wrapped, 3, if member == 0 { u64::MAX } else { member });
    push_bytes(&mut wrapped, 4, &record);
    push_message(&mut wrapped, ORIGINAL as u8, data);
    wrapped
}

/// etcd's bytes in a wrapped change. `None` for a change of ringd.
pub(super) fn original(wrapped: &[u8]) -> Option<&[u8]> {
    Message::<ORIGINAL>::read(wrapped).ok()?.get(ORIGINAL)?.bytes().ok()
}
