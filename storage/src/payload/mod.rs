//! The payloads of log entries (replicated commands) and of snapshot items. `FORMAT.md` documents their bytes.
//!
//! These types only contain data. `src/core` implements the commands.
//!
//! - The position of a variant or field in its type is part of the format: append new ones, and never reorder them.
//! - A command contains everything that its result depends on, such as the time, so that all members get the same result.
//!
//! It may use `io::medium` and `log::record`.

use serde::{Deserialize, Serialize};

use self::codec::CodecError;
use crate::ids::{EtcdIndex, MemberId, RaftIndex, UnixNanos};

pub mod client;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod conf_change;
pub mod detached;
pub mod erasure;
mod format_level;
pub mod key_value;
#[doc(hidden)]
pub mod members;
pub mod origin;
pub mod protobuf;
pub mod v3;
pub mod v3_auth;

pub use format_level::FormatLevel;

/// The first byte of payloads of the format levels 1 and 2 (see [`FormatLevel`]).
///
/// A payload of a later level begins with the number of its level instead. The error of an older member then names that level.
pub const PAYLOAD_VERSION: u8 = 1;

/// Identifies a proposal in the cluster, so that the member that proposed it finds the waiting client when the entry is
/// applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProposalId {
    pub origin: MemberId,
    /// Unique for each origin, even after a restart.
    pub seq: u64,
}

/// The data of a log entry of kind normal. Raft's own entries have no data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal<'a> {
    pub id: ProposalId,
    /// The wall clock of the member that proposed the command. For a [`v3::Write::LeaseExpire`] and for proposals of etcd
    /// members it is 0, and for a [`Command::Expire`] the latest deadline that may expire.
    /// All members apply the command with this time.
    pub at: UnixNanos,
    #[serde(borrow)]
    pub command: Command<'a>,
}

impl<'a> Proposal<'a> {
    /// Appends the version byte and the encoded proposal to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.push(version_byte(self.command.format_level()));
        codec::encode_into(self, out);
    }

    pub fn decode(bytes: &'a [u8]) -> Result<Self, PayloadError> {
        let proposal: Self = codec::decode(split_version(bytes)?)?;
        match proposal.command {
            // Writers derive the version byte from the command, so only a damaged or forged payload gets here. This
            // version of ringd couldn't apply the command.
            Command::RaiseFormatLevel(level) if level > FormatLevel::CURRENT => {
                Err(PayloadError::Version { version: u8::try_from(level.get()).unwrap_or(u8::MAX) })
            }
            _ => Ok(proposal),
        }
    }

    /// Decodes the id and the time only, which is much faster than [`Proposal::decode`].
    pub fn decode_head(bytes: &[u8]) -> Result<(ProposalId, UnixNanos), PayloadError> {
        Ok(codec::decode_head(split_version(bytes)?)?)
    }
}

fn version_byte(level: FormatLevel) -> u8 {
    if level < FormatLevel::LEVEL_3 { PAYLOAD_VERSION } else { u8::try_from(level.get()).expect("levels are few") }
}

/// Checks the version byte of a payload, and returns the bytes after it.
fn split_version(bytes: &[u8]) -> Result<&[u8], PayloadError> {
    match bytes.split_first() {
        Some((&PAYLOAD_VERSION, rest)) => Ok(rest),
        Some((&version, rest))
            if (FormatLevel::LEVEL_3..=FormatLevel::CURRENT).contains(&FormatLevel::new(version.into())) =>
        {
            Ok(rest)
        }
        Some((&version, _)) => Err(PayloadError::Version { version }),
        None => Err(PayloadError::Empty),
    }
}

