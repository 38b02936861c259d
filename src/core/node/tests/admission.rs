//! The quota of a prefix while other writes are in progress.

use ringd_storage::dir::usage::Usage;
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::log::format::Identity;
use ringd_storage::log::wal::{Wal, WalOptions};
use ringd_storage::payload::v3::{DeleteRange, KeyRange, Op, Put, Txn, Write};

use super::v3::write;
use super::*;
use crate::disk::log_manager::LogManager;
use crate::disk::retention::KeepPolicy;
use crate::node::admission::{ClientWrite, Obstacle, Verdict};
use crate::state::quota::{PrefixQuota, Quotas};
use crate::v3::{WatchRead, WatchRequest};

const QUOTA_BYTES: usize = 10_000;

/// A single member with quotas for `a/` and `b/`.
fn limited() -> TestCluster {
    let mut cluster = TestCluster::with_leader(1);
    let prefixes = ["a/", "b/"].map(|prefix| PrefixQuota { prefix: prefix.into(), bytes: QUOTA_BYTES as u64 });
    cluster.nodes[0].set_quotas(Quotas { prefixes: prefixes.into(), ..Quotas::default() });
    cluster
}

fn empty_log() -> LogManager<MemoryMedium> {
    let (segments, snapshots) = (MemoryMedium::new(), MemoryMedium::new());
    let identity = Identity { cluster: ClusterId::new(99), member: MemberId::new(1) };
    let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
    let wal = Wal::create(segments.clone(), identity, options).unwrap();
    let usage = Usage::measure(&segments, &snapshots).unwrap();
    LogManager::new(wal, (snapshots, KeepPolicy { snapshots: 2, layers: 10 }), None, usage)
}

/// Proposes a write if it is admitted. The write stays in progress until the cluster runs.
fn submit(cluster: &mut TestCluster, write: Write<'_>) -> Verdict {
    submit_at(cluster, 0, write)
}

pub(super) fn submit_at(cluster: &mut TestCluster, node: usize, write: Write<'_>) -> Verdict {
    cluster.nodes[node].admit_write(&mut empty_log(), ClientWrite::V3(&write), 0)?;
    cluster.input(node, Input::Propose { token: token(0), command: Command::V3(write) });
    Ok(())
}

/// A put whose key and value have this length together.
fn sized(key: &str, bytes: usize) -> Put<'_> {
    Put::new(key.as_bytes(), &[0; QUOTA_BYTES][..bytes - key.len()])
}

fn rename<'a>(from: &'a str, to: &'a str, bytes: usize) -> Write<'a> {
    let delete = Op::DeleteRange(DeleteRange { range: KeyRange::one(from.as_bytes()), prev_kv: false });
    Write::Txn(Txn { success: vec![delete, Op::Put(sized(to, bytes))], ..Txn::default() })
}

#[test]
fn a_deleted_key_makes_room_for_only_one_transaction() {
    let mut cluster = limited();
    write(&mut cluster, 0, 0, Write::Put(sized("a/0", QUOTA_BYTES))).unwrap();

    assert_eq!(submit(&mut cluster, rename("a/0", "a/1", QUOTA_BYTES)), Ok(()));
    assert_eq!(submit(&mut cluster, rename("a/0", "a/2", QUOTA_BYTES)), Err(Obstacle::Later));
    cluster.run();
    assert_eq!(submit(&mut cluster, rename("a/0", "a/2", QUOTA_BYTES)), Err(Obstacle::PrefixFull(0)));
}

#[test]
fn far_above_its_quota_a_prefix_accepts_only_writes_that_enlarge_no_key() {
    for (excess, expected) in [(QUOTA_BYTES / 8, Ok(())), (QUOTA_BYTES / 8 + 1, Err(Obstacle::PrefixFull(0)))] {
        let mut cluster = limited();
        write(&mut cluster, 0, 0, Write::Put(sized("a/0", QUOTA_BYTES))).unwrap();
        write(&mut cluster, 0, 0, Write::Put(sized("a/1", excess))).unwrap();

        assert_eq!(submit(&mut cluster, rename("a/1", "a/2", excess)), expected);
        assert_eq!(submit(&mut cluster, Write::Put(sized("a/0", QUOTA_BYTES))), Ok(()));
    }
}

#[test]
fn only_writes_in_progress_below_a_prefix_count_for_its_quota() {
    let mut cluster = limited();
    for round in 0..10 {
        assert_eq!(submit(&mut cluster, Write::Put(sized("b/0", QUOTA_BYTES))), Ok(()));
        for number in 0..5 {
            assert_eq!(submit(&mut cluster, Write::Put(sized(&format!("a/{round}{number}"), 10))), Ok(()));
        }
        cluster.run();
    }
}

#[test]
fn a_write_that_waits_for_its_prefix_does_not_end_a_slow_watcher() {
    let mut cluster = limited();
    let range = KeyRange::one(b"other");
    let request = WatchRequest { range, start_revision: 0, no_put: false, no_delete: false, prev_kv: false };
    let watcher = cluster.nodes[0].mvcc_mut().watch(&request, 1).unwrap();
    let read = |cluster: &mut TestCluster| cluster.nodes[0].mvcc_mut().read_watch(watcher, 1000, &mut Vec::new());
    assert_eq!(read(&mut cluster), WatchRead::CaughtUp);

    for _ in 0..3 {
        write(&mut cluster, 0, 0, Write::Put(sized("other", 10))).unwrap();
    }
    write(&mut cluster, 0, 0, Write::Compact { revision: 4 }).unwrap();
    cluster.tick(20);

    assert_eq!(submit(&mut cluster, Write::Put(sized("a/0", QUOTA_BYTES))), Ok(()));
    assert_eq!(submit(&mut cluster, Write::Put(sized("a/1", 10))), Err(Obstacle::Later));
    cluster.tick(2);
    assert_eq!(read(&mut cluster), WatchRead::CaughtUp);
}

#[test]
fn a_write_that_is_lost_with_its_leader_holds_back_no_others() {
    // From level 7 on, the write is repeated, and fills the prefix.
    for (level, expected) in [(FormatLevel::LEVEL_6, Ok(())), (FormatLevel::CURRENT, Err(Obstacle::PrefixFull(0)))] {
        let mut cluster = TestCluster::new(3);
        cluster.restart_as(&[level; 3]);
        cluster.nodes[1].set_quotas(limited().nodes[0].quotas().clone());

        cluster.isolated.push(0);
        assert_eq!(submit_at(&mut cluster, 1, Write::Put(sized("a/0", QUOTA_BYTES))), Ok(()));
        assert_eq!(submit_at(&mut cluster, 1, Write::Put(sized("a/1", 10))), Err(Obstacle::Later));

        while !cluster.nodes[1..].iter().any(Node::is_leader) {
            cluster.tick(1);
        }
        cluster.tick(1);
        assert_eq!(cluster.nodes[1].write_bytes_outstanding(), 0, "the memory has no room to keep for the write");
        assert_eq!(submit_at(&mut cluster, 1, Write::Put(sized("a/1", 10))), expected);
    }
}
