//! Released types that can't grow. Their successors in `command.rs` and `item_class.rs` describe the fields and variants.

use serde::{Deserialize, Serialize};

use super::conf_change::ConfChange;
use super::{
    AlarmKind, AlarmRecord, AuthWrite, ComparisonRecord, FormatLevel, KeyWrite, MemberRecord, PayloadError, ProposalId,
    codec, command, erasure, item_class, v3, v3_auth,
};
use crate::ids::{MemberId, UnixNanos};
use crate::log::record::Entry;

/// The decoded data of an entry.
///
/// This type gets no new fields or variants. Its successor is `payload::command::Meaning`, which is hidden because it may change.
#[derive(Debug)]
pub enum Meaning<'a> {
    Nothing,
    Proposal(Proposal<'a>),
    Change(ConfChange<'a>),
}

impl<'a> Meaning<'a> {
    /// Decodes an entry. The error is a text for the user.
    pub fn of(entry: &'a Entry) -> Result<Self, String> {
        match command::Meaning::of(entry)? {
            command::Meaning::Nothing => Ok(Self::Nothing),
            command::Meaning::Proposal(_) => {
                Proposal::decode(&entry.data).map(Self::Proposal).map_err(|error| error.to_string())
            }
            command::Meaning::Change(change) => Ok(Self::Change(change)),
        }
    }
}

/// The data of a log entry of kind normal.
///
/// This type gets no new fields or variants. Its successor is `payload::command::Proposal`, which is hidden because it may change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal<'a> {
    pub id: ProposalId,
    pub at: UnixNanos,
    #[serde(borrow)]
    pub command: Command<'a>,
}

impl<'a> Proposal<'a> {
    /// Appends the version byte and the encoded proposal to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        command::Proposal::from(self.clone()).encode_into(out);
    }

    /// A valid command that [`Command`] lacks is a [`PayloadError::Version`]. Every log has a history ID, so that command appears as
    /// the rise of the format level that it causes.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, PayloadError> {
        let command::Proposal { id, at, command } = command::Proposal::decode(bytes)?;
        if let command::Command::HistoryId(_) = command {
            return Ok(Self { id, at, command: Command::RaiseFormatLevel(command.format_level()) });
        }

        codec::decode(&bytes[1..]).map_err(|_| PayloadError::Version { version: bytes[0] })
    }

    /// Decodes the id and the time only, which is much faster than [`Proposal::decode`].
    pub fn decode_head(bytes: &[u8]) -> Result<(ProposalId, UnixNanos), PayloadError> {
        command::Proposal::decode_head(bytes)
    }
}

impl<'a> From<Proposal<'a>> for command::Proposal<'a> {
    fn from(proposal: Proposal<'a>) -> Self {
        Self { id: proposal.id, at: proposal.at, command: proposal.command.into() }
    }
}

/// A replicated change of the state, up to format level 6.
///
/// This type gets no new fields or variants. Its successor is `payload::command::Command`, which is hidden because it may change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command<'a> {
    #[serde(borrow)]
    Keys(KeyWrite<'a>),
    Expire {
        limit: u32,
    },
    Publish(#[serde(borrow)] MemberRecord<'a>),
    ClusterVersion(&'a str),
    Auth(#[serde(borrow)] AuthWrite<'a>),
    UpdateMember(#[serde(borrow)] MemberRecord<'a>),
    V3(#[serde(borrow)] v3::Write<'a>),
    Alarm {
        alarm: AlarmRecord,
        is_on: bool,
    },
    V3By {
        #[serde(borrow)]
        by: v3_auth::By<'a>,
        #[serde(borrow)]
        write: v3::Write<'a>,
    },
    RaiseFormatLevel(FormatLevel),
    ExpireNodes {
        deadlines: Vec<(UnixNanos, u64)>,
    },
    Comparison(ComparisonRecord),
    Erasure(erasure::ErasureStep),
    Etcd(#[serde(with = "serde_bytes")] &'a [u8]),
    Takeover,
}

impl Command<'_> {
    /// The lowest format level that can read this command with all its fields.
    #[must_use]
    pub fn format_level(&self) -> FormatLevel {
        command::Command::from(self.clone()).format_level()
    }

    /// The command that records that all members support `level`. It has no other effect.
    #[must_use]
    pub const fn raise_format_level(level: FormatLevel) -> Self {
        if level.get() <= FormatLevel::LEVEL_2.get() {
            Self::Alarm { alarm: AlarmRecord { member: MemberId::new(0), kind: AlarmKind::Corrupt }, is_on: false }
        } else {
            Self::RaiseFormatLevel(level)
        }
    }
}

impl<'a> From<Command<'a>> for command::Command<'a> {
    fn from(command: Command<'a>) -> Self {
        match command {
            Command::Keys(value) => Self::Keys(value),
            Command::Expire { limit } => Self::Expire { limit },
            Command::Publish(value) => Self::Publish(value),
            Command::ClusterVersion(value) => Self::ClusterVersion(value),
            Command::Auth(value) => Self::Auth(value),
            Command::UpdateMember(value) => Self::UpdateMember(value),
            Command::V3(value) => Self::V3(value),
            Command::Alarm { alarm, is_on } => Self::Alarm { alarm, is_on },
            Command::V3By { by, write } => Self::V3By { by, write },
            Command::RaiseFormatLevel(value) => Self::RaiseFormatLevel(value),
            Command::ExpireNodes { deadlines } => Self::ExpireNodes { deadlines },
            Command::Comparison(value) => Self::Comparison(value),
            Command::Erasure(value) => Self::Erasure(value),
            Command::Etcd(value) => Self::from_etcd_data(value),
            Command::Takeover => Self::Takeover,
        }
    }
}

/// The first byte of a snapshot item's key, up to format level 6.
///
/// This type gets no new fields or variants. Its successor is `payload::item_class::ItemClass`, which is hidden because it may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ItemClass {
    Store = 1,
    Member = 2,
    Node = 3,
    Event = 4,
    RemovedMember = 5,
    Auth = 6,
    User = 7,
    Role = 8,
    Revisions = 9,
    Lease = 10,
    KeyVersion = 11,
    V3Auth = 12,
    V3User = 13,
    V3Role = 14,
    Learner = 20,
    Alarm = 21,
    FormatLevel = 22,
    Erasure = 23,
    Origin = 24,
}

impl ItemClass {
    /// The lowest format level that can read items of this class. `None` for unknown classes of newer versions.
    #[must_use]
    pub const fn format_level(class: u8) -> Option<FormatLevel> {
        item_class::ItemClass::format_level(class)
    }
}
