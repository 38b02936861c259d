//! Finds the most requested prefixes. A prefix is the first part of a key's path.
//!
//! Memory is constant: there are [`SLOTS`] counters, and a prefix without a counter replaces the one with the smallest count.
//! This is the algorithm Space-Saving (Metwally, Agrawal, El Abbadi, "Efficient Computation of Frequent and Top-k Elements in
//! Data Streams", 2005). It finds every prefix with more than 1/[`SLOTS`] of all samples. A count is too high by at most the
//! smallest count.
//!
//! Only one in [`SAMPLE_EVERY`] requests is counted. Whenever the number of samples reaches [`HALVE_AFTER`], this
//! number and all counts are halved, so that old requests lose weight.
//!
//! Longer prefixes are counted on request, among the keys of the last [`RECENT_KEYS`] samples.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of prefixes that are counted at the same time.
pub const SLOTS: usize = 32;
pub const SAMPLE_EVERY: u32 = 16;
/// Longer prefixes are truncated.
const PREFIX_BYTES_MAX: usize = 64;
/// About four million requests, which take some minutes under load.
const HALVE_AFTER: u64 = 1 << 18;
const RECENT_KEYS: usize = 2048;
/// Longer keys are truncated.
const RECENT_KEY_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HotPrefix {
    /// The key up to the next `/` after its first byte.
    pub prefix: Vec<u8>,
    /// Number of samples, in which old ones have less weight.
    pub count: u64,
}

#[derive(Debug, Default)]
pub struct HotPrefixes {
    requests: Cell<u32>,
    slots: RefCell<Vec<HotPrefix>>,
    samples: Cell<u64>,
    recent: RefCell<VecDeque<Vec<u8>>>,
}

impl HotPrefixes {
    /// Records a request for the key at `path`.
    #[inline]
    pub fn see(&self, path: &[u8]) {
        let requests = self.requests.get();
        self.requests.set(requests.wrapping_add(1));
        if requests.is_multiple_of(SAMPLE_EVERY) {
            self.sample(path);
            self.remember(path);
        }
    }

    #[cold]
    fn remember(&self, path: &[u8]) {
        let mut recent = self.recent.borrow_mut();
        let oldest = if recent.len() == RECENT_KEYS { recent.pop_front() } else { None };
        let mut key = oldest.unwrap_or_default();
        path[..path.len().min(RECENT_KEY_BYTES_MAX)].clone_into(&mut key);
        recent.push_back(key);
    }

    /// The keys and directories directly below `parent`, in descending order of their recent samples. Directories end in `/`.
    pub fn ranking_below(&self, parent: &[u8]) -> Vec<HotPrefix> {
        let recent = self.recent.borrow();
        let mut counts = BTreeMap::new();
        for key in recent.iter().filter(|key| key.starts_with(parent)) {
            let end =
                (parent.len() + 1..key.len()).find(|&index| key[index] == b'/').map_or(key.len(), |index| index + 1);
            *counts.entry(&key[..end]).or_default() += 1;
        }

        let mut ranking: Vec<_> =
            counts.into_iter().map(|(prefix, count)| HotPrefix { prefix: prefix.to_vec(), count }).collect();
        sort(&mut ranking);
        ranking
    }

    #[cold]
    fn sample(&self, path: &[u8]) {
        let end = path.iter().skip(1).position(|&byte| byte == b'/').map_or(path.len(), |index| index + 1);
        let prefix = &path[..end.min(PREFIX_BYTES_MAX)];
        let mut slots = self.slots.borrow_mut();
        if self.samples.get() >= HALVE_AFTER {
            slots.iter_mut().for_each(|slot| slot.count /= 2);
            self.samples.set(self.samples.get() / 2);
        }
        self.samples.set(self.samples.get() + 1);
        if let Some(slot) = slots.iter_mut().find(|slot| slot.prefix == prefix) {
            slot.count += 1;
        } else if slots.len() < SLOTS {
            slots.push(HotPrefix { prefix: prefix.to_owned(), count: 1 });
        } else {
            let smallest = slots.iter_mut().min_by_key(|slot| slot.count).expect("all slots are in use");
            smallest.prefix.clear();
            smallest.prefix.extend_from_slice(prefix);
            smallest.count += 1;
        }
    }

