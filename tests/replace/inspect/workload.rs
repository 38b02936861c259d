//! Sends random requests to etcd, and notes what etcd says about them. `RANDOM_LOG_SEED` selects other ones.

use std::cell::Cell;
use std::collections::BTreeMap;

use ringd_messages::v3::*;
use ringd_storage::mix::splitmix;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{delete_request, put_request, range_request, revision, txn_request, watch_request};
use ringd_testkit::wait_until;
use serde_json::{Value, json};

use super::copies::{DATABASE, DirectoryCopy};
use super::{Replacement, started};
use crate::tools::common::text;

pub struct Random(u64, Cell<u64>);

impl Random {
    pub fn new() -> Self {
        Self(std::env::var("RANDOM_LOG_SEED").map_or(1, |seed| seed.parse().unwrap()), Cell::new(0))
    }

    pub fn below(&self, limit: usize) -> usize {
        (splitmix(self.0, self.1.replace(self.1.get() + 1)) % limit as u64) as usize
    }

    pub fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

/// The transaction with which a kube-apiserver writes an object, or deletes it.
pub fn if_unchanged(key: &str, revision: i64, value: Option<&[u8]>) -> TxnRequest {
    let target_union = Some(CompareTargetUnion::ModRevision(revision));
    let write = match value {
        Some(value) => RequestOpKind::RequestPut(PutRequest { value: value.into(), ..put_request(key, "") }),
        None => RequestOpKind::RequestDeleteRange(delete_request(key, "")),
    };
    TxnRequest {
        compare: vec![Compare { key: key.into(), target: 2, target_union, ..Compare::default() }],
        failure: txn_request([RequestOpKind::RequestRange(range_request(key, ""))]).success,
        ..txn_request([write])
    }
}

pub fn compact(client: &GrpcClient, revision: i64) {
    client.call(&CompactionRequest { revision, physical: true }).unwrap();
}

/// The fields of a change that etcd's watchers get.
fn event_of(line: &Value) -> Value {
    json!([line["revision"], line["key"], line["value"], line["prevValue"]])
}

/// A stopped etcd, and its answers.
pub struct Workload {
    pub cluster: Replacement,
    events: Vec<Value>,
    /// The entry of each revision.
    pub entries: BTreeMap<i64, u64>,
    /// The output of `ls --json` for each revision.
    pub states: BTreeMap<i64, Vec<Value>>,
    pub compacted: i64,
    pub revision: i64,
    /// A snapshot file from before the compaction, and its revision.
    pub snapshot: (std::path::PathBuf, i64),
}

impl Workload {
    pub fn run(requests: usize) -> Self {
        let mut cluster = started(1, &[]);
        let (client, random) = (cluster.grpc(0), Random::new());
        let (mut entries, mut seen, mut snapshot) = (BTreeMap::new(), BTreeMap::new(), None);
        let mut note_entry = || {
            let status = cluster.status(0);
            entries.entry(revision(&status.header)).or_insert(status.raft_index);
            revision(&status.header)
        };

        for number in 0..requests {
            match random.below(2) {
                0 => change_object(&client, &random, number, &mut seen),
                _ => change_plain_keys(&client, &random),
            }
            let revision = note_entry();
            if number == requests / 3 {
                snapshot = Some((cluster.save_snapshot(0), revision));
            }
        }

        // On a busy machine, the lease can expire before the put.
        wait_until("a key with a short lease", || {
            let lease = client.call(&LeaseGrantRequest { ttl: 1, id: 0 }).unwrap().id;
            client.call(&PutRequest { lease, ..put_request("expiring", "soon") }).is_ok()
        });
        wait_until("the lease to expire", || client.range("expiring", "").kvs.is_empty());
        let last = client.put("last", "value");

        let (events, states) =
            (events_until(&client, last), (1..=last).map(|at| (at, state_at(&client, at))).collect());
        compact(&client, last / 2);
        drop(client);
        cluster.stop(0);
        Self { cluster, events, entries, states, compacted: last / 2, revision: last, snapshot: snapshot.unwrap() }
    }

    pub fn copy(&self) -> DirectoryCopy {
        DirectoryCopy::of(&self.cluster.nodes[0].data_dir)
    }

    /// A copy whose database lacks two thirds of the log, as after a crash or in a trial.
    pub fn copy_with_old_database(&self) -> DirectoryCopy {
        let copy = self.copy();
        std::fs::copy(&self.snapshot.0, copy.path.join(DATABASE)).unwrap();
        copy
    }

    /// The events of the revisions that `is_selected` accepts.
    pub fn events(&self, is_selected: impl Fn(i64) -> bool) -> Vec<Value> {
        self.events.iter().filter(|event| is_selected(event[0].as_i64().unwrap())).cloned().collect()
    }

