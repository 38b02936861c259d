//! A model of the v3 key space that keeps all revisions. It works on the messages of the API, and uses no code of the server.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ringd_messages::v3::*;

use super::history::{Body, Request, Response, Start};

pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const FUTURE_REVISION: &str = "etcdserver: mvcc: required revision is a future revision";
const KEY_NOT_FOUND: &str = "etcdserver: key not found";
const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
const LEASE_EXISTS: &str = "etcdserver: lease already exists";
const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// A response, or the message of an error.
pub type Outcome = Result<Response, &'static str>;

/// A log entry that concerns keys or leases. Times are in nanoseconds.
pub enum Write {
    Request {
        request: Request,
        at: u64,
    },
    Renew {
        lease: i64,
        at: u64,
    },
    /// The leader sets the deadlines of leases.
    SetDeadlines(Vec<(i64, u64)>),
    /// The leader ends those of the leases whose deadlines aren't after `at`.
    Expire {
        leases: Vec<i64>,
        at: u64,
    },
}

struct Lease {
    ttl: u64,
    deadline: u64,
}

pub struct Model {
    first_revision: i64,
    /// The events of each revision. Those of the first one create the keys of the [`Start`].
    events: Vec<Vec<Event>>,
    /// The changes of each key in order, as a revision and a position in its events.
    changes: BTreeMap<Vec<u8>, Vec<(i64, usize)>>,
    leases: BTreeMap<i64, Lease>,
    pub compacted: i64,
}

fn contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    if end.is_empty() { key == start } else { start <= key && key < end }
}

fn changed(event: &Event) -> &KeyValue {
    event.kv.as_ref().expect("each event of the model has a key")
}

/// The key after an event, unless the event deletes it.
fn remaining(event: &Event) -> Option<&KeyValue> {
    (event.kind() == EventType::Put).then(|| changed(event))
}

impl Model {
    pub fn new(start: &Start) -> Self {
        let creation = |kv: &KeyValue| Event { kind: EventType::Put.into(), kv: Some(kv.clone()), prev_kv: None };
        let changes =
            start.keys.iter().enumerate().map(|(position, kv)| (kv.key.clone(), vec![(start.revision, position)]));
        Self {
            first_revision: start.revision,
            events: vec![start.keys.iter().map(creation).collect()],
            changes: changes.collect(),
            leases: BTreeMap::new(),
            compacted: if start.index == 0 { 0 } else { start.revision },
        }
    }

    pub fn revision(&self) -> i64 {
        self.first_revision + self.events.len() as i64 - 1
    }

    /// All keys at a revision, in order.
    pub fn all_keys(&self, revision: i64) -> impl Iterator<Item = &KeyValue> {
        self.keys(b"\0", b"\xff", revision)
    }

    fn events_of(&self, revision: i64) -> &[Event] {
        usize::try_from(revision - self.first_revision).map_or(&[], |position| &self.events[position])
    }

    /// The events of a watch in these revisions, with the previous keys.
    pub fn events(&self, watch: &WatchCreateRequest, revisions: RangeInclusive<i64>) -> Vec<Event> {
        let all = revisions.flat_map(|revision| self.events_of(revision));
        all.filter(|event| contains(&watch.key, &watch.range_end, &changed(event).key)).cloned().collect()
    }

    /// The response to a read by a member at `revision`, as if nothing were compacted.
    pub fn read(&self, request: &Request, revision: i64) -> Outcome {
        let mut draft = Draft::new(self, revision);
        Ok(Response { body: draft.execute(request)?, revision })
    }

    /// Applies a write. Returns the outcome if it is a request.
    pub fn apply(&mut self, write: &Write) -> Option<Outcome> {
        match write {
            Write::Request { request, at } => {
                return Some(self.apply_request(request, *at).map(|body| Response { body, revision: self.revision() }));
            }
            Write::Renew { lease, at } => {
                self.leases.entry(*lease).and_modify(|lease| lease.deadline = at + lease.ttl);
            }
            Write::SetDeadlines(deadlines) => {
                for &(id, deadline) in deadlines {
                    self.leases.entry(id).and_modify(|lease| lease.deadline = deadline);
                }
            }
            Write::Expire { leases, at } => {
                for &id in leases {
                    if self.leases.get(&id).is_some_and(|lease| lease.deadline <= *at) {
                        self.end_lease(id);
                    }
                }
            }
        }
        None
    }

