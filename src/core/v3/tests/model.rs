//! Random commands, compared with a model that stores the complete state of each revision.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use ringd_storage::ids::{LeaseId, Revision, Term, UnixNanos};
use ringd_storage::payload::v3::{
    Compare, DeleteRange, KeyRange, Op, Operand, Put, Range, Relation, SortOrder, SortTarget, Txn, Write,
};

use super::super::{
    ApplyContext, Body, Event, KeyValue, Mvcc, MvccLoader, Parts, RangeResult, Rejection, Response, WatchRead,
    WatchRequest, WatcherId, check,
};

pub(super) const KEYS: [&[u8]; 9] = [b"\0", b"a", b"a\0", b"a\0b", b"ab", b"b", b"c", b"ca", b"d"];
const ENDS: [&[u8]; 6] = [b"", b"\0", b"ab", b"b", b"c", b"e"];
pub(super) const CONTEXT: ApplyContext =
    ApplyContext { at: UnixNanos::new(1_000_000_000), term: Term::new(1), is_awaited: true };

/// A random number generator, and random commands.
pub(super) struct Draw(pub(super) u64);

impl Draw {
    pub(super) fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }

    fn key(&mut self) -> &'static [u8] {
        KEYS[self.below(KEYS.len())]
    }

    fn range(&mut self) -> KeyRange<'static> {
        let end = if self.below(2) == 0 { b"" } else { ENDS[self.below(ENDS.len())] };
        KeyRange { key: self.key(), end }
    }

    pub(super) fn put(&mut self) -> Put<'static> {
        let (ignore_value, ignore_lease) = (self.below(6) == 0, self.below(6) == 0);
        let value = [&b"x"[..], b"y", b"", b"long"][self.below(4)];
        let lease = LeaseId::new([0, 0, 0, 1, 2, 3][self.below(6)]);
        Put {
            key: self.key(),
            value: if ignore_value { b"" } else { value },
            lease: if ignore_lease { LeaseId::NONE } else { lease },
            prev_kv: self.below(2) == 0,
            ignore_value,
            ignore_lease,
        }
    }

    fn read(&mut self, revision: u64) -> Range<'static> {
        let bound = |draw: &mut Self| if draw.below(5) == 0 { draw.below(revision as usize + 2) as i64 } else { 0 };
        let revisions = [bound(self), bound(self), bound(self), bound(self), bound(self)];
        Range {
            revision: revisions[0],
            limit: self.below(4) as i64 - 1,
            order: [None, None, Some(SortOrder::Ascend), Some(SortOrder::Descend)][self.below(4)],
            target: [
                SortTarget::Key,
                SortTarget::Key,
                SortTarget::Version,
                SortTarget::CreateRevision,
                SortTarget::ModRevision,
                SortTarget::Value,
            ][self.below(6)],
            keys_only: self.below(4) == 0,
            count_only: self.below(6) == 0,
            min_mod_revision: revisions[1],
            max_mod_revision: revisions[2],
            min_create_revision: revisions[3],
            max_create_revision: revisions[4],
            ..Range::new(self.range())
        }
    }

    fn txn(&mut self, revision: u64, depth: usize) -> Txn<'static> {
        let compares = (0..self.below(3)).map(|_| self.compare(revision)).collect();
        let branch = |draw: &mut Self| (0..draw.below(4)).map(|_| draw.op(revision, depth)).collect();
        Txn { compares, success: branch(self), failure: branch(self) }
    }

    fn op(&mut self, revision: u64, depth: usize) -> Op<'static> {
        match self.below(if depth < 3 { 7 } else { 6 }) {
            0 | 1 => Op::Range(self.read(revision)),
            2..5 => Op::Put(self.put()),
            5 => Op::DeleteRange(DeleteRange { range: self.range(), prev_kv: self.below(2) == 0 }),
            _ => Op::Txn(self.txn(revision, depth + 1)),
        }
    }

    fn compare(&mut self, revision: u64) -> Compare<'static> {
        let number = self.below(revision as usize + 1) as i64;
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Greater, Relation::Less];
        let operand = match self.below(5) {
            0 => Operand::Version(number % 3),
            1 => Operand::CreateRevision(number),
            2 => Operand::ModRevision(number),
            3 => Operand::Value([&b"x"[..], b"y", b""][self.below(3)]),
            _ => Operand::Lease(number % 3),
        };
        Compare { range: self.range(), relation: relations[self.below(4)], operand }
    }
}

