//! The requests of a load, and the keys that they have written.

use crate::error::BenchError;
use crate::quota::QuotaGuard;

/// Number of digits in a key name. `--key-space` allows at most 10^8 keys.
pub const KEY_DIGITS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Get,
    Put,
    Delete,
    // Only the v3 API has the following ones.
    List,
    Txn,
    Grant,
    Renew,
    Revoke,
}

#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub verb: Verb,
    /// The number of a key or of a lease.
    pub number: usize,
}

impl Request {
    pub fn is_write(self) -> bool {
        matches!(self.verb, Verb::Put | Verb::Txn)
    }
}

/// Key names have a fixed width, so that an encoded request only needs other digits for another key.
pub fn write_digits(digits: &mut [u8], mut number: usize) {
    for digit in digits[..KEY_DIGITS].iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// A bit for each key.
#[derive(Default)]
pub struct KeySet(Vec<u64>);

impl KeySet {
    fn contains(&self, key: usize) -> bool {
        self.0.get(key / 64).is_some_and(|word| word >> (key % 64) & 1 == 1)
    }

    fn insert(&mut self, key: usize) {
        let (word, bit) = (key / 64, 1 << (key % 64));
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= bit;
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = usize> {
        let words = self.0.iter().enumerate().filter(|(_, word)| **word != 0);
        words.flat_map(|(at, word)| (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| at * 64 + bit))
    }
}

/// What a load leaves in the server.
#[derive(Default)]
pub struct Writes {
    pub guard: QuotaGuard,
    /// The cost of a write for the quota.
    pub cost: u64,
    /// In the v3 API, the replaced value stays.
    pub keeps_versions: bool,
    pub keys: KeySet,
}

impl Writes {
    /// Must succeed before a request is sent. Returns the cost that the guard has reserved.
    pub fn begin(&mut self, request: Request) -> Result<u64, BenchError> {
        if !request.is_write() {
            return Ok(0);
        }
        let cost = if self.keeps_versions || !self.keys.contains(request.number) { self.cost } else { 0 };
        self.guard.reserve(cost)?;
        self.keys.insert(request.number);
        Ok(cost)
    }
}

#[test]
fn a_set_returns_each_key_once() {
    let mut keys = KeySet::default();
    [700, 0, 63, 64, 700].into_iter().for_each(|key| keys.insert(key));
    assert_eq!([0, 1, 64, 700, 7000].map(|key| keys.contains(key)), [true, false, true, true, false]);
    assert_eq!((keys.len(), keys.iter().collect::<Vec<_>>()), (4, vec![0, 63, 64, 700]));
}

#[test]
fn the_key_of_a_refused_write_is_not_cleaned_up() {
    let mut writes = Writes { guard: QuotaGuard::with_budget(10), cost: 10, ..Writes::default() };
    let costs = [1, 1, 2].map(|number| writes.begin(Request { verb: Verb::Put, number }).ok());
    assert_eq!((costs, writes.keys.iter().collect::<Vec<_>>()), ([Some(10), Some(0), None], vec![1]));
}
