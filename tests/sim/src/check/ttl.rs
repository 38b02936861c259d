//! Checks that no v2 key expires before its TTL has passed since the last acknowledged write or refresh.
//!
//! Times are true times, independent of the clocks of members. There is one exception: a snapshot contains expiration
//! dates, which another clock may interpret. So a key may expire early by the difference between clocks if any member
//! has started or installed a snapshot since the write was requested.

use std::collections::BTreeMap;

use super::CheckResult;

/// The TTL that an acknowledged write or refresh has set.
#[derive(Clone, Copy, Debug)]
struct TtlPromise {
    index: u64,
    requested_at: u64,
    /// `None` if the key never expires.
    ttl: Option<u64>,
}

#[derive(Default)]
pub struct TtlChecker {
    promises: BTreeMap<Vec<u8>, Vec<TtlPromise>>,
    /// Requests without an answer that may have set a TTL: their IDs, and the time from which the key may then expire.
    unanswered: BTreeMap<Vec<u8>, Vec<(u64, u64)>>,
    /// When any member last started or installed a snapshot.
    snapshot_loaded: u64,
}

impl TtlChecker {
    /// A client sends a write or refresh. If it has an effect, the key may expire from `until` on.
    pub fn request(&mut self, key: &[u8], request_id: u64, until: u64) {
        self.unanswered.entry(key.to_vec()).or_default().push((request_id, until));
    }

    /// The request was answered. If it had an effect, [`TtlChecker::promise`] is called, too.
    pub fn answered(&mut self, key: &[u8], request_id: u64) {
        if let Some(unanswered) = self.unanswered.get_mut(key) {
            unanswered.retain(|(other, _)| *other != request_id);
        }
    }

    pub fn promise(&mut self, key: &[u8], index: u64, requested_at: u64, ttl: Option<u64>) {
        self.promises.entry(key.to_vec()).or_default().push(TtlPromise { index, requested_at, ttl });
    }

    /// A trial reports a time in the future, because an etcd leader always expires keys by their dates.
    pub fn snapshot_loaded(&mut self, now: u64) {
        self.snapshot_loaded = self.snapshot_loaded.max(now);
    }

    /// The event with this index has expired the key. Fails if that is too early, even if clocks differ by
    /// `clock_difference`.
    pub fn expired(&self, key: &[u8], index: u64, now: u64, clock_difference: u64) -> CheckResult {
        if self
            .unanswered
            .get(key)
            .is_some_and(|unanswered| unanswered.iter().any(|(_, until)| *until <= now + clock_difference))
        {
            // The unanswered request may have set this TTL.
            return Ok(());
        }
        let promises = self.promises.get(key).map_or(&[][..], Vec::as_slice);
        let Some(last) = promises.iter().filter(|promise| promise.index < index).max_by_key(|promise| promise.index)
        else {
            return Ok(());
        };
        let key = String::from_utf8_lossy(key);
        let clock_difference = if last.requested_at < self.snapshot_loaded { clock_difference } else { 0 };
        match last.ttl {
            None => Err(format!("{key} expired at index {index}, but has no TTL since index {}", last.index)),
            Some(ttl) if now + clock_difference < last.requested_at + ttl => {
                Err(format!("{key} expired after {} ns, but its TTL is {ttl} ns", now - last.requested_at))
            }
            Some(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_expiry_passes_and_early_expiry_is_rejected() {
        let mut deadlines = TtlChecker::default();
        deadlines.promise(b"/t", 5, 100, Some(900));
        deadlines.expired(b"/t", 9, 1000, 0).unwrap();
        deadlines.expired(b"/t", 4, 0, 0).unwrap();
        deadlines.expired(b"/other", 9, 0, 0).unwrap();
        assert!(deadlines.expired(b"/t", 9, 999, 5000).is_err(), "clocks don't matter without a snapshot");
        deadlines.snapshot_loaded(200);
        deadlines.expired(b"/t", 9, 900, 100).unwrap();
        assert!(deadlines.expired(b"/t", 9, 900, 99).is_err(), "the difference between clocks is smaller");
        deadlines.promise(b"/t", 7, 200, Some(2800));
        assert!(deadlines.expired(b"/t", 9, 2000, 0).is_err(), "a refresh was forgotten");
        deadlines.request(b"/t", 1, 1500);
        deadlines.expired(b"/t", 9, 2000, 0).unwrap();
        deadlines.answered(b"/t", 1);
        assert!(deadlines.expired(b"/t", 9, 2000, 0).is_err(), "the request had no effect");
        deadlines.promise(b"/t", 8, 300, None);
        assert!(deadlines.expired(b"/t", 9, 9000, 0).is_err(), "the last write has removed the TTL");
    }

    #[test]
    fn a_start_does_not_end_the_exception_of_a_trial() {
        let mut deadlines = TtlChecker::default();
        deadlines.snapshot_loaded(150);
        deadlines.snapshot_loaded(90);
        deadlines.promise(b"/t", 5, 100, Some(900));
        deadlines.expired(b"/t", 9, 110, 5000).unwrap();
    }
}
