//! What all clients of a run share.

use std::time::Duration;

use ringd_messages::v3::AuthenticateRequest;

use super::keys::Keys;
use super::tally::{FailureKind, Tally};
use crate::error::BenchError;
use crate::poller::Poller;
use crate::quota::QuotaGuard;
use crate::rng::Rng;
use crate::target::Target;

pub struct Plan {
    pub targets: Vec<Target>,
    pub login: Option<AuthenticateRequest>,
    pub keys: Keys,
    pub workers: usize,
    pub ttl: Duration,
}

pub struct Context<'a> {
    pub plan: &'a Plan,
    pub poller: Poller,
    pub guard: QuotaGuard,
    /// The guard has refused a write.
    pub refusal: Option<BenchError>,
    /// The time since the first worker began.
    pub now: Duration,
    pub rng: Rng,
    pub buffer: Vec<u8>,
    /// For each watched key, the highest version that the writer or any worker has seen.
    pub versions: Vec<i64>,
    pub tally: Tally,
}

impl Context<'_> {
    pub fn count_failure(&mut self, kind: FailureKind, step: &'static str, cause: String) {
        self.tally.count_failure(kind, step, cause, self.now);
    }

    pub fn note_version(&mut self, key: usize, version: i64) {
        self.versions[key] = self.versions[key].max(version);
    }
}
