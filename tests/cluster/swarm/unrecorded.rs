//! Adds the writes to a history that members have proposed by themselves, or for clients whose calls the model doesn't know.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::entries::write_of;
use super::history::{Call, History, Request};
use super::logs::Log;
use super::model::Write;

/// The prefix of the keys that such clients use.
pub const UNRECORDED: &str = "unrecorded/";

/// The requests that members may propose by themselves.
#[derive(Clone, Copy)]
pub struct OwnWrites {
    /// Automatic compactions, and erasures.
    pub compactions: bool,
    /// In etcd's log, the expiry of a lease is a revocation.
    pub revocations: bool,
}

pub fn add_unrecorded_writes(history: &mut History, logs: &[Log], own: OwnWrites) {
    let entries: BTreeMap<_, _> = logs.iter().flat_map(|log| log.entries.range(history.start.index + 1..)).collect();
    let first_call = history.calls.first().expect("a call").begin;

    for write in entries.into_values().filter_map(write_of) {
        let Write::Request { request, at } = write else { continue };
        let is_unrecorded = match &request {
            Request::Compact(_) => own.compactions,
            Request::LeaseRevoke(_) => own.revocations,
            _ => memchr::memmem::find(&request.encode().1, UNRECORDED.as_bytes()).is_some(),
        };
        // etcd's entries have no time.
        let begin = if at == 0 { first_call } else { instant_of(at) };
        history.calls.extend(is_unrecorded.then(|| Call::unanswered(request, begin)));
    }
}

/// Converts the time of an entry. The order of the two clocks' readings makes the result early rather than late.
fn instant_of(nanos: u64) -> Instant {
    let now = Instant::now();
    let age = SystemTime::now().duration_since(UNIX_EPOCH + Duration::from_nanos(nanos));
    now - age.unwrap_or_default()
}
