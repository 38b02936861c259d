//! The entries with which the ringd members of a trial run the checks together.
//!
//! For etcd, such an entry reads the alarms, which has no effect. The step is in a field that etcd ignores.

use ringd_storage::ids::RaftIndex;
use ringd_storage::payload::codec;
use serde::{Deserialize, Serialize};

use super::checks::Checks;
use super::fields::{fields, push_field};
use super::request::field;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CheckStep {
    /// Begins a round. With a `request`, the operator asks for the takeover, and overrides these checks.
    Begin { request: Option<Checks> },
    /// The result of the proposer, for the round that this entry has begun.
    Report { round: RaftIndex, report: Report },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The hash of the state at the beginning of the round. `None` if the member was writing a snapshot.
    pub(crate) hash: Option<u64>,
    pub(crate) failed: Checks,
    /// Whether the member has `--ringd-takeover manual`.
    pub(crate) is_manual: bool,
}

impl CheckStep {
    /// The content of a `Command::Etcd`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut request = Vec::new();
        push_field(&mut request, field::ALARM, |out| {
            push_field(out, field::STAMP, |out| codec::encode_into(self, out))
        });
        request
    }

    /// Finds the step in a request. It counts only if ringd has proposed it, because etcd keeps the unknown fields of its clients.
    pub(crate) fn decode(request: &[u8]) -> Option<Self> {
        let find = |message, wanted| fields(message).flatten().find(|(number, _)| *number == wanted)?.1.bytes().ok();
        codec::decode(find(find(request, field::ALARM)?, field::STAMP)?).ok()
    }
}
