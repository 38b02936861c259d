//! Range requests at the current or an earlier revision.
//!
//! A long read finds, sorts and counts keys in slices, and can be interrupted after any key. It shows a single revision,
//! regardless of writes and compactions in the meantime. If that revision is lost, because its hold has ended or a snapshot
//! has replaced the key space, a read of the current state starts again.

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::{KeyRange, Range, SortOrder, SortTarget};

use super::Mvcc;
use super::holds::{Hold, Holder};
use super::key_value::KeyValue;
use super::needed::NeededValues;
use super::progress::{ReadStage, Reading, Sorted};
use super::queues::{Lookup, SCANNED_KEYS_MIN, is_queue_query};
use super::response::{Body, RangeResult, Rejection, Response};
use super::versions::{NONE, Position, end_of};
use crate::step::Step;

/// A range request that is executed in slices.
#[derive(Debug)]
pub struct RangeReader {
    key: Vec<u8>,
    end: Vec<u8>,
    /// The request without its range.
    query: Range<'static>,
    reading: Reading,
    needed: NeededValues,
    /// `None` when all keys are found and counted.
    hold: Option<Hold>,
}

impl RangeReader {
    /// Without a hold, the caller has to keep the revision.
    pub(super) fn new(query: &Range<'_>, reading: Reading, hold: Option<Hold>) -> Self {
        Self {
            key: query.range.key.to_vec(),
            end: query.range.end.to_vec(),
            query: Range { range: KeyRange::one(b""), ..*query },
            reading,
            needed: NeededValues::default(),
            hold,
        }
    }

    pub(super) const fn result(&self) -> &RangeResult {
        &self.reading.result
    }

    /// Processes about `keys_max` more keys. When the read is done, [`RangeReader::finish`] can be called.
    ///
    /// # Errors
    /// [`Rejection::Compacted`] if the revision is lost, and either the request names it or the caller has taken keys of it.
    pub fn step(&mut self, store: &Mvcc, keys_max: usize) -> Result<Step, Rejection> {
        let query = Range { range: KeyRange { key: &self.key, end: &self.end }, ..self.query };
        if let Some(hold) = &mut self.hold
            && !store.keeps(hold)
        {
            if query.revision > 0 || self.reading.taken > 0 {
                return Err(Rejection::Compacted);
            }
            if self.reading.free_step(keys_max).is_done() {
                *self = store.begin_reader(&query, hold.holder)?;
            }
            return Ok(Step::More);
        }

        let mut budget = keys_max;
        let step = store.read_some(&query, &mut self.reading, &mut self.needed, &mut budget);
        if step.is_done() || self.reading.stage == ReadStage::Arrange {
            self.hold = None;
        }
        Ok(step)
    }

    /// The values that must be provided before the read can continue, because they determine the order of the keys.
    pub const fn needed(&mut self) -> &mut NeededValues {
        &mut self.needed
    }

    /// Size of the values that were read from snapshot files to sort the keys by value.
    pub const fn copied_bytes(&self) -> usize {
        self.reading.copied_bytes
    }

    /// The memory of the keys that a read keeps for sorting.
    pub fn sorting_bytes(&self) -> usize {
        self.reading.sorted.len() * size_of::<Sorted>() + self.reading.copied_bytes
    }

    /// The memory of the read, without the keys and values that it shares with the key space.
    pub fn memory(&self) -> usize {
        self.sorting_bytes() + self.reading.result.kvs.capacity() * size_of::<KeyValue>()
    }

    /// Removes the keys whose position in the response is known, which are then missing in the response.
    pub fn take_found(&mut self) -> Vec<KeyValue> {
        let Reading { result, taken, .. } = &mut self.reading;
        // The key beyond the limit isn't a part of the response.
        let count = result.kvs.len().min(limit(&self.query) - *taken);
        *taken += count;
        let rest = result.kvs.split_off(count);
        std::mem::replace(&mut result.kvs, rest)
    }

    /// Frees up to `keys_max` keys of an abandoned read, because freeing many keys at once takes too long.
    pub fn free_step(&mut self, keys_max: usize) -> Step {
        self.hold = None;
        self.reading.free_step(keys_max)
    }

