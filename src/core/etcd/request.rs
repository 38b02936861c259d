//! Decodes the requests in the normal entries of etcd's log: `InternalRaftRequest`, or a `Request` of the v2 API.

use std::fmt;

use ringd_storage::ids::{EtcdIndex, LeaseId, MemberId, UnixNanos};
use ringd_storage::payload::protobuf::{FieldValue, Malformed};
use ringd_storage::payload::v3::{KeyRange, Write};
use ringd_storage::payload::{KeyWrite, WriteMethod};

use super::fields::{Message, fields};
use super::kv::LogRules;
use crate::v3::request::{read_delete, read_put, read_txn};

/// The fields of `InternalRaftRequest`, except for those that read users and roles.
pub(super) mod field {
    pub const ID: u32 = 1;
    pub const V2: u32 = 2;
    pub const RANGE: u32 = 3;
    pub const PUT: u32 = 4;
    pub const DELETE: u32 = 5;
    pub const TXN: u32 = 6;
    pub const COMPACT: u32 = 7;
    pub const LEASE_GRANT: u32 = 8;
    pub const LEASE_REVOKE: u32 = 9;
    pub const ALARM: u32 = 10;
    pub const LEASE_CHECKPOINT: u32 = 11;
    pub const HEADER: u32 = 100;
    pub const ENABLE_AUTH: u32 = 1000;
    pub const DISABLE_AUTH: u32 = 1011;
    pub const LOGIN: u32 = 1012;
    pub const ADD_USER: u32 = 1100;
    pub const DELETE_USER: u32 = 1101;
    pub const CHANGE_PASSWORD: u32 = 1103;
    pub const GRANT_ROLE: u32 = 1104;
    pub const REVOKE_ROLE: u32 = 1105;
    pub const ADD_ROLE: u32 = 1200;
    pub const DELETE_ROLE: u32 = 1201;
    pub const GRANT_PERMISSION: u32 = 1203;
    pub const REVOKE_PERMISSION: u32 = 1204;
    pub const CLUSTER_VERSION: u32 = 1300;
    pub const ATTRIBUTES: u32 = 1301;
    pub const DOWNGRADE: u32 = 1302;
    /// The stamp of a ringd member, also in v2 requests. etcd ignores this field.
    pub const STAMP: u32 = 7464;
}