    /// Number of all samples, in which old ones have less weight.
    pub fn samples(&self) -> u64 {
        self.samples.get()
    }

    /// The prefixes in descending order of their counts.
    pub fn ranking(&self) -> Vec<HotPrefix> {
        let mut ranking = self.slots.borrow().clone();
        sort(&mut ranking);
        ranking
    }
}

/// Merges the rankings of two stores. Adds the counts of prefixes that both contain.
#[must_use]
pub fn merge(mut ranking: Vec<HotPrefix>, other: Vec<HotPrefix>) -> Vec<HotPrefix> {
    for hot in other {
        match ranking.iter_mut().find(|known| known.prefix == hot.prefix) {
            Some(known) => known.count += hot.count,
            None => ranking.push(hot),
        }
    }
    sort(&mut ranking);
    ranking
}

fn sort(ranking: &mut [HotPrefix]) {
    ranking.sort_by(|a, b| b.count.cmp(&a.count).then_with(|| a.prefix.cmp(&b.prefix)));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn see(hot: &HotPrefixes, path: &str, times: u32) {
        (0..times * SAMPLE_EVERY).for_each(|_| hot.see(path.as_bytes()));
    }

    #[test]
    fn finds_the_most_requested_prefixes() {
        let hot = HotPrefixes::default();
        for round in 0..1000 {
            see(&hot, &format!("/rare{round}/x"), 1);
            see(&hot, "/often/a/b", 2);
            see(&hot, "/sometimes", 1);
        }
        let ranking = hot.ranking();
        assert_eq!(ranking.len(), SLOTS);
        assert_eq!((ranking[0].prefix.as_slice(), ranking[1].prefix.as_slice()), (&b"/often"[..], &b"/sometimes"[..]));
        assert!((2000..2100).contains(&ranking[0].count), "{}", ranking[0].count);
        assert_eq!(hot.samples(), 4000);
    }

    #[test]
    fn old_requests_lose_weight() {
        let hot = HotPrefixes::default();
        see(&hot, "/old", HALVE_AFTER as u32);
        see(&hot, "/new", HALVE_AFTER as u32 - 1);
        assert_eq!(hot.ranking()[0].prefix, b"/new");
        assert!(hot.samples() <= HALVE_AFTER);
    }

    #[test]
    fn ranks_recent_requests_at_any_depth() {
        let hot = HotPrefixes::default();
        see(&hot, "/a/b/forgotten", 5);
        see(&hot, "/a/b/c/1", RECENT_KEYS as u32 - 3);
        see(&hot, "/a/b/key", 2);
        see(&hot, "/other", 1);

        let entry = |prefix: &str, count: usize| HotPrefix { prefix: prefix.into(), count: count as u64 };
        assert_eq!(hot.ranking_below(b""), [entry("/a/", RECENT_KEYS - 1), entry("/other", 1)]);
        assert_eq!(hot.ranking_below(b"/a/b/"), [entry("/a/b/c/", RECENT_KEYS - 3), entry("/a/b/key", 2)]);
        assert_eq!(hot.ranking_below(b"/none/"), []);
    }

    #[test]
    fn merges_rankings() {
        let hot = |prefix: &str, count| HotPrefix { prefix: prefix.as_bytes().to_vec(), count };
        let merged = merge(vec![hot("/a", 5), hot("/b", 2)], vec![hot("c", 6), hot("/b", 4)]);
        assert_eq!(merged, [hot("/b", 6), hot("c", 6), hot("/a", 5)]);
    }

    #[test]
    fn truncates_long_prefixes_and_counts_the_root() {
        let hot = HotPrefixes::default();
        see(&hot, "/", 1);
        see(&hot, &format!("/{}", "n".repeat(1000)), 2);
        let ranking = hot.ranking();
        assert_eq!((ranking[0].prefix.len(), ranking[1].prefix.as_slice()), (PREFIX_BYTES_MAX, &b"/"[..]));
    }
}