    /// The response of a complete read.
    #[inline]
    #[must_use]
    pub fn finish(self, store: &Mvcc) -> Response {
        store.response_at(self.reading.now, Body::Range(self.reading.result))
    }
}

impl Mvcc {
    /// The version of a key at `revision`, or `None` if the key didn't exist then.
    #[inline]
    pub(crate) fn get(&self, key: &[u8], revision: Revision) -> Option<&KeyValue> {
        self.get_before(key, end_of(revision), &mut 0)
    }

    /// Like [`Self::get`], for the changes before `end`. Subtracts the cost of the search for an old version from `budget`.
    #[inline]
    pub(super) fn get_before(&self, key: &[u8], end: Position, budget: &mut usize) -> Option<&KeyValue> {
        let head = self.index.head(self.index.find(&self.versions, key)?);
        self.versions.visible_before(head, end, budget).map(|id| &self.versions[id].kv)
    }

    /// The revisions of the stored versions of a key, including its deletions. The newest one comes first.
    pub(crate) fn changes_of(&self, key: &[u8]) -> impl Iterator<Item = Revision> {
        let head = self.index.find(&self.versions, key).map(|position| self.index.head(position));
        let older = |id: &u32| Some(self.versions[*id].older).filter(|older| *older != NONE);
        std::iter::successors(head, older).map(|id| self.versions[id].revision)
    }

    /// Passes the slot of the newest version of each key in a range to `takes`, including deleted keys, until `takes` returns
    /// false. Returns the key at which to continue in this case.
    pub(super) fn walk(&self, range: &KeyRange<'_>, mut takes: impl FnMut(u32) -> bool) -> Option<&[u8]> {
        let mut at = self.index.seek(&self.versions, range.key);
        while let Some(position) = at {
            let head = self.index.head(position);
            let key = self.versions.key(head);
            if !range.contains(key) {
                break;
            }
            if !takes(head) {
                return Some(key);
            }
            at = self.index.next(position);
        }
        None
    }

    /// Passes the existing keys of a range to `takes` in order, until `takes` returns false or `steps` is zero. Each key has a
    /// cost of one step, including deleted ones. Returns the key at which to continue, if there may be more.
    pub fn visit(
        &self,
        range: &KeyRange<'_>,
        steps: &mut usize,
        mut takes: impl FnMut(&KeyValue) -> bool,
    ) -> Option<&[u8]> {
        self.walk(range, |head| {
            let has_step = *steps > 0;
            *steps = steps.saturating_sub(1);
            has_step && self.versions.visible(head, self.revision).is_none_or(|version| takes(&version.kv))
        })
    }

    /// Passes the keys that a range had at `revision` to `takes` in order, until `takes` returns false.
    pub(crate) fn visit_at(&self, range: &KeyRange<'_>, revision: Revision, mut takes: impl FnMut(&KeyValue) -> bool) {
        self.walk(range, |head| self.versions.visible(head, revision).is_none_or(|version| takes(&version.kv)));
    }

    /// Executes a range request at once. Only suitable for small ranges that aren't sorted by value. See [`Mvcc::begin_range`].
    ///
    /// # Errors
    /// The revision is compacted or in the future.
    pub fn range(&self, query: &Range<'_>) -> Result<Response, Rejection> {
        self.check_revision(query, self.revision)?;
        let mut reading = Reading::new(query, self.revision);
        let mut unlimited = usize::MAX;
        // Only a sort by value can stop early, and callers don't request one.
        let _ = self.read_some(query, &mut reading, &mut NeededValues::default(), &mut unlimited);
        Ok(self.response_at(reading.now, Body::Range(reading.result)))
    }

    /// Starts a range request that is executed in slices.
    ///
    /// # Errors
    /// See [`Mvcc::range`].
    pub fn begin_range(&self, query: &Range<'_>) -> Result<RangeReader, Rejection> {
        self.begin_reader(query, Holder::Read)
    }

    /// Like [`Mvcc::begin_range`], for a caller that calls [`RangeReader::take_found`] after each slice.
    ///
    /// # Errors
    /// See [`Mvcc::range`].
    pub fn begin_stream(&self, query: &Range<'_>) -> Result<RangeReader, Rejection> {
        self.begin_reader(query, Holder::Stream)
    }

