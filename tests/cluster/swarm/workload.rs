//! Random requests for ten keys. Each value is written only once.

use ringd_messages::v3::*;
use ringd_testkit::v3::{delete_request, put_request, range_request, txn_request};

use super::history::{Body, Request, Response};
use super::random::Random;

const KEYS: u64 = 10;
/// The range of the ten keys, and of the [`filler_key`]s.
pub const ALL_KEYS: (&str, &str) = ("key/", "key0");
/// The fillers are between this key and the next one, so that long reads find changing keys in their first and last slices.
const BEFORE_FILLERS: u64 = 4;
/// Values of 128 bytes and more can stay on disk.
const LONG_VALUE_BYTES: usize = 200;
/// The minimum with the default election timeout, so that leases expire during a round.
pub const TTL_SECONDS: i64 = 2;
/// How far back reads and watches begin. Compactions remove about half of these revisions.
const RECENT_REVISIONS: u64 = 40;

impl Random {
    /// A revision shortly before `latest`, or `latest` itself.
    pub fn recent(&mut self, latest: i64) -> i64 {
        (latest - self.below(RECENT_REVISIONS).cast_signed()).max(1)
    }

    /// The start and the end of one key, of some keys, or of all keys.
    pub fn range(&mut self) -> (String, String) {
        let first = self.below(KEYS - 1);
        match self.below(3) {
            0 => (key(self.below(KEYS)), String::new()),
            1 => (key(first), key(first + 1 + self.below(KEYS - 1 - first))),
            _ => (ALL_KEYS.0.to_owned(), ALL_KEYS.1.to_owned()),
        }
    }
}

fn key(number: u64) -> String {
    format!("key/{}", number % KEYS)
}

/// A key that is written once, and makes ranges long.
pub fn filler_key(number: usize) -> String {
    format!("{}/{number:04}", key(BEFORE_FILLERS))
}

pub fn compare(key: &[u8], result: CompareResult, operand: CompareTargetUnion) -> Compare {
    let target = match operand {
        CompareTargetUnion::Version(_) => CompareTarget::Version,
        CompareTargetUnion::CreateRevision(_) => CompareTarget::Create,
        CompareTargetUnion::ModRevision(_) => CompareTarget::Mod,
        CompareTargetUnion::Value(_) => CompareTarget::Value,
        CompareTargetUnion::Lease(_) => CompareTarget::Lease,
    };
    let (result, target, target_union) = (result.into(), target.into(), Some(operand));
    Compare { key: key.into(), range_end: Vec::new(), result, target, target_union }
}

/// The requests of one client.
pub struct Workload {
    pub random: Random,
    client: u64,
    /// The number of values and leases so far.
    created: u64,
    /// The last lease of this client, which may have ended, or 0.
    lease: i64,
    /// A key as this client has just read it.
    seen: Option<KeyValue>,
}

impl Workload {
    pub fn new(client: u64, random: Random) -> Self {
        Self { random, client, created: 0, lease: 0, seen: None }
    }

    /// `latest` is the highest revision that any client has received.
    pub fn next(&mut self, latest: i64) -> Request {
        if let Some(seen) = self.seen.take() {
            return Request::Txn(self.compare_and_swap(seen));
        }
        let number = self.random.below(KEYS);
        match self.random.below(40) {
            0..12 => Request::Put(self.put(number)),
            12..14 => Request::DeleteRange(self.delete(number)),
            14 => {
                let (start, end) = (key(BEFORE_FILLERS + 1 + number % 3), ALL_KEYS.1);
                Request::DeleteRange(DeleteRangeRequest { prev_kv: true, ..delete_request(&start, end) })
            }
            15..21 => Request::Txn(self.write_txn(number, latest)),
            21..24 => Request::Txn(self.read_txn(latest)),
            24..33 => Request::Range(self.read(latest)),
            33..38 => Request::RangeStream(self.read(latest)),
            38 if self.lease != 0 && self.random.one_in(3) => {
                Request::LeaseRevoke(LeaseRevokeRequest { id: self.lease })
            }
            _ => {
                self.created += 1;
                self.lease = (self.client << 32 | self.created).cast_signed();
                Request::LeaseGrant(LeaseGrantRequest { id: self.lease, ttl: TTL_SECONDS })
            }
        }
    }

    /// Lets a compare-and-swap follow some reads of one key.
    pub fn observe(&mut self, request: &Request, response: &Response) {
        if let (Request::Range(range), Body::Range(found)) = (request, &response.body)
            && range.range_end.is_empty()
        {
            self.seen = found.kvs.first().cloned();
        }
    }