    /// The revision that an entry has created.
    pub fn revision_of(&self, line: &Value) -> Option<i64> {
        self.entries
            .iter()
            .find(|(revision, entry)| **revision > 1 && line["raft"] == **entry)
            .map(|(revision, _)| *revision)
    }

    /// Checks the output of `log --refused`, which must have exactly the selected revisions.
    pub fn check_log(&self, lines: &[Value], is_selected: impl Fn(i64) -> bool) {
        let found = Vec::from_iter(lines.iter().filter(|line| line["key"].is_string() && line["revision"].is_number()));
        let expected = self.events(is_selected);
        for (line, event) in found.iter().zip(&expected) {
            assert_eq!(event_of(line), *event, "{line}");
            let entries = self.entries.get(&line["revision"].as_i64().unwrap()).copied().zip(line["raft"].as_u64());
            assert!(entries.is_none_or(|(expected, found)| expected == found), "{entries:?}: {line}");
        }
        assert_eq!(found.len(), expected.len());

        for line in lines {
            assert!(
                line["time"].is_null() && (line["refused"].is_null() || self.revision_of(line).is_none()),
                "{line}"
            );
        }
    }
}

/// Like a kube-apiserver, whose cache may be stale. `seen` has the revisions that each key has had.
fn change_object(client: &GrpcClient, random: &Random, number: usize, seen: &mut BTreeMap<String, Vec<i64>>) {
    let key = format!("/registry/{}/{}", random.pick(&["pods/a", "pods/b", "secrets/a"]), random.below(2));
    let revisions = seen.entry(key.clone()).or_insert(vec![0]);
    let expected = revisions[revisions.len().saturating_sub(random.pick(&[1, 1, 1, 2, 3]))];

    let value = (expected == 0 || random.below(4) > 0).then(|| format!("{number:0>200}"));
    let response = client.call(&if_unchanged(&key, expected, value.as_deref().map(str::as_bytes))).unwrap();
    revisions.extend(response.succeeded.then(|| value.map_or(0, |_| revision(&response.header))));
}

fn change_plain_keys(client: &GrpcClient, random: &Random) {
    let (key, long) = (|| random.pick(&["a", "b", "c", "d"]), "long".repeat(1500));
    let put = || put_request(key(), random.pick(&["", "1", "2", &long]));
    let (lease, delete) = (random.below(3) as i64, delete_request(key(), random.pick(&["", "", "e"])));

    let _ = match random.below(12) {
        0..3 => client.call(&put()).map(drop),
        3 | 4 => client.call(&PutRequest { lease, ..put() }).map(drop),
        5 => client.call(&PutRequest { ignore_value: true, ..put_request(key(), "") }).map(drop),
        6 => client.call(&delete).map(drop),
        7 => client.call(&LeaseGrantRequest { id: lease.max(1), ttl: 5000 }).map(drop),
        8 => client.call(&LeaseRevokeRequest { id: lease }).map(drop),
        _ => {
            let (target, operand) = match random.below(2) {
                0 => (0, CompareTargetUnion::Version(random.below(3) as i64)),
                _ => (3, CompareTargetUnion::Value(put().value)),
            };
            let (key, result) = (key().into(), random.below(4) as i32);
            let compare = vec![Compare { key, result, target, target_union: Some(operand), ..Compare::default() }];
            let failure =
                txn_request((random.below(2) == 0).then_some(RequestOpKind::RequestDeleteRange(delete))).success;
            client
                .call(&TxnRequest { compare, failure, ..txn_request([put(), put()].map(RequestOpKind::RequestPut)) })
                .map(drop)
        }
    };
}

fn events_until(client: &GrpcClient, last: i64) -> Vec<Value> {
    let watch = client.watch(&[], WatchCreateRequest { start_revision: 1, prev_kv: true, ..watch_request("\0", "\0") });
    let (mut events, mut responses) =
        (Vec::<Value>::new(), (0..).map(|number| watch.response::<WatchResponse>(number)));
    while events.last().is_none_or(|event| event[0] != last) {
        events.extend(responses.next().unwrap().events.into_iter().map(|event| {
            let (kv, before) = (event.kv.unwrap(), event.prev_kv.map(|before| text(&before.value)));
            json!([kv.mod_revision, text(&kv.key), (kv.version > 0).then(|| text(&kv.value)), before])
        }));
    }
    events
}

pub fn state_at(client: &GrpcClient, revision: i64) -> Vec<Value> {
    let kvs = client.call(&RangeRequest { revision, ..range_request("\0", "\0") }).unwrap().kvs;
    let lines = kvs.into_iter().map(|kv| {
        let mut line = json!({
            "key": text(&kv.key), "value": text(&kv.value), "createRevision": kv.create_revision, "modRevision": kv.mod_revision,
            "version": kv.version,
        });
        if kv.lease != 0 {
            line["lease"] = format!("{:016x}", kv.lease).into();
        }
        line
    });
    lines.collect()
}