    fn begin_reader(&self, query: &Range<'_>, holder: Holder) -> Result<RangeReader, Rejection> {
        self.check_revision(query, self.revision)?;

        let mut reading = Reading::new(query, self.revision);
        if holder == Holder::Stream {
            // `find_some` reserves memory for all keys only if `from` is empty. The caller takes the keys in small parts.
            reading.from = query.range.key.to_vec();
        }
        let hold = self.versions.holds.hold(reading.revision, holder);
        Ok(RangeReader::new(query, reading, Some(hold)))
    }

    /// Continues a read until `budget` is used up, or until a value has to be read first.
    pub(super) fn read_some(
        &self,
        query: &Range<'_>,
        reading: &mut Reading,
        needed: &mut NeededValues,
        budget: &mut usize,
    ) -> Step {
        if query.range.is_one() {
            *budget = budget.saturating_sub(1);
            let found = self.get_before(query.range.key, reading.end(), budget);
            reading.result.count = found.is_some().into();
            let found = found.filter(|kv| !query.count_only && passes(query, kv));
            reading.result.kvs.extend(found.map(|kv| returned(query, kv.clone())));
            reading.result.keys_only = is_keys_only(query);
            return Step::Done;
        }

        if is_queue_query(query) && reading.stage == ReadStage::Find && reading.from.is_empty() {
            match self.queues.borrow_mut().find(query, reading.revision, (&self.index, &self.versions), budget) {
                Lookup::Unfinished => return Step::More,
                Lookup::Scan => {}
                Lookup::Found { key, more, count } => {
                    *budget = budget.saturating_sub(1);
                    let found = key.map(|key| self.get(key, reading.revision).expect("the keys of a queue exist"));
                    let kvs = found.into_iter().cloned().collect();
                    reading.result = RangeResult { kvs, more, count, keys_only: query.keys_only };
                    return Step::Done;
                }
            }
        }

        if reading.stage == ReadStage::Find && self.find_some(query, reading, needed, budget).is_more() {
            return Step::More;
        }
        if reading.stage == ReadStage::Count && self.count_some(query, reading, budget).is_more() {
            return Step::More;
        }
        arrange_some(query, reading, budget)
    }

    fn find_some(
        &self,
        query: &Range<'_>,
        reading: &mut Reading,
        needed: &mut NeededValues,
        budget: &mut usize,
    ) -> Step {
        let end = reading.end();
        let Reading { from, sorted, copied_bytes, result, taken, .. } = reading;
        let (limit, is_in_order) = (limit(query) - *taken, is_in_order(query));
        let budget_before = *budget;
        let next = self.walk(&rest(query, from), |head| {
            // Reads one key beyond the limit, to find out if there are more.
            if *budget == 0 || result.kvs.len() > limit {
                return false;
            }
            *budget -= 1;
            let Some(id) = self.versions.visible_before(head, end, budget) else { return true };
            let version = &self.versions[id];
            if !passes(query, &version.kv) {
                result.count += 1;
                return true;
            }
            let by_value = query.target == SortTarget::Value;
            let Some(kv) = (if by_value { needed.get(&version.kv) } else { Some(version.kv.clone()) }) else {
                return false;
            };
            result.count += 1;
            if is_in_order {
                result.kvs.push(kv);
            } else {
                let copied = if by_value && !version.kv.is_in_memory() { kv.value_len() } else { 0 };
                *copied_bytes += copied;
                sorted.insert(Sorted::new(query, result.count, kv, copied));
                if sorted.len() > limit {
                    *copied_bytes -= sorted.pop_last().map_or(0, |last| last.copied_bytes);
                    result.more = true;
                }
            }
            true
        });
        let is_enough = result.kvs.len() > limit;
        let Some(next) = next else {
            if is_queue_query(query) && (!from.is_empty() || budget_before - *budget >= SCANNED_KEYS_MIN) {
                self.queues.borrow_mut().add(&query.range, result.count);
            }
            reading.stage = ReadStage::Arrange;
            return Step::Done;
        };
        if from.is_empty() && !is_enough && is_in_order {
            // Allocated at once, to avoid copying during growth. Only the newest keys can be counted without slices.
            let (newest, mut unlimited) = (end_of(Revision::new(u64::MAX)), usize::MAX);
            let (all, _) = self.index.count_some(&self.versions, &query.range, newest, &mut unlimited);
            result.kvs.reserve_exact((all as usize).min(limit.saturating_add(1)).saturating_sub(result.kvs.len()));
        }

        *from = next.to_vec();
        if is_enough {
            reading.stage = ReadStage::Count;
            if query.revision > 0 && reading.revision <= self.revision {
                // The count starts again, because the previous page knows the rest from one of the first keys of this page.
                reading.page = Some((std::mem::take(from), std::mem::take(&mut result.count)));
            }
        }
        Step::done_if(is_enough)
    }