/// The reason why a payload can't be decoded.
#[derive(Debug, thiserror::Error)]
pub enum PayloadError {
    #[error("empty payload")]
    Empty,
    #[error(
        "written by a newer version of ringd (format level {version}; this version reads up to level {}): install that \
         version, or a later one",
        FormatLevel::CURRENT
    )]
    Version { version: u8 },
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// A replicated change of the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command<'a> {
    /// A write to the v2 key space.
    #[serde(borrow)]
    Keys(KeyWrite<'a>),
    /// Removes the v2 nodes whose deadlines are not later than the proposal's time.
    Expire {
        /// The most nodes that one entry removes, which limits the time to apply it. The leader proposes further entries.
        limit: u32,
    },
    /// Publishes the name and the client URLs of a member.
    Publish(#[serde(borrow)] MemberRecord<'a>),
    /// Sets the version of the API that all members support.
    ClusterVersion(&'a str),
    /// A change of the users and roles of the v2 API.
    Auth(#[serde(borrow)] AuthWrite<'a>),
    /// Changes the peer URLs of a member. The record's name and client URLs are ignored.
    UpdateMember(#[serde(borrow)] MemberRecord<'a>),
    /// A write of the v3 API, without a user.
    V3(#[serde(borrow)] v3::Write<'a>),
    /// Raises or clears an alarm of the v3 API.
    Alarm {
        alarm: AlarmRecord,
        /// Whether the alarm is raised.
        is_on: bool,
    },
    /// A write of the v3 API by an authenticated user.
    V3By {
        #[serde(borrow)]
        by: v3_auth::By<'a>,
        #[serde(borrow)]
        write: v3::Write<'a>,
    },
    /// Records that all members support this format level. From then on, members write what this level can read, and older
    /// members can't join.
    RaiseFormatLevel(FormatLevel),
    /// Removes v2 nodes whose TTLs have passed, as the leader has measured with its monotonic clock.
    ExpireNodes {
        /// The deadline and the [`NodeRecord::expiry_seq`] of each node. A refresh changes the pair, so a node that was
        /// refreshed in the meantime isn't removed.
        deadlines: Vec<(UnixNanos, u64)>,
    },
    /// A step in a comparison of the members' states. It doesn't change the state.
    Comparison(ComparisonRecord),
    /// A step in the erasure of the history.
    Erasure(erasure::ErasureStep),
    /// The data of an entry in etcd's log. It may contain a password or a token.
    Etcd(#[serde(with = "serde_bytes")] &'a [u8]),
    /// Ends the trial of a cluster that comes from etcd. This is the first entry that etcd can't read.
    Takeover,
}

/// See [`Command::Comparison`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ComparisonRecord {
    /// Each member calculates the hash of its state after this entry.
    Begin,
    /// The result of the member that has proposed this entry.
    Hash {
        /// The index of the entry with [`ComparisonRecord::Begin`].
        index: RaftIndex,
        /// `None` if a snapshot has kept the member from calculating the hash.
        hash: Option<u64>,
    },
}

impl Command<'_> {
    /// The lowest format level that can read this command with all its fields.
    #[must_use]
    pub fn format_level(&self) -> FormatLevel {
        match self {
            Self::Keys(_)
            | Self::Expire { .. }
            | Self::Publish(_)
            | Self::ClusterVersion(_)
            | Self::Auth(_)
            | Self::UpdateMember(_) => FormatLevel::LEVEL_1,
            Self::V3(write) | Self::V3By { write, .. } => write.format_level(),
            Self::Alarm { .. } => FormatLevel::LEVEL_2,
            Self::ExpireNodes { .. } => FormatLevel::LEVEL_3,
            Self::Etcd(data) if origin::decode_alignment(data).is_some() => FormatLevel::LEVEL_6,
            Self::Comparison(_) | Self::Erasure(_) | Self::Etcd(_) | Self::Takeover => FormatLevel::LEVEL_5,
            Self::RaiseFormatLevel(level) => FormatLevel::LEVEL_3.max(*level),
        }
    }

    /// The command that records that all members support `level`. It has no other effect.
    ///
    /// An applied command proves that all members can read its level. Level 2 is therefore recorded by a command that members
    /// of that level know: one that clears an alarm that doesn't exist.
    #[must_use]
    pub const fn raise_format_level(level: FormatLevel) -> Self {
        if level.get() <= FormatLevel::LEVEL_2.get() {
            Self::Alarm { alarm: AlarmRecord { member: MemberId::new(0), kind: AlarmKind::Corrupt }, is_on: false }
        } else {
            Self::RaiseFormatLevel(level)
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmKind {
    /// The member has reached its storage quota.
    NoSpace,
    /// The member's keys differ from those of the other members.
    Corrupt,
}

/// An alarm of the v3 API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AlarmRecord {
    pub member: MemberId,
    pub kind: AlarmKind,
}

/// A change of the v2 auth state. Errors, such as an unknown user, are detected when it is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthWrite<'a> {
    Enable,
    Disable,
    /// Creates a user, or changes an existing one.
    #[serde(borrow)]
    PutUser(UserChange<'a>),
    DeleteUser(&'a str),
    #[serde(borrow)]
    CreateRole(RoleRecord<'a>),
    #[serde(borrow)]
    UpdateRole(RoleChange<'a>),
    DeleteRole(&'a str),
}

/// The fields of a request that creates or changes a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserChange<'a> {
    pub name: &'a str,
    /// The bcrypt hash of the new password. `None` keeps the old password.
    pub password_hash: Option<&'a str>,
    /// The roles of a new user. `None` is JSON's null, and is shown as such.
    #[serde(borrow)]
    pub roles: Option<Vec<&'a str>>,
    /// Roles to add to an existing user.
    #[serde(borrow)]
    pub grant: Vec<&'a str>,
    /// Roles to remove from an existing user.
    #[serde(borrow)]
    pub revoke: Vec<&'a str>,
}

/// The fields of a request that changes a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleChange<'a> {
    pub name: &'a str,
    #[serde(borrow)]
    pub grant: Option<PermissionRecord<'a>>,
    #[serde(borrow)]
    pub revoke: Option<PermissionRecord<'a>>,
}

/// Patterns of paths. A pattern is an exact path, or a prefix if it ends with `*`. `None` is JSON's null, and is shown as such.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermissionRecord<'a> {
    #[serde(borrow)]
    pub read: Option<Vec<&'a str>>,
    #[serde(borrow)]
    pub write: Option<Vec<&'a str>>,
}

/// A role in [`AuthWrite::CreateRole`] and in snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleRecord<'a> {
    pub name: &'a str,
    #[serde(borrow)]
    pub permissions: PermissionRecord<'a>,
}

/// A user in snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRecord<'a> {
    pub name: &'a str,
    /// A bcrypt hash.
    pub password_hash: &'a str,
    #[serde(borrow)]
    pub roles: Option<Vec<&'a str>>,
}

/// The v2 auth state in snapshots, except for users and roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthRecord {
    pub enabled: bool,
    /// Whether the v2 index was increased for the directories that etcd creates with the first auth write.
    pub prepared: bool,
}

/// The HTTP method behind a [`KeyWrite`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WriteMethod {
    /// Sets, creates, updates, compares and swaps, or refreshes, depending on the conditions.
    Put,
    /// Creates an in-order key below `path`.
    Post,
    /// Deletes, or compares and deletes.
    Delete,
}

/// A client's write to the v2 key space, with the fields of the request. As in etcd, the store derives the operation from them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyWrite<'a> {
    pub method: WriteMethod,
    /// The cleaned absolute path of the key: `/` is the root. Not necessarily UTF-8.
    #[serde(with = "serde_bytes")]
    pub path: &'a [u8],
    /// Empty if the request had no value.
    #[serde(with = "serde_bytes")]
    pub value: &'a [u8],
    pub dir: bool,
    /// For DELETE: remove the directory with its content.
    pub recursive: bool,
    /// For PUT: keep the value, and don't notify watchers.
    pub refresh: bool,
    pub prev_exist: Option<bool>,
    /// Never `Some` of an empty value.
    #[serde(with = "serde_bytes")]
    pub prev_value: Option<&'a [u8]>,
    /// 0 means no condition.
    pub prev_index: EtcdIndex,
    /// The proposer's clock plus the TTL.
    pub expires_at: Option<UnixNanos>,
}

impl<'a> KeyWrite<'a> {
    /// A write without a value, conditions and a TTL.
    #[must_use]
    pub const fn new(method: WriteMethod, path: &'a [u8]) -> Self {
        Self {
            method,
            path,
            value: b"",
            dir: false,
            recursive: false,
            refresh: false,
            prev_exist: None,
            prev_value: None,
            prev_index: EtcdIndex::ZERO,
            expires_at: None,
        }
    }
}

/// A member in [`Command::Publish`], in membership changes, and in snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord<'a> {
    pub id: MemberId,
    /// Empty until the member has started for the first time.
    pub name: &'a str,
    #[serde(borrow)]
    pub peer_urls: Vec<&'a str>,
    #[serde(borrow)]
    pub client_urls: Vec<&'a str>,
}

/// The first byte of a snapshot item's key, and thereby the order of items. The description of each class has the
/// form "rest of the key: value". Ids are 8 bytes, big-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ItemClass {
    /// Empty: [`StoreRecord`].
    Store = 1,
    /// Member id: [`MemberRecord`].
    Member = 2,
    /// Path: [`NodeRecord`].
    Node = 3,
    /// Position in the history, 8 bytes big-endian: [`EventRecord`].
    Event = 4,
    /// Id of a member that was removed: empty. The id can't be used again.
    RemovedMember = 5,
    /// Empty: [`AuthRecord`]. Missing until the first auth write.
    Auth = 6,
    /// Name: [`UserRecord`].
    User = 7,
    /// Name: [`RoleRecord`].
    Role = 8,
    /// Empty: [`v3::RevisionsRecord`]. This class and the next two are missing until the first write of the v3 API.
    Revisions = 9,
    /// Lease id: [`v3::LeaseRecord`].
    Lease = 10,
    /// [`v3::version_key`]: an encoded [`key_value::KeyValueRecord`].
    KeyVersion = 11,
    /// Empty: [`v3_auth::AuthRecord`]. This class and the next two are missing until the first change of v3 users and roles.
    V3Auth = 12,
    /// Name: [`v3_auth::UserRecord`].
    V3User = 13,
    /// Name: [`v3_auth::RoleRecord`].
    V3Role = 14,
    /// Id of a member that stays a learner until a client asks for its promotion: empty.
    Learner = 20,
    /// Member id, and the number of the alarm's kind: [`AlarmRecord`].
    Alarm = 21,
    /// Empty: [`FormatLevel`]. Missing below level 3.
    FormatLevel = 22,
    /// Empty: [`erasure::ErasureRecord`]. Missing until the history is erased.
    Erasure = 23,
    /// Empty: [`origin::OriginRecord`]. Missing unless the cluster comes from etcd.
    Origin = 24,
}