    fn value(&mut self) -> String {
        self.created += 1;
        let width = if self.random.one_in(4) { 0 } else { LONG_VALUE_BYTES };
        format!("{:.<width$}", format!("{}-{}", self.client, self.created))
    }

    fn put(&mut self, number: u64) -> PutRequest {
        let put = PutRequest { prev_kv: self.random.one_in(2), ..put_request(&key(number), &self.value()) };
        match self.random.below(10) {
            0 => PutRequest { value: Vec::new(), ignore_value: true, ..put },
            1..4 => PutRequest { lease: self.lease, ..put },
            _ => put,
        }
    }

    fn delete(&mut self, number: u64) -> DeleteRangeRequest {
        DeleteRangeRequest { prev_kv: self.random.one_in(2), ..delete_request(&key(number), "") }
    }

    /// A read of the current revision.
    fn range(&mut self) -> RangeRequest {
        let (start, end) = self.random.range();
        RangeRequest {
            limit: if self.random.one_in(3) { 1 + self.random.below(KEYS).cast_signed() } else { 0 },
            keys_only: self.random.one_in(5),
            count_only: self.random.one_in(10),
            ..range_request(&start, &end)
        }
    }

    fn read(&mut self, latest: i64) -> RangeRequest {
        match self.random.below(8) {
            0 | 1 => RangeRequest { revision: self.random.recent(latest), ..self.range() },
            2 => RangeRequest { serializable: true, ..self.range() },
            _ => self.range(),
        }
    }

    fn condition(&mut self, latest: i64) -> Compare {
        let results = [CompareResult::Equal, CompareResult::NotEqual, CompareResult::Greater, CompareResult::Less];
        let operand = match self.random.below(5) {
            0 => CompareTargetUnion::Version(self.random.below(4).cast_signed()),
            1 => CompareTargetUnion::CreateRevision(self.random.recent(latest)),
            2 => CompareTargetUnion::ModRevision(self.random.recent(latest)),
            3 => CompareTargetUnion::Value(self.value().into()),
            _ => CompareTargetUnion::Lease(self.lease),
        };
        compare(key(self.random.below(KEYS)).as_bytes(), results[self.random.index(results.len())], operand)
    }

    fn compare_and_swap(&mut self, seen: KeyValue) -> TxnRequest {
        let operand = if self.random.one_in(2) {
            CompareTargetUnion::Value(seen.value)
        } else {
            CompareTargetUnion::ModRevision(seen.mod_revision)
        };
        let key = String::from_utf8(seen.key).expect("text");
        TxnRequest {
            compare: vec![compare(key.as_bytes(), CompareResult::Equal, operand)],
            success: operations([RequestOpKind::RequestPut(put_request(&key, &self.value()))]),
            failure: operations([RequestOpKind::RequestRange(range_request(&key, ""))]),
        }
    }

    /// Changes up to three keys in one revision. They differ, because a transaction may write each key only once.
    fn write_txn(&mut self, first: u64, latest: i64) -> TxnRequest {
        let nested = TxnRequest {
            compare: vec![self.condition(latest)],
            success: operations([RequestOpKind::RequestPut(self.put(first + 7))]),
            failure: operations([RequestOpKind::RequestRange(self.range())]),
        };
        TxnRequest {
            compare: vec![self.condition(latest)],
            success: operations([
                RequestOpKind::RequestPut(self.put(first)),
                RequestOpKind::RequestTxn(nested),
                RequestOpKind::RequestRange(self.range()),
            ]),
            failure: operations([
                RequestOpKind::RequestRange(self.range()),
                RequestOpKind::RequestDeleteRange(self.delete(first + 3)),
                RequestOpKind::RequestPut(self.put(first + 4)),
            ]),
        }
    }

    /// Among many keys, this takes so many slices that writes and compactions happen in between.
    fn read_txn(&mut self, latest: i64) -> TxnRequest {
        let ranges: Vec<_> = (0..=self.random.below(16)).map(|_| RangeRequest { limit: 3, ..self.range() }).collect();
        let txn = txn_request(ranges.into_iter().map(RequestOpKind::RequestRange));
        let failure = operations([RequestOpKind::RequestRange(self.range())]);
        TxnRequest { compare: vec![self.condition(latest)], failure, ..txn }
    }
}

fn operations<const N: usize>(kinds: [RequestOpKind; N]) -> Vec<RequestOp> {
    txn_request(kinds).success
}