#[derive(Clone, Debug, PartialEq)]
struct Kv {
    create: u64,
    modified: u64,
    version: u64,
    value: Vec<u8>,
    lease: i64,
}

type ModelState = BTreeMap<Vec<u8>, Kv>;

/// The change of a key: revision, key, new state and old state.
type ModelChange = (u64, Vec<u8>, Option<Kv>, Option<Kv>);

fn message(key: &[u8], kv: &Kv) -> KeyValue {
    let parts = Parts {
        key,
        create_revision: Revision::new(kv.create),
        mod_revision: Revision::new(kv.modified),
        version: kv.version,
        value: &kv.value,
        lease: LeaseId::new(kv.lease),
    };
    KeyValue::build(&parts, &mut Vec::new())
}

#[derive(Clone)]
struct Model {
    /// The state of each revision, starting with the first one.
    states: Vec<ModelState>,
    changes: Vec<ModelChange>,
    compacted: u64,
    leases: BTreeSet<i64>,
}

impl Model {
    fn new() -> Self {
        Self { states: vec![ModelState::new()], changes: Vec::new(), compacted: 0, leases: BTreeSet::new() }
    }

    fn revision(&self) -> u64 {
        self.states.len() as u64
    }

    fn now(&self) -> &ModelState {
        self.states.last().unwrap()
    }

    fn check_read(&self, read: &Range<'_>) -> Result<(), Rejection> {
        match read.revision {
            revision if revision > self.revision() as i64 => Err(Rejection::FutureRevision),
            revision if revision > 0 && revision < self.compacted as i64 => Err(Rejection::Compacted),
            _ => Ok(()),
        }
    }

    fn check_put(&self, put: &Put<'_>) -> Result<(), Rejection> {
        if (put.ignore_value || put.ignore_lease) && !self.now().contains_key(put.key) {
            Err(Rejection::KeyNotFound)
        } else if put.lease != LeaseId::NONE && !self.leases.contains(&put.lease.get()) {
            Err(Rejection::LeaseNotFound)
        } else {
            Ok(())
        }
    }

    fn read(&self, read: &Range<'_>, present: &ModelState) -> Body {
        let state = if read.revision > 0 { &self.states[read.revision as usize - 1] } else { present };
        let mut kvs: Vec<_> = state.iter().filter(|(key, _)| read.range.contains(key)).collect();
        let count = kvs.len() as u64;
        if read.count_only {
            return Body::Range(RangeResult { count, ..RangeResult::default() });
        }
        kvs.retain(|(_, kv)| {
            let (create, modified) = (kv.create as i64, kv.modified as i64);
            (read.min_mod_revision == 0 || modified >= read.min_mod_revision)
                && (read.max_mod_revision == 0 || modified <= read.max_mod_revision)
                && (read.min_create_revision == 0 || create >= read.min_create_revision)
                && (read.max_create_revision == 0 || create <= read.max_create_revision)
        });
        kvs.sort_by(|(a_key, a), (b_key, b)| {
            let order = match read.target {
                SortTarget::Key => a_key.cmp(b_key),
                SortTarget::Version => a.version.cmp(&b.version),
                SortTarget::CreateRevision => a.create.cmp(&b.create),
                SortTarget::ModRevision => a.modified.cmp(&b.modified),
                SortTarget::Value => a.value.cmp(&b.value),
            };
            if read.order == Some(SortOrder::Descend) { order.reverse() } else { order }
        });
        let more = read.limit > 0 && kvs.len() > read.limit as usize;
        if more {
            kvs.truncate(read.limit as usize);
        }
        let mut kvs: Vec<_> = kvs.into_iter().map(|(key, kv)| message(key, kv)).collect();
        let keeps_leases = read.keys_only && read.target == SortTarget::Value;
        if keeps_leases {
            kvs = kvs.iter().map(KeyValue::with_empty_value).collect();
        }
        Body::Range(RangeResult { kvs, count, more, keys_only: read.keys_only && !keeps_leases })
    }