/// The reason why an entry of etcd can't be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("etcd's request is malformed ({0})")]
    Malformed(#[from] Malformed),
    #[error("this version of ringd doesn't know etcd's request with the field number {0}")]
    UnknownRequest(u32),
    #[error("this version of ringd doesn't know this kind of etcd's membership changes")]
    UnknownChange,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header<'a> {
    /// With this number, an etcd member finds the waiting client.
    pub id: u64,
    /// Empty if the client is not authenticated.
    pub user: &'a [u8],
    pub auth_revision: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request<'a> {
    /// A put, a deletion, a transaction, a compaction, or the end of a lease.
    Write(Write<'a>),
    LeaseGrant {
        id: LeaseId,
        /// In seconds, as the client has requested it.
        ttl: i64,
    },
    /// The remaining TTLs of leases, in seconds.
    LeaseCheckpoint(Vec<(LeaseId, i64)>),
    /// A read of keys, alarms, users or roles. It has no effect.
    Read,
    Alarm {
        member: MemberId,
        /// 1 for NOSPACE and 2 for CORRUPT. Clients can send any number.
        kind: i32,
        is_on: bool,
    },
    Auth(AuthRequest<'a>),
    /// A write to etcd's v2 store, which has the members below `/0`, the keys below `/1`, and the users below `/2`.
    V2(KeyWrite<'a>),
    /// Removes the v2 nodes whose deadlines are not later than this time.
    Sync(UnixNanos),
    ClusterVersion(&'a str),
    Attributes {
        member: MemberId,
        name: &'a str,
        client_urls: Vec<&'a str>,
    },
    Downgrade {
        is_enabled: bool,
        version: &'a str,
    },
}

/// A change of the v3 auth state. etcd accepts names that are not UTF-8.
///
/// `password` is plain text, which only etcd 3.4 logs. `hashed_password` is a bcrypt hash in Base64.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AuthRequest<'a> {
    Enable,
    Disable,
    Login {
        name: &'a [u8],
        password: &'a [u8],
        /// The part of a simple token before the index of the entry. Empty with JWT.
        token: &'a [u8],
    },
    AddUser {
        name: &'a [u8],
        password: &'a [u8],
        hashed_password: &'a [u8],
        no_password: bool,
    },
    DeleteUser {
        name: &'a [u8],
    },
    ChangePassword {
        name: &'a [u8],
        password: &'a [u8],
        hashed_password: &'a [u8],
    },
    GrantRole {
        user: &'a [u8],
        role: &'a [u8],
    },
    RevokeRole {
        user: &'a [u8],
        role: &'a [u8],
    },
    AddRole {
        name: &'a [u8],
    },
    DeleteRole {
        name: &'a [u8],
    },
    GrantPermission {
        role: &'a [u8],
        /// The type is 0 to read, 1 to write, and 2 for both. Clients can send any number.
        permission: Option<(i32, KeyRange<'a>)>,
    },
    RevokePermission {
        role: &'a [u8],
        range: KeyRange<'a>,
    },
}

/// Omits the fields, because some are secret.
impl fmt::Debug for AuthRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AuthRequest").field(&std::mem::discriminant(self)).finish_non_exhaustive()
    }
}

/// The outermost fields of an entry.
#[derive(Default)]
pub(super) struct Envelope<'a> {
    pub(super) header: Header<'a>,
    pub(super) stamp: Option<&'a [u8]>,
    request: Option<(u32, FieldValue<'a>)>,
    request_count: usize,
}

impl<'a> Envelope<'a> {
    pub(super) fn read(data: &'a [u8]) -> Result<Self, Malformed> {
        let (mut envelope, mut is_v2) = (Self::default(), false);
        for found in fields(data) {
            match found? {
                (field::ID, id) => envelope.header.id = id.int()?.cast_unsigned(),
                (field::HEADER, header) => {
                    let header = Message::<3>::read(header.bytes()?)?;
                    envelope.header =
                        Header { id: header.unsigned(1)?, user: header.bytes(2)?, auth_revision: header.unsigned(3)? };
                }
                (field::STAMP, stamp) => envelope.stamp = Some(stamp.bytes()?),
                // Each v2 request has the flag `Dir` in this field. etcd also tells the formats apart by such a conflict.
                (field::DELETE, FieldValue::Number(_)) => is_v2 = true,
                request => (envelope.request, envelope.request_count) = (Some(request), envelope.request_count + 1),
            }
        }

        if is_v2 {
            (envelope.request, envelope.request_count) = (Some((field::V2, FieldValue::Bytes(data))), 1);
        }
        Ok(envelope)
    }
}

/// Decodes the data of a normal entry that isn't empty.
///
/// # Errors
/// The request is unknown or malformed.
pub fn decode(data: &[u8]) -> Result<(Header<'_>, Request<'_>), DecodeError> {
    let Envelope { header, request: Some((number, message)), request_count: 1, .. } = Envelope::read(data)? else {
        return Err(Malformed("an entry must have exactly one request").into());
    };

    let message = message.bytes()?;
    let flat = || Message::<3>::read(message);
    let request = match number {
        field::V2 => read_v2(message)?,
        // The numbers read the auth status, a user, all users, all roles, and a role.
        field::RANGE | 1013 | 1102 | 1106 | 1107 | 1202 => Request::Read,
        field::PUT => Request::Write(Write::Put(read_put::<LogRules>(message)?)),
        field::DELETE => Request::Write(Write::DeleteRange(read_delete::<LogRules>(message)?)),
        field::TXN => Request::Write(Write::Txn(read_txn::<LogRules>(message, 0, &mut { usize::MAX })?)),
        field::COMPACT => Request::Write(Write::Compact { revision: flat()?.int(1)? }),
        field::LEASE_GRANT => Request::LeaseGrant { ttl: flat()?.int(1)?, id: LeaseId::new(flat()?.int(2)?) },
        field::LEASE_REVOKE => Request::Write(Write::LeaseRevoke { id: LeaseId::new(flat()?.int(1)?) }),
        field::ALARM => read_alarm(&flat()?)?,
        field::LEASE_CHECKPOINT => Request::LeaseCheckpoint(repeated(message, 1, |checkpoint| {
            let checkpoint = Message::<2>::read(checkpoint)?;
            Ok((LeaseId::new(checkpoint.int(1)?), checkpoint.int(2)?))
        })?),
        field::CLUSTER_VERSION => Request::ClusterVersion(text(flat()?.bytes(1)?)?),
        field::ATTRIBUTES => {
            let attributes = flat()?.bytes(2)?;
            Request::Attributes {
                member: MemberId::new(flat()?.unsigned(1)?),
                name: text(Message::<1>::read(attributes)?.bytes(1)?)?,
                client_urls: repeated(attributes, 2, text)?,
            }
        }
        field::DOWNGRADE => Request::Downgrade { is_enabled: flat()?.flag(1)?, version: text(flat()?.bytes(2)?)? },
        _ => Request::Auth(read_auth(number, message)?),
    };
    Ok((header, request))
}

fn text(bytes: &[u8]) -> Result<&str, Malformed> {
    std::str::from_utf8(bytes).map_err(|_| Malformed("a text is not UTF-8"))
}

fn repeated<'a, T>(
    message: &'a [u8],
    wanted: u32,
    read: impl Fn(&'a [u8]) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let found = fields(message).filter(|found| !found.is_ok_and(|(number, _)| number != wanted));
    found.map(|found| read(found?.1.bytes()?)).collect()
}

fn read_alarm(alarm: &Message<'_, 3>) -> Result<Request<'static>, Malformed> {
    let (member, kind) = (MemberId::new(alarm.unsigned(2)?), alarm.choice(3)?);
    Ok(match alarm.choice(1)? {
        action @ (1 | 2) => Request::Alarm { member, kind, is_on: action == 1 },
        _ => Request::Read,
    })
}

fn read_auth(number: u32, message: &[u8]) -> Result<AuthRequest<'_>, DecodeError> {
    let request = Message::<4>::read(message)?;
    let bytes = |field| request.bytes(field);
    Ok(match number {
        field::ENABLE_AUTH => AuthRequest::Enable,
        field::DISABLE_AUTH => AuthRequest::Disable,
        field::LOGIN => AuthRequest::Login { name: bytes(1)?, password: bytes(2)?, token: bytes(3)? },
        field::ADD_USER => AuthRequest::AddUser {
            name: bytes(1)?,
            password: bytes(2)?,
            no_password: Message::<1>::read(bytes(3)?)?.flag(1)?,
            // etcd 3.4 doesn't know the field with the hash, so it can have any type.
            hashed_password: bytes(4).unwrap_or_default(),
        },
        field::DELETE_USER => AuthRequest::DeleteUser { name: bytes(1)? },
        field::CHANGE_PASSWORD => AuthRequest::ChangePassword {
            name: bytes(1)?,
            password: bytes(2)?,
            hashed_password: bytes(3).unwrap_or_default(),
        },
        field::GRANT_ROLE => AuthRequest::GrantRole { user: bytes(1)?, role: bytes(2)? },
        field::REVOKE_ROLE => AuthRequest::RevokeRole { user: bytes(1)?, role: bytes(2)? },
        field::ADD_ROLE => AuthRequest::AddRole { name: bytes(1)? },
        field::DELETE_ROLE => AuthRequest::DeleteRole { name: bytes(1)? },
        field::GRANT_PERMISSION => {
            let granted = Message::<3>::read(bytes(2)?)?;
            let permission = (granted.choice(1)?, KeyRange { key: granted.bytes(2)?, end: granted.bytes(3)? });
            AuthRequest::GrantPermission { role: bytes(1)?, permission: request.get(2).map(|_| permission) }
        }
        field::REVOKE_PERMISSION => {
            AuthRequest::RevokePermission { role: bytes(1)?, range: KeyRange { key: bytes(2)?, end: bytes(3)? } }
        }
        _ => return Err(DecodeError::UnknownRequest(number)),
    })
}

fn read_v2(message: &[u8]) -> Result<Request<'_>, Malformed> {
    let request = Message::<17>::read(message)?;
    // A long TTL overflows in etcd, and the result can be a time before 1970.
    let time = |nanos: i64| UnixNanos::new(nanos.max(0).cast_unsigned());
    let method = match request.bytes(2)? {
        b"PUT" => WriteMethod::Put,
        b"POST" => WriteMethod::Post,
        b"DELETE" => WriteMethod::Delete,
        b"SYNC" => return Ok(Request::Sync(time(request.int(15)?))),
        b"QGET" => return Ok(Request::Read),
        _ => return Err(Malformed("the method of a v2 request is unknown")),
    };

    Ok(Request::V2(KeyWrite {
        method,
        path: request.bytes(3)?,
        value: request.bytes(4)?,
        dir: request.flag(5)?,
        prev_value: Some(request.bytes(6)?).filter(|value| !value.is_empty()),
        prev_index: EtcdIndex::new(request.unsigned(7)?),
        prev_exist: request.get(8).map(FieldValue::flag).transpose()?,
        expires_at: Some(request.int(9)?).filter(|nanos| *nanos != 0).map(time),
        recursive: request.flag(12)?,
        refresh: request.flag(17)?,
    }))
}
