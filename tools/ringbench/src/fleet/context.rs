//! What all clients of a run share.

use std::time::Duration;

use mio::Poll;
use ringd_messages::v3::AuthenticateRequest;

use super::keys::Keys;
use super::tally::Tally;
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
    pub poll: Poll,
    /// The time since the first worker began.
    pub now: Duration,
    pub rng: Rng,
    pub buffer: Vec<u8>,
    /// For each watched key, the highest version that the writer or any worker has seen.
    pub versions: Vec<i64>,
    pub tally: Tally,
}

impl Context<'_> {
    pub fn note_version(&mut self, key: usize, version: i64) {
        self.versions[key] = self.versions[key].max(version);
    }
}