    fn holds(&self, compare: &Compare<'_>) -> bool {
        let nothing = Kv { create: 0, modified: 0, version: 0, value: Vec::new(), lease: 0 };
        let mut kvs: Vec<&Kv> =
            self.now().iter().filter(|(key, _)| compare.range.contains(key)).map(|(_, kv)| kv).collect();
        if kvs.is_empty() {
            if matches!(compare.operand, Operand::Value(_)) {
                return false;
            }
            kvs.push(&nothing);
        }
        kvs.iter().all(|kv| {
            let order = match compare.operand {
                Operand::Version(number) => (kv.version as i64).cmp(&number),
                Operand::CreateRevision(number) => (kv.create as i64).cmp(&number),
                Operand::ModRevision(number) => (kv.modified as i64).cmp(&number),
                Operand::Value(value) => kv.value.as_slice().cmp(value),
                Operand::Lease(number) => kv.lease.cmp(&number),
            };
            match compare.relation {
                Relation::Equal => order.is_eq(),
                Relation::NotEqual => order.is_ne(),
                Relation::Greater => order.is_gt(),
                Relation::Less => order.is_lt(),
            }
        })
    }

    /// The operations of the branches that a transaction and its nested ones select.
    fn plan<'t>(&self, txn: &'t Txn<'static>) -> (bool, Vec<PlannedOp<'t>>) {
        let succeeds = txn.compares.iter().all(|compare| self.holds(compare));
        let ops = if succeeds { &txn.success } else { &txn.failure };
        let plan = ops.iter().map(|op| match op {
            Op::Txn(nested) => {
                let (succeeds, ops) = self.plan(nested);
                PlannedOp::Txn(succeeds, ops)
            }
            op => PlannedOp::Op(op),
        });
        (succeeds, plan.collect())
    }

    fn check_plan(&self, plan: &[PlannedOp<'_>], puts: bool) -> Result<(), Rejection> {
        plan.iter().try_for_each(|planned| match planned {
            PlannedOp::Txn(_, ops) => self.check_plan(ops, puts),
            PlannedOp::Op(Op::Put(put)) if puts => self.check_put(put),
            PlannedOp::Op(Op::Range(read)) if !puts => self.check_read(read),
            PlannedOp::Op(_) => Ok(()),
        })
    }

    fn put(&self, put: &Put<'_>, state: &mut ModelState, changes: &mut Vec<ModelChange>) -> Body {
        let next = self.revision() + 1;
        let old = state.get(put.key).cloned();
        let kept = |keep: bool| old.as_ref().filter(|_| keep);
        let kv = Kv {
            create: old.as_ref().map_or(next, |old| old.create),
            modified: next,
            version: old.as_ref().map_or(1, |old| old.version + 1),
            value: kept(put.ignore_value).map_or(put.value.to_vec(), |old| old.value.clone()),
            lease: kept(put.ignore_lease).map_or(put.lease.get(), |old| old.lease),
        };
        state.insert(put.key.to_vec(), kv.clone());
        changes.push((next, put.key.to_vec(), Some(kv), old.clone()));
        Body::Put { prev: old.filter(|_| put.prev_kv).map(|old| message(put.key, &old)) }
    }

    fn delete(&self, delete: &DeleteRange<'_>, state: &mut ModelState, changes: &mut Vec<ModelChange>) -> Body {
        let gone: Vec<_> =
            state.iter().filter(|(key, _)| delete.range.contains(key)).map(|(k, v)| (k.clone(), v.clone())).collect();
        let prevs = gone.iter().filter(|_| delete.prev_kv).map(|(key, kv)| message(key, kv)).collect();
        let deleted = gone.len() as u64;
        for (key, kv) in gone {
            state.remove(&key);
            changes.push((self.revision() + 1, key, None, Some(kv)));
        }
        Body::DeleteRange { deleted, prevs }
    }

    fn execute(
        &self,
        succeeded: bool,
        plan: &[PlannedOp<'_>],
        state: &mut ModelState,
        changes: &mut Vec<ModelChange>,
    ) -> Body {
        let mut responses = Vec::new();
        for planned in plan {
            let body = match planned {
                PlannedOp::Txn(succeeds, ops) => self.execute(*succeeds, ops, state, changes),
                PlannedOp::Op(Op::Put(put)) => self.put(put, state, changes),
                PlannedOp::Op(Op::DeleteRange(delete)) => self.delete(delete, state, changes),
                PlannedOp::Op(Op::Range(read)) => self.read(read, state),
                PlannedOp::Op(Op::Txn(_)) => unreachable!("`plan` replaces nested transactions"),
            };
            let revision = Revision::new(self.revision() + u64::from(!changes.is_empty()));
            responses.push(Response { revision, body });
        }
        Body::Txn { succeeded, responses }
    }

    fn apply(&mut self, write: &Write<'static>) -> Result<Response, Rejection> {
        let (mut state, mut changes) = (self.now().clone(), Vec::new());
        let body = match write {
            Write::Put(put) => {
                if put.lease != LeaseId::NONE && !self.leases.contains(&put.lease.get()) {
                    return Err(Rejection::LeaseNotFound);
                }
                self.check_put(put)?;
                self.put(put, &mut state, &mut changes)
            }
            Write::DeleteRange(delete) => self.delete(delete, &mut state, &mut changes),
            Write::Txn(txn) => {
                let (succeeds, plan) = self.plan(txn);
                self.check_plan(&plan, true)?;
                self.check_plan(&plan, false)?;
                self.execute(succeeds, &plan, &mut state, &mut changes)
            }
            Write::Compact { revision } => {
                if *revision <= self.compacted as i64 && (*revision, self.compacted) != (0, 0) {
                    return Err(Rejection::Compacted);
                }
                if *revision > self.revision() as i64 {
                    return Err(Rejection::FutureRevision);
                }
                self.compacted = *revision as u64;
                Body::Compact
            }
            Write::LeaseGrant { id, ttl } => {
                if !self.leases.insert(id.get()) {
                    return Err(Rejection::LeaseExists);
                }
                Body::LeaseGrant { id: *id, ttl: *ttl }
            }
            Write::LeaseRevoke { id } => {
                if !self.leases.remove(&id.get()) {
                    return Err(Rejection::LeaseNotFound);
                }
                let keys: Vec<_> =
                    state.iter().filter(|(_, kv)| kv.lease == id.get()).map(|(key, _)| key.clone()).collect();
                for key in keys {
                    let kv = state.remove(&key);
                    changes.push((self.revision() + 1, key, None, kv));
                }
                Body::LeaseRevoke
            }
            other => panic!("the model doesn't support {other:?}"),
        };
        if !changes.is_empty() {
            self.states.push(state);
            self.changes.append(&mut changes);
        }
        Ok(Response { revision: Revision::new(self.revision()), body })
    }

    /// Compares the model with a key space.
    fn assert_is(&self, store: &Mvcc) {
        assert_eq!((store.revision().get(), store.compacted().get()), (self.revision(), self.compacted));
        assert_eq!(store.keys(), self.now().len() as u64);
        for prefix in self.now().keys().flat_map(|key| [&key[..1], key]).chain([&b""[..], b"\xff"]) {
            let below = self.now().iter().filter(|(key, _)| key.starts_with(prefix));
            assert_eq!(
                store.prefix_bytes(prefix),
                below.map(|(key, kv)| (key.len() + kv.value.len()) as u64).sum::<u64>()
            );
        }
        assert_eq!(store.leases(LeaseId::LEAST).map(LeaseId::get).collect::<BTreeSet<_>>(), self.leases);
        for id in &self.leases {
            let keys: Vec<&[u8]> =
                self.now().iter().filter(|(_, kv)| kv.lease == *id).map(|(key, _)| key.as_slice()).collect();
            assert_eq!(store.lease_keys(LeaseId::new(*id), b"").collect::<Vec<_>>(), keys);
        }
        for revision in self.compacted.max(1)..=self.revision() {
            for end in [&b"\0"[..], b"b"] {
                let mut read = Range { revision: revision as i64, ..Range::new(KeyRange { key: b"\0", end }) };
                let expected = Response { revision: store.revision(), body: self.read(&read, self.now()) };
                assert_eq!(store.range(&read), Ok(expected), "at {revision}");
                read.count_only = true;
                let expected = Response { revision: store.revision(), body: self.read(&read, self.now()) };
                assert_eq!(store.range(&read), Ok(expected), "at {revision}");
            }
        }
    }
}

enum PlannedOp<'t> {
    Op(&'t Op<'static>),
    Txn(bool, Vec<PlannedOp<'t>>),
}

/// Applies a command in all its steps. The number of keys must not change in between.
pub(super) fn apply(store: &mut Mvcc, write: &Write<'_>) -> Result<Response, Rejection> {
    let mut result = store.apply(write, CONTEXT);
    while result.is_none() {
        let all = Range { count_only: true, ..Range::new(KeyRange { key: b"\0", end: b"\0" }) };
        let Ok(Response { body: Body::Range(before), .. }) = store.range(&all) else { panic!("all keys are counted") };
        result = store.resume();
        if result.is_none() && !matches!(write, Write::LeaseExpire { .. }) {
            let Ok(Response { body: Body::Range(after), .. }) = store.range(&all) else {
                panic!("all keys are counted")
            };
            assert_eq!(before.count, after.count);
        }
    }
    result.expect("the loop ends with a result")
}

/// A watcher, and the events that it has received.
struct ModelWatcher {
    id: WatcherId,
    range: KeyRange<'static>,
    request: WatchRequest<'static>,
    since: u64,
    events: Vec<Event>,
    /// The first revision that the member hadn't applied when it installed a snapshot.
    left_at: Option<u64>,
    /// The watcher has read all events, and waits to be woken.
    waits: bool,
}

impl ModelWatcher {
    /// Reads once, and compares all events so far with the model. Returns false if the watcher was removed.
    fn read(&mut self, store: &mut Mvcc, model: &Model) -> bool {
        let read = store.read_watch(self.id, 30, &mut self.events);
        let wanted = |(revision, key, kv, _): &&ModelChange| {
            let is_filtered = if kv.is_some() { self.request.no_put } else { self.request.no_delete };
            *revision >= self.since && self.range.contains(key) && !is_filtered
        };
        let expected: Vec<&ModelChange> = model.changes.iter().filter(wanted).collect();
        assert!(self.events.len() <= expected.len());
        for (event, (revision, key, kv, prev)) in self.events.iter().zip(&expected) {
            let deleted = Parts { key, mod_revision: Revision::new(*revision), ..Parts::default() };
            let shown = kv.as_ref().map_or_else(|| KeyValue::build(&deleted, &mut Vec::new()), |kv| message(key, kv));
            assert_eq!((event.deleted, &event.kv), (kv.is_none(), &shown));
            let prev = prev.as_ref().filter(|_| self.request.prev_kv).map(|prev| message(key, prev));
            assert!(
                event.prev == prev || event.prev.is_none() && *revision <= model.compacted,
                "{event:?}, not {prev:?}"
            );
        }
        let next = expected.get(self.events.len()).map(|(revision, ..)| *revision);
        match read {
            WatchRead::CaughtUp => {
                assert_eq!(next, None, "the watcher has received all events");
                assert!(store.is_caught_up(self.id) || store.starts_later(self.id));
                self.waits = true;
            }
            WatchRead::More => {
                let last = self.events.last().map(|event| event.kv.parts().mod_revision.get());
                assert!(last.is_none() || last != next, "the events of a revision stay together");
            }
            WatchRead::MidRevision => {}
            WatchRead::Compacted(revision) => {
                assert_eq!(revision.get(), model.compacted);
                let next = next.into_iter().chain(self.left_at).min();
                assert!(self.since < model.compacted || next.is_some_and(|next| next < model.compacted));
                return false;
            }
            WatchRead::Gone => panic!("the watcher exists"),
        }
        true
    }
}

pub(super) fn capture(store: &mut Mvcc, between: &mut dyn FnMut(&mut Mvcc)) -> BTreeMap<Vec<u8>, Vec<u8>> {
    store.capture_begin();
    let mut bytes = Vec::new();
    while store.capture_step(&mut bytes, 40).is_more() {
        between(store);
    }
    let (mut items, mut rest) = (BTreeMap::new(), bytes.as_slice());
    while !rest.is_empty() {
        let length = |at: usize| u32::from_le_bytes(rest[at..at + 4].try_into().unwrap()) as usize;
        let (key, value) = (length(0), length(4));
        assert!(items.insert(rest[8..8 + key].to_vec(), rest[8 + key..8 + key + value].to_vec()).is_none());
        rest = &rest[8 + key + value..];
    }
    items
}

pub(super) fn load(items: &BTreeMap<Vec<u8>, Vec<u8>>) -> Mvcc {
    let mut loader = MvccLoader::new(3);
    for (key, value) in items {
        assert_eq!(loader.item(key, value), Ok(true));
    }
    loader.finish().unwrap()
}

/// A random command. `kind`, which is less than 14, selects its type.
pub(super) fn write(draw: &mut Draw, kind: usize, revision: u64) -> Write<'static> {
    let id = LeaseId::new(1 + draw.below(3) as i64);
    match kind {
        0..6 => Write::Put(draw.put()),
        6 => Write::DeleteRange(DeleteRange { range: draw.range(), prev_kv: draw.below(2) == 0 }),
        7..10 => Write::Txn(draw.txn(revision, 1)),
        10 => Write::Compact { revision: (revision + 1) as i64 - draw.below(5) as i64 },
        11 | 12 => Write::LeaseGrant { id, ttl: 10 },
        _ => Write::LeaseRevoke { id },
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_key_space_equals_the_model(steps in proptest::collection::vec((0..20_usize, any::<u64>()), 1..80)) {
        let (mut store, mut model) = (Mvcc::new(5), Model::new());
        let mut watching: Vec<ModelWatcher> = Vec::new();
        for (kind, seed) in steps {
            let mut draw = Draw(seed);
            match kind {
                0..14 => {
                    let write = write(&mut draw, kind, model.revision());
                    if check(&write, 128).is_ok() {
                        prop_assert_eq!(apply(&mut store, &write), model.apply(&write), "{:?}", write);
                    }
                }
                14 => {
                    store.compact_some();
                    // A read in slices gives the same response.
                    let read = draw.read(model.revision());
                    let at_once = store.range(&read);
                    let in_slices = store.begin_range(&read).and_then(|mut reader| {
                        while reader.step(&store, 2)?.is_more() {}
                        Ok(reader.finish(&store))
                    });
                    prop_assert_eq!(&at_once, &in_slices);
                    let expected = model.check_read(&read).map(|()| model.read(&read, model.now()));
                    prop_assert_eq!(at_once.map(|response| response.body), expected);
                }
                15 | 16 => {
                    let start_revision = draw.below(model.revision() as usize + 4) as i64;
                    let range = draw.range();
                    let (no_put, no_delete, prev_kv) = (draw.below(5) == 0, draw.below(5) == 0, draw.below(2) == 0);
                    let request = WatchRequest { range, start_revision, no_put, no_delete, prev_kv };
                    if let Ok(id) = store.watch(&request, watching.len() as u64) {
                        let since = if start_revision == 0 { model.revision() + 1 } else { start_revision as u64 };
                        let events = Vec::new();
                        watching.push(ModelWatcher { id, range, request, since, events, left_at: None, waits: false });
                    }
                }
                17 | 18 => {
                    watching.retain_mut(|watcher| {
                        watcher.waits || draw.below(2) == 0 || watcher.read(&mut store, &model)
                    });
                }
                _ => {
                    let (before, mut after) = (model.clone(), model.clone());
                    let items = capture(&mut store, &mut |store| {
                        let kind = draw.below(14);
                        let write = write(&mut draw, kind, after.revision());
                        if check(&write, 128).is_ok() {
                            assert_eq!(apply(store, &write), after.apply(&write));
                        }
                        store.compact_some();
                    });
                    model = after;
                    if !(items.is_empty() && before.revision() == 1) {
                        before.assert_is(&load(&items));
                        prop_assert_eq!(&items, &capture(&mut load(&items), &mut |_| {}));
                    }
                }
            }
            store.take_woken(|woken| {
                let watcher = watching.iter_mut().find(|watcher| watcher.id == woken.watcher).unwrap();
                assert!(std::mem::take(&mut watcher.waits), "only waiting watchers are woken");
            });
            model.assert_is(&store);
            store.versions.assert_shortcuts();
        }
        for watcher in &mut watching {
            // Watchers that wait have missed nothing.
            while watcher.read(&mut store, &model) && !std::mem::take(&mut watcher.waits) {}
        }
        while store.has_compacted() {
            store.compact_some();
        }
        model.assert_is(&store);
        let whole = capture(&mut store, &mut |_| {});
        if !whole.is_empty() {
            // Only versions that a snapshot needs are stored, except for deletions that were followed by a put.
            let (kept, needed) = (store.versions(), load(&whole).versions());
            prop_assert!((needed..=needed + KEYS.len()).contains(&kept), "{} of {}", kept, needed);
        }
    }

    /// The member of the watchers is behind, and installs a snapshot of another member.
    #[test]
    fn watchers_miss_nothing_when_a_snapshot_is_installed(
        steps in proptest::collection::vec((0..14_usize, any::<u64>()), 1..60),
        behind in 0..40_usize,
        watches in proptest::collection::vec((any::<u64>(), 0..4_usize), 1..6),
    ) {
        let (mut ahead, mut left_behind, mut model) = (Mvcc::new(5), Mvcc::new(6), Model::new());
        let mut watching: Vec<ModelWatcher> = Vec::new();
        for (number, (kind, seed)) in steps.into_iter().enumerate() {
            let write = write(&mut Draw(seed), kind, model.revision());
            if check(&write, 128).is_err() {
                continue;
            }
            if number == behind / 2 {
                for (seed, reads) in &watches {
                    let mut draw = Draw(*seed);
                    let start_revision = draw.below(model.revision() as usize + 4) as i64;
                    let range = draw.range();
                    let request = WatchRequest { range, start_revision, no_put: false, no_delete: false, prev_kv: false };
                    if let Ok(id) = left_behind.watch(&request, 0) {
                        let since = if start_revision == 0 { model.revision() + 1 } else { start_revision as u64 };
                        let events = Vec::new();
                        let mut watcher = ModelWatcher { id, range, request, since, events, left_at: None, waits: false };
                        if (0..*reads).all(|_| watcher.read(&mut left_behind, &model)) {
                            watching.push(watcher);
                        }
                    }
                }
            }
            let _ = model.apply(&write);
            let _ = apply(&mut ahead, &write);
            if number < behind {
                let _ = apply(&mut left_behind, &write);
                left_behind.compact_some();
            }
        }
        let items = capture(&mut ahead, &mut |_| {});
        prop_assume!(!items.is_empty());
        let mut successor = load(&items);
        successor.take_over(&mut left_behind);
        for watcher in &mut watching {
            (watcher.waits, watcher.left_at) = (false, Some(left_behind.revision().next().get()));
            while watcher.read(&mut successor, &model) && !watcher.waits {}
        }
    }
}