    fn apply_request(&mut self, request: &Request, at: u64) -> Result<Body, &'static str> {
        match request {
            Request::Compact(compaction) if compaction.revision <= self.compacted => Err(COMPACTED),
            Request::Compact(compaction) if compaction.revision > self.revision() => Err(FUTURE_REVISION),
            Request::Compact(compaction) => {
                self.compacted = compaction.revision;
                Ok(Body::Empty)
            }
            Request::LeaseGrant(grant) if self.leases.contains_key(&grant.id) => Err(LEASE_EXISTS),
            &Request::LeaseGrant(LeaseGrantRequest { id, ttl }) => {
                let nanos = ttl.unsigned_abs() * NANOS_PER_SECOND;
                self.leases.insert(id, Lease { ttl: nanos, deadline: at + nanos });
                Ok(Body::LeaseGrant(LeaseGrantResponse { id, ttl, ..LeaseGrantResponse::default() }))
            }
            Request::LeaseRevoke(revoke) if !self.leases.contains_key(&revoke.id) => Err(LEASE_NOT_FOUND),
            Request::LeaseRevoke(revoke) => {
                self.end_lease(revoke.id);
                Ok(Body::Empty)
            }
            _ => {
                let mut draft = Draft::new(self, self.revision());
                let body = draft.execute(request)?;
                self.commit(draft.events);
                Ok(body)
            }
        }
    }

    fn end_lease(&mut self, id: i64) {
        self.leases.remove(&id);

        let mut draft = Draft::new(self, self.revision());
        for kv in self.all_keys(self.revision()).filter(|kv| kv.lease == id) {
            draft.delete(&DeleteRangeRequest { key: kv.key.clone(), ..DeleteRangeRequest::default() });
        }
        self.commit(draft.events);
    }

    /// Adds a revision, unless nothing has changed.
    fn commit(&mut self, events: Vec<Event>) {
        for (position, event) in events.iter().enumerate() {
            let kv = changed(event);
            self.changes.entry(kv.key.clone()).or_default().push((kv.mod_revision, position));
        }
        if !events.is_empty() {
            self.events.push(events);
        }
    }

    /// The keys of a range at a revision, in order.
    fn keys<'a>(&'a self, start: &[u8], end: &[u8], revision: i64) -> impl Iterator<Item = &'a KeyValue> {
        let keys = self.changes.range(start.to_vec()..).take_while(move |(key, _)| contains(start, end, key));
        keys.filter_map(move |(_, changes)| {
            let count = changes.partition_point(|&(changed_at, _)| changed_at <= revision);
            let &(changed_at, position) = changes[..count].last()?;
            remaining(&self.events_of(changed_at)[position])
        })
    }
}

/// A request while it is executed. It has no effect on the model before its events are committed.
struct Draft<'a> {
    model: &'a Model,
    /// The revision before the request.
    base: i64,
    events: Vec<Event>,
}

impl<'a> Draft<'a> {
    fn new(model: &'a Model, base: i64) -> Self {
        Self { model, base, events: Vec::new() }
    }

