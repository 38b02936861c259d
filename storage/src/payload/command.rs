//! The commands in log entries. `CONTRIBUTING.md` has the steps for adding one.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::conf_change::{self, ConfChange};
use super::history_id::NewHistoryId;
use super::{
    AlarmKind, AlarmRecord, AuthWrite, ComparisonRecord, FormatLevel, KeyWrite, MemberRecord, PAYLOAD_VERSION,
    PayloadError, ProposalId, codec, erasure, v3, v3_auth,
};
use crate::ids::{AuthRevision, MemberId, UnixNanos};
use crate::log::record::{Entry, EntryKind};

/// Precedes the revision of a [`Command::Align`]. No request of etcd begins with a zero.
const ALIGN_PREFIX: &[u8] = b"\0align";

/// The decoded data of an entry.
#[derive(Debug)]
pub enum Meaning<'a> {
    /// The entry belongs to raft, and has no data.
    Nothing,
    Proposal(Proposal<'a>),
    Change(ConfChange<'a>),
}

impl<'a> Meaning<'a> {
    /// Decodes an entry. The error is a text for the user.
    pub fn of(entry: &'a Entry) -> Result<Self, String> {
        let change = match entry.kind {
            EntryKind::Normal if entry.data.is_empty() => return Ok(Self::Nothing),
            EntryKind::Normal => {
                return Proposal::decode(&entry.data).map(Self::Proposal).map_err(|error| error.to_string());
            }
            EntryKind::ConfChange => conf_change::decode_v1(&entry.data),
            EntryKind::ConfChangeV2 => conf_change::decode_v2(&entry.data),
        };
        change.map(Self::Change).ok_or_else(|| "a malformed membership change".to_owned())
    }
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

/// A replicated change of the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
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
        /// The deadline and the [`super::NodeRecord::expiry_seq`] of each node. A refresh changes the pair, so a node that was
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
    /// Gives the cluster its history ID, or another branch of it.
    HistoryId(NewHistoryId),
    // New commands belong here: serde doesn't count a skipped variant when it decodes, but does when it encodes.
    /// Raises a cluster that comes from etcd to format level 6, and sets the auth revision of all members. It has no number of its
    /// own, and is encoded as a [`Command::Etcd`] that begins with [`ALIGN_PREFIX`].
    #[serde(skip)]
    Align(AuthRevision),
}

// With `remote = "Self"`, the derived functions are inherent ones, which these implementations call.
impl Serialize for Command<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Align(revision) => {
                let data = [ALIGN_PREFIX, &revision.get().to_le_bytes()].concat();
                Command::serialize(&Command::Etcd(&data), serializer)
            }
            command => Command::serialize(command, serializer),
        }
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Command<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Command::deserialize(deserializer)? {
            Self::Etcd(data) => Ok(Self::from_etcd_data(data)),
            command => Ok(command),
        }
    }
}

impl<'a> Command<'a> {
    /// The command that is encoded as a [`Command::Etcd`] with this `data`.
    pub(super) fn from_etcd_data(data: &'a [u8]) -> Self {
        match data.strip_prefix(ALIGN_PREFIX).and_then(|rest| rest.try_into().ok()) {
            Some(revision) => Self::Align(AuthRevision::new(u64::from_le_bytes(revision))),
            None => Self::Etcd(data),
        }
    }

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
            Self::Comparison(_) | Self::Erasure(_) | Self::Etcd(_) | Self::Takeover => FormatLevel::LEVEL_5,
            Self::Align(_) => FormatLevel::LEVEL_6,
            Self::HistoryId(_) => FormatLevel::LEVEL_8,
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::EtcdIndex;
    use crate::payload::WriteMethod;
    use crate::payload::codec::CodecError;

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

    #[test]
    fn an_alignment_has_the_bytes_of_an_entry_of_etcd() {
        let id = ProposalId { origin: MemberId::new(7), seq: 9 };
        for (command, expected) in [
            (Command::Align(AuthRevision::new(258)), &b"\x06\x07\x09\0\x0d\x0e\0align\x02\x01\0\0\0\0\0\0"[..]),
            (Command::Etcd(b"\0align\x02"), b"\x05\x07\x09\0\x0d\x07\0align\x02"),
        ] {
            let proposal = Proposal { id, at: UnixNanos::ZERO, command };
            let mut bytes = Vec::new();
            proposal.encode_into(&mut bytes);

            assert_eq!(bytes, expected);
            assert_eq!(Proposal::decode(&bytes).unwrap(), proposal);
        }
    }
}
