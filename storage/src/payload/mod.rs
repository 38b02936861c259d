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
pub mod command;
mod compat;
#[doc(hidden)]
pub mod conf_change;
pub mod detached;
pub mod erasure;
mod format_level;
#[doc(hidden)]
pub mod history_id;
#[doc(hidden)]
pub mod item_class;
pub mod key_value;
#[doc(hidden)]
pub mod members;
pub mod origin;
pub mod protobuf;
pub mod v3;
pub mod v3_auth;

pub use compat::{Command, ItemClass, Proposal};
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