    fn execute(&mut self, request: &Request) -> Result<Body, &'static str> {
        Ok(match request {
            Request::Range(range) | Request::RangeStream(range) => Body::Range(self.range(range)?),
            Request::Put(put) => Body::Put(self.put(put)?),
            Request::DeleteRange(delete) => Body::DeleteRange(self.delete(delete)),
            Request::Txn(txn) => Body::Txn(self.txn(txn)?),
            other => panic!("{other:?} is no operation on keys"),
        })
    }

    /// The keys of a range, with the changes of this request.
    fn current(&self, start: &[u8], end: &[u8]) -> Vec<&KeyValue> {
        let is_unchanged = |kv: &&KeyValue| self.events.iter().all(|event| changed(event).key != kv.key);
        let unchanged = self.model.keys(start, end, self.base).filter(is_unchanged);
        let written = self.events.iter().filter_map(remaining).filter(|kv| contains(start, end, &kv.key));
        let mut kvs: Vec<&KeyValue> = unchanged.chain(written).collect();
        kvs.sort_by(|a, b| a.key.cmp(&b.key));
        kvs
    }

    fn range(&self, range: &RangeRequest) -> Result<RangeResponse, &'static str> {
        let all = match range.revision {
            0 => self.current(&range.key, &range.range_end),
            revision if revision > self.base => return Err(FUTURE_REVISION),
            revision => self.model.keys(&range.key, &range.range_end, revision).collect(),
        };
        let count = all.len() as i64;
        if range.count_only {
            return Ok(RangeResponse { count, ..RangeResponse::default() });
        }

        let limit = if range.limit > 0 { range.limit } else { count };
        let mut kvs: Vec<KeyValue> = all.into_iter().take(limit as usize).cloned().collect();
        if range.keys_only {
            kvs.iter_mut().for_each(|kv| (kv.value, kv.lease) = (Vec::new(), 0));
        }
        Ok(RangeResponse { header: None, kvs, more: count > limit, count })
    }

    fn put(&mut self, put: &PutRequest) -> Result<PutResponse, &'static str> {
        let old = self.current(&put.key, b"").pop().cloned();
        if put.lease != 0 && !self.model.leases.contains_key(&put.lease) {
            return Err(LEASE_NOT_FOUND);
        }
        if put.ignore_value && old.is_none() {
            return Err(KEY_NOT_FOUND);
        }

        let kv = KeyValue {
            key: put.key.clone(),
            create_revision: old.as_ref().map_or(self.base + 1, |old| old.create_revision),
            mod_revision: self.base + 1,
            version: old.as_ref().map_or(1, |old| old.version + 1),
            value: old.as_ref().filter(|_| put.ignore_value).map_or(&put.value, |old| &old.value).clone(),
            lease: put.lease,
        };
        self.events.push(Event { kind: EventType::Put.into(), kv: Some(kv), prev_kv: old.clone() });
        Ok(PutResponse { header: None, prev_kv: old.filter(|_| put.prev_kv) })
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) -> DeleteRangeResponse {
        let old: Vec<KeyValue> = self.current(&delete.key, &delete.range_end).into_iter().cloned().collect();
        for old in &old {
            let kv = KeyValue { key: old.key.clone(), mod_revision: self.base + 1, ..KeyValue::default() };
            self.events.push(Event { kind: EventType::Delete.into(), kv: Some(kv), prev_kv: Some(old.clone()) });
        }
        let deleted = old.len() as i64;
        DeleteRangeResponse { header: None, deleted, prev_kvs: if delete.prev_kv { old } else { Vec::new() } }
    }

    fn txn(&mut self, txn: &TxnRequest) -> Result<TxnResponse, &'static str> {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let operations = if succeeded { &txn.success } else { &txn.failure };
        let responses = operations.iter().map(|operation| self.operation(operation)).collect::<Result<_, _>>()?;
        Ok(TxnResponse { header: None, succeeded, responses })
    }

    fn operation(&mut self, operation: &RequestOp) -> Result<ResponseOp, &'static str> {
        let response = match operation.request.as_ref().expect("an operation") {
            RequestOpKind::RequestRange(range) => {
                ResponseOpKind::ResponseRange(RangeResponse { header: self.header(), ..self.range(range)? })
            }
            RequestOpKind::RequestPut(put) => {
                let response = self.put(put)?;
                ResponseOpKind::ResponsePut(PutResponse { header: self.header(), ..response })
            }
            RequestOpKind::RequestDeleteRange(delete) => {
                let response = self.delete(delete);
                ResponseOpKind::ResponseDeleteRange(DeleteRangeResponse { header: self.header(), ..response })
            }
            // As in etcd, the header of a nested transaction is empty.
            RequestOpKind::RequestTxn(txn) => {
                ResponseOpKind::ResponseTxn(TxnResponse { header: Some(ResponseHeader::default()), ..self.txn(txn)? })
            }
        };
        Ok(ResponseOp { response: Some(response) })
    }

    /// The header of an operation in a transaction. It has the new revision from the first change on.
    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.base + i64::from(!self.events.is_empty()), ..ResponseHeader::default() })
    }

    /// Whether a comparison of one key holds. Comparisons of nested transactions also see the state before the request.
    fn holds(&self, compare: &Compare) -> bool {
        let kv = self.model.keys(&compare.key, b"", self.base).next();
        let number = |field: fn(&KeyValue) -> i64| kv.map_or(0, field);
        let order = match (compare.target_union.as_ref().expect("an operand"), kv) {
            (CompareTargetUnion::Value(_), None) => return false,
            (CompareTargetUnion::Value(value), Some(kv)) => kv.value.cmp(value),
            (CompareTargetUnion::Version(version), _) => number(|kv| kv.version).cmp(version),
            (CompareTargetUnion::CreateRevision(revision), _) => number(|kv| kv.create_revision).cmp(revision),
            (CompareTargetUnion::ModRevision(revision), _) => number(|kv| kv.mod_revision).cmp(revision),
            (CompareTargetUnion::Lease(lease), _) => number(|kv| kv.lease).cmp(lease),
        };
        match compare.result() {
            CompareResult::Equal => order.is_eq(),
            CompareResult::NotEqual => order.is_ne(),
            CompareResult::Greater => order.is_gt(),
            CompareResult::Less => order.is_lt(),
        }
    }
}
