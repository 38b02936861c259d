//! Ranges whose keys are read while the response is sent, so that a response needs no memory that grows with its length.
//!
//! A range in a transaction sees the earlier changes of that transaction, but not the later ones, which have the same revision.
//! Its *pin* is therefore a position in the log of versions. Reads don't change the key space, so members may differ in which
//! ranges they pin.

use std::cell::RefCell;
use std::rc::Rc;

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::{KeyRange, Range, SortTarget};

use super::Mvcc;
use super::holds::{Hold, Holder};
use super::key_value::KeyValue;
use super::needed::NeededValues;
use super::progress::Reading;
use super::range::{RangeReader, is_in_order, is_keys_only, limit};
use super::response::{Body, RangeResult, Rejection, Response};
use crate::step::Step;

/// The cost up to which a range is counted to find out whether it is short.
const COUNTING_MAX: usize = 1000;

/// A range that hasn't been read yet. It can be read several times with the same result.
#[derive(Clone, Debug)]
pub struct PinnedRange(Rc<Pin>);

#[derive(Debug)]
struct Pin {
    key: Vec<u8>,
    end: Vec<u8>,
    /// The request without its range.
    query: Range<'static>,
    /// The newest revision that the request has seen.
    now: Revision,
    /// See [`Reading::changes_seen`].
    changes_seen: Option<u32>,
    hold: RefCell<Hold>,
}

impl PartialEq for PinnedRange {
    fn eq(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for PinnedRange {}

impl PinnedRange {
    /// Starts to read the keys.
    #[must_use]
    pub fn read(&self) -> PinnedReader {
        let Pin { key, end, query, now, changes_seen, .. } = &*self.0;
        let query = Range { range: KeyRange { key, end }, ..*query };
        let reading = Reading { changes_seen: *changes_seen, from: key.clone(), ..Reading::new(&query, *now) };
        PinnedReader { range: self.clone(), reader: RangeReader::new(&query, reading, None) }
    }

    /// See [`RangeResult::keys_only`].
    #[must_use]
    pub fn is_keys_only(&self) -> bool {
        is_keys_only(&self.0.query)
    }
}

/// One pass over the keys of a [`PinnedRange`].
#[derive(Debug)]
pub struct PinnedReader {
    range: PinnedRange,
    reader: RangeReader,
}

impl PinnedReader {
    /// Processes about `keys_max` more keys. Returns the next keys of the result, and whether they are the last ones.
    ///
    /// # Errors
    /// [`Rejection::Compacted`] if the revision is lost, because its hold has ended or a snapshot has replaced the key space.
    pub fn step(&mut self, store: &Mvcc, keys_max: usize) -> Result<(Vec<KeyValue>, Step), Rejection> {
        if !store.keeps(&mut self.range.0.hold.borrow_mut()) {
            return Err(Rejection::Compacted);
        }
        let step = self.reader.step(store, keys_max)?;
        Ok((self.reader.take_found(), step))
    }

    /// The result of a complete pass, without its keys.
    #[must_use]
    pub fn result(&self) -> RangeResult {
        self.reader.result().clone()
    }

    /// See [`RangeReader::needed`].
    pub const fn needed(&mut self) -> &mut NeededValues {
        self.reader.needed()
    }

    /// The progress, which tells the memory for sorting.
    #[must_use]
    pub const fn progress(&self) -> &RangeReader {
        &self.reader
    }

    /// See [`RangeReader::free_step`].
    pub fn free_step(&mut self, keys_max: usize) -> Step {
        self.reader.free_step(keys_max)
    }
}

impl Mvcc {
    /// Limits the keys that the ranges in the response to a transaction contain together. Further ranges are
    /// [`Body::PinnedRange`]s, unless they have at most one key. Initially, there is no limit.
    pub const fn pin_ranges_above(&mut self, keys: usize) {
        self.txn_keys_max = keys;
    }

    /// The response to a range request as a [`Body::PinnedRange`], if it may have more than `keys_max` keys. A sorted range isn't
    /// pinned, because each pass would sort it again.
    ///
    /// # Errors
    /// See [`Mvcc::range`].
    pub fn pin_range(&self, query: &Range<'_>, keys_max: usize) -> Result<Option<Response>, Rejection> {
        self.check_revision(query, self.revision)?;
        let is_pinned = is_in_order(query) && self.may_exceed(query, self.revision, keys_max, &mut 0);
        Ok(is_pinned.then(|| self.response(self.pin(query, self.revision, 0))))
    }

    /// Whether a range may need more memory than `keys_max` keys that it shares with the key space. `now` is the newest revision
    /// that it sees.
    pub(super) fn may_exceed(&self, query: &Range<'_>, now: Revision, keys_max: usize, budget: &mut usize) -> bool {
        if keys_max == usize::MAX || query.range.is_one() || query.count_only {
            return false;
        }
        // Sorting by value copies the values that are on disk.
        if query.target == SortTarget::Value {
            return true;
        }
        if limit(query) <= keys_max.max(1) {
            return false;
        }

        let (end, mut left) = (Reading::new(query, now).end(), COUNTING_MAX);
        let (count, rest) = self.index.count_some(&self.versions, &query.range, end, &mut left);
        *budget = budget.saturating_sub(COUNTING_MAX - left);
        rest.is_some() || count > keys_max.max(1) as u64
    }

    /// Pins a range that sees the revision `complete`, and the first `changes` of the next revision.
    pub(super) fn pin(&self, query: &Range<'_>, complete: Revision, changes: u32) -> Body {
        let changes_seen = (changes > 0 && query.revision <= 0).then_some(changes);
        // Keys that the transaction changes later are read in their versions of the revision before.
        let hold = self.versions.holds.hold(Reading::new(query, complete).revision, Holder::Response);
        Body::PinnedRange(PinnedRange(Rc::new(Pin {
            key: query.range.key.to_vec(),
            end: query.range.end.to_vec(),
            query: Range { range: KeyRange::one(b""), ..*query },
            now: if changes > 0 { complete.next() } else { complete },
            changes_seen,
            hold: RefCell::new(hold),
        })))
    }
}
