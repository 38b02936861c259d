//! The requests about leases that a follower sends to the leader's peer URL.
//!
//! The bodies are messages of the v3 API. Those about the remaining time are nested in field 1 of another message.

use ringd_storage::ids::LeaseId;
use ringd_storage::payload::protobuf::{self as proto, Malformed, number_in, push_nested, push_number};

/// The body of the status 404, which tells a client that its lease has ended.
pub const NOT_FOUND: &[u8] = b"lease not found\n";
/// The remaining seconds that etcd reports for any lease if it isn't the leader.
const FOREVER: i64 = i64::MAX / 1_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseQuery {
    Renew,
    TimeToLive,
}

/// The leader's answer to a [`LeaseQuery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseAnswer {
    /// The remaining seconds.
    Remaining(u64),
    NotFound,
}

impl LeaseQuery {
    pub const fn path(self) -> &'static str {
        match self {
            Self::Renew => "/leases",
            Self::TimeToLive => "/leases/internal",
        }
    }

    #[must_use]
    pub fn of(path: &[u8]) -> Option<Self> {
        [Self::Renew, Self::TimeToLive].into_iter().find(|query| query.path().as_bytes() == path)
    }

    /// The body of a request or a response. `fill` appends the message of the v3 API.
    pub fn body(self, fill: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut body = Vec::new();
        match self {
            Self::Renew => fill(&mut body),
            Self::TimeToLive => push_nested(&mut body, 1, 0, fill),
        }
        body
    }

    /// The message of the v3 API in a body. `None` if the body is invalid.
    #[must_use]
    pub fn message(self, body: &[u8]) -> Option<&[u8]> {
        if self == Self::Renew {
            return Some(body);
        }
        let mut nested = Err(Malformed("a field is missing"));
        proto::for_each_field(body, |field, value| {
            if field == 1 {
                nested = value.bytes();
            }
        })?;
        nested.ok()
    }

    /// The body of a request.
    #[must_use]
    pub fn request(self, lease: LeaseId) -> Vec<u8> {
        self.body(|out| push_number(out, 1, lease.get().cast_unsigned()))
    }

    /// Reads a response. `None` means that the request should be repeated.
    #[must_use]
    pub fn answer(self, lease: LeaseId, status: u16, body: &[u8]) -> Option<LeaseAnswer> {
        if status != 200 {
            // A server that doesn't know the path sends the same status.
            return (status == 404 && body == NOT_FOUND).then_some(LeaseAnswer::NotFound);
        }
        let message = self.message(body)?;
        let (id, seconds) = (number_in(message, 2).ok()?, number_in(message, 3).ok()?);
        (id == lease.get() && seconds < FOREVER).then(|| LeaseAnswer::Remaining(seconds.max(0).cast_unsigned()))
    }
}

#[test]
fn only_a_definite_answer_of_a_leader_counts() {
    let (query, lease) = (LeaseQuery::TimeToLive, LeaseId::new(7));
    let answer = |id, seconds: i64| {
        let body = query.body(|out| {
            push_number(out, 2, id);
            push_number(out, 3, seconds.cast_unsigned());
        });
        query.answer(lease, 200, &body)
    };
    assert_eq!(answer(7, 30), Some(LeaseAnswer::Remaining(30)));
    assert_eq!(answer(7, -2), Some(LeaseAnswer::Remaining(0)), "the lease is about to be revoked");
    assert_eq!((answer(8, 30), answer(7, FOREVER)), (None, None));

    assert_eq!(query.answer(lease, 404, NOT_FOUND), Some(LeaseAnswer::NotFound));
    assert_eq!(query.answer(lease, 404, b"404 page not found\n"), None);
}