    fn count_some(&self, query: &Range<'_>, reading: &mut Reading, budget: &mut usize) -> Step {
        let range = rest(query, &reading.from);
        let mut lists = self.lists.borrow_mut();
        let known = lists.known_rest(&range, reading.revision).filter(|_| reading.changes_seen.is_none());
        let unknown = KeyRange { end: known.map_or(range.end, |(key, _)| key), ..range };

        let (count, next) = self.index.count_some(&self.versions, &unknown, reading.end(), budget);
        reading.result.count += count;
        if let Some(next) = next {
            reading.from = next.to_vec();
            return Step::More;
        }

        reading.result.count += known.map_or(0, |(_, count)| count);
        if let Some((next, before)) = reading.page.take() {
            lists.add(&query.range, reading.revision, next, reading.result.count - before);
        }
        reading.stage = ReadStage::Arrange;
        Step::Done
    }
}

/// The rest of a range from key `from` on.
const fn rest<'a>(query: &Range<'a>, from: &'a [u8]) -> KeyRange<'a> {
    KeyRange { key: if from.is_empty() { query.range.key } else { from }, end: query.range.end }
}

/// Moves sorted keys to the result, until `budget` is used up.
fn arrange_some(query: &Range<'_>, reading: &mut Reading, budget: &mut usize) -> Step {
    let Reading { sorted, result, taken, .. } = reading;
    if result.kvs.is_empty() && *taken == 0 {
        result.kvs.reserve_exact(sorted.len());
    }
    while *budget > 0
        && let Some(next) = sorted.pop_first()
    {
        *budget -= 1;
        result.kvs.push(returned(query, next.kv));
    }
    if !sorted.is_empty() {
        return Step::More;
    }
    if result.kvs.len() > limit(query) - *taken {
        result.kvs.pop();
        result.more = true;
    }
    result.keys_only = is_keys_only(query);
    Step::Done
}

/// Whether the response omits values and leases. etcd reads such keys from its index, unless it has to sort them by value.
pub(super) fn is_keys_only(query: &Range<'_>) -> bool {
    query.keys_only && !query.count_only && query.target != SortTarget::Value
}

/// A version as it is in the result. If only the value has to be omitted, it is removed here.
fn returned(query: &Range<'_>, kv: KeyValue) -> KeyValue {
    if query.keys_only && !is_keys_only(query) { kv.with_empty_value() } else { kv }
}

pub(super) fn limit(query: &Range<'_>) -> usize {
    usize::try_from(query.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

pub(super) fn is_in_order(query: &Range<'_>) -> bool {
    query.target == SortTarget::Key && query.order != Some(SortOrder::Descend)
}

/// Whether a key matches the revision filters of the request.
fn passes(query: &Range<'_>, kv: &KeyValue) -> bool {
    let bounds = [query.min_mod_revision, query.max_mod_revision, query.min_create_revision, query.max_create_revision];
    if bounds == [0; 4] {
        return true;
    }
    let parts = kv.parts();
    let within = |revision: Revision, min: i64, max: i64| {
        let revision = revision.get() as i64;
        (min == 0 || revision >= min) && (max == 0 || revision <= max)
    };
    within(parts.mod_revision, bounds[0], bounds[1]) && within(parts.create_revision, bounds[2], bounds[3])
}