impl ItemClass {
    /// The lowest format level that can read items of this class. `None` for unknown classes of newer versions.
    #[must_use]
    pub const fn format_level(class: u8) -> Option<FormatLevel> {
        match class {
            1..=8 => Some(FormatLevel::LEVEL_1),
            9..=14 | 20 | 21 => Some(FormatLevel::LEVEL_2),
            22 => Some(FormatLevel::LEVEL_3),
            23 | 24 => Some(FormatLevel::LEVEL_5),
            _ => None,
        }
    }
}

/// The state of the v2 store, except for its nodes and events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRecord<'a> {
    /// The current `X-Etcd-Index`.
    pub index: EtcdIndex,
    /// The version of the API that all members support. Empty until it is known.
    pub cluster_version: &'a str,
    /// Operation counters, in the order of `COUNTER_NAMES` in `src/core/v2/stats.rs`.
    pub stats: Vec<u64>,
    /// The next value of [`NodeRecord::expiry_seq`].
    pub expiry_seq: u64,
}

/// A node of the v2 tree, without its path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord<'a> {
    /// The index of the write that created the node.
    pub created: EtcdIndex,
    /// The index of the last write that changed the node.
    pub modified: EtcdIndex,
    pub expires_at: Option<UnixNanos>,
    /// Orders nodes with equal deadlines by the time at which the deadlines were set. 0 without a deadline.
    pub expiry_seq: u64,
    /// `None` for a directory.
    #[serde(with = "serde_bytes")]
    pub value: Option<&'a [u8]>,
}

/// An event in the history of the v2 store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRecord<'a> {
    pub index: EtcdIndex,
    /// The number of an `Action` of `src/core/v2/event.rs`.
    pub action: u8,
    /// The event is in the history, but watchers don't get it. Refreshes and internal changes are silent.
    pub silent: bool,
    /// The node after the change.
    #[serde(borrow)]
    pub node: EventNode<'a>,
    /// Before the change, if the node existed.
    #[serde(borrow)]
    pub prev: Option<EventNode<'a>>,
    /// The time of the proposal. The `ttl` of the event's nodes is calculated from it.
    pub at: UnixNanos,
}

/// A node in an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventNode<'a> {
    #[serde(with = "serde_bytes")]
    pub path: &'a [u8],
    pub dir: bool,
    /// `None` if the event doesn't show a value.
    #[serde(with = "serde_bytes")]
    pub value: Option<&'a [u8]>,
    pub created: EtcdIndex,
    pub modified: EtcdIndex,
    pub expires_at: Option<UnixNanos>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_is_decoded_as_encoded() {
        let proposal = Proposal {
            id: ProposalId { origin: MemberId::new(7), seq: 9 },
            at: UnixNanos::new(1_700_000_000_000_000_000),
            command: Command::Keys(KeyWrite {
                method: WriteMethod::Put,
                path: b"/a",
                value: b"\xff1",
                dir: false,
                recursive: false,
                refresh: false,
                prev_exist: Some(true),
                prev_value: Some(b"x"),
                prev_index: EtcdIndex::new(4),
                expires_at: None,
            }),
        };
        let mut bytes = Vec::new();
        proposal.encode_into(&mut bytes);
        assert_eq!(Proposal::decode(&bytes).unwrap(), proposal);
        assert_eq!(Proposal::decode_head(&bytes).unwrap(), (proposal.id, proposal.at));
        for cut in 0..bytes.len() {
            assert!(Proposal::decode(&bytes[..cut]).is_err(), "a prefix of {cut} bytes must not decode");
        }
        bytes.push(0);
        assert!(matches!(Proposal::decode(&bytes), Err(PayloadError::Codec(CodecError::TrailingBytes { left: 1 }))));
    }
}
