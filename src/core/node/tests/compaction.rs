//! Automatic compaction.

use ringd_storage::payload::v3::{DeleteRange, KeyRange, Put, Write};
use ringd_storage::payload::{AlarmKind, AlarmRecord};

use super::admission::submit_at;
use super::v3::write;
use super::*;
use crate::etcd::trial::Program::{Etcd, Ringd};
use crate::node::admission::{Obstacle, Verdict};
use crate::node::compaction::Retention;
use crate::state::memory_quota::MemoryCapacity;
use crate::state::quota::Quotas;

const VALUE: [u8; 1000] = [0; 1000];
/// Enough for 28 versions.
const QUOTA_BYTES: u64 = 30_000;

impl TestCluster {
    fn retain(&mut self, node: usize, retention: Retention) {
        self.nodes[node].set_retention(Some(retention));
        self.nodes[node].set_quotas(Quotas { state_bytes: QUOTA_BYTES, ..Quotas::default() });
        self.nodes[node].compactor.disk_room = Some(u64::MAX);
    }

    fn retaining(members: u64, retention: Retention) -> Self {
        let mut cluster = Self::with_leader(members);
        (0..members as usize).for_each(|node| cluster.retain(node, retention));
        cluster.tick(2);
        cluster
    }

    fn set_uptime(&mut self, millis: u64) {
        (0..self.nodes.len()).for_each(|node| self.input(node, Input::Uptime(Duration::from_millis(millis))));
        self.run();
    }

    /// Puts a key like a client: the write is checked again after each turn, and the next one follows at once.
    fn store(&mut self, node: usize, key: &str) -> Verdict {
        for _ in 0..1000 {
            match submit_at(self, node, Write::Put(Put::new(key.as_bytes(), &VALUE))) {
                Err(Obstacle::Later) => self.run(),
                Err(obstacle) => return Err(obstacle),
                Ok(()) => {
                    self.run_until(|cluster| !cluster.effects[node].answers.is_empty());
                    self.responses(node);
                    return Ok(());
                }
            }
        }
        Err(Obstacle::Later)
    }

    /// The compacted and the newest revision.
    fn revisions(&self, node: usize) -> (u64, u64) {
        (self.nodes[node].mvcc().compacted().get(), self.nodes[node].mvcc().revision().get())
    }
}

#[test]
fn the_leader_compacts_revisions_every_five_minutes() {
    let mut cluster = TestCluster::retaining(3, Retention::Revisions(3));
    (0..9).for_each(|_| cluster.store(1, "key").unwrap());
    cluster.set_uptime(299_000);
    assert_eq!(cluster.revisions(1), (0, 10));

    let applied = cluster.nodes[1].applied();
    cluster.set_uptime(300_000);
    assert_eq!((cluster.revisions(1), cluster.nodes[1].applied()), ((7, 10), applied.next()));
}

#[test]
fn a_time_is_compacted_once_in_that_time_or_every_hour() {
    const HOUR: u64 = 3_600_000;
    for (time, step, expected) in [
        (Duration::from_secs(100), 25_000, vec![(4, 1), (8, 5), (12, 9)]),
        (Duration::from_secs(10 * 3600), HOUR, vec![(10, 1), (11, 2), (12, 3)]),
        (Duration::MAX, HOUR, vec![]),
    ] {
        let (mut cluster, mut compactions) = (TestCluster::retaining(1, Retention::Time(time)), Vec::new());
        for number in 1..=12 {
            let before = cluster.revisions(0).0;
            cluster.set_uptime(number * step);
            write(&mut cluster, 0, 0, Write::Put(Put::new(b"key", b""))).unwrap();
            compactions.extend(Some((number, cluster.revisions(0).0)).filter(|(_, after)| *after > before));
        }
        assert_eq!(compactions, expected, "{time:?}");
    }
}

#[test]
fn no_write_fails_if_the_retained_revisions_fit_the_quota() {
    let fitting = {
        let mut cluster = TestCluster::retaining(1, Retention::Revisions(1000));
        (0..).take_while(|_| cluster.store(0, "key").is_ok()).count() as u64 - 1
    };

    for (node, kept) in [(0, 5), (1, 5), (0, fitting - 1), (1, fitting - 1)] {
        let mut cluster = TestCluster::retaining(3, Retention::Revisions(kept));
        for number in 0..100 {
            assert_eq!(cluster.store(node, "key"), Ok(()), "write {number} at node {node}, which keeps {kept}");
            assert!(!cluster.nodes.iter().any(Node::is_over_quota), "no alarm");
            let (compacted, newest) = cluster.revisions(node);
            assert!(compacted <= newest.saturating_sub(kept));
        }
    }
}

#[test]
fn a_full_quota_accepts_writes_as_soon_as_versions_are_older_than_the_retention() {
    let mut cluster = TestCluster::retaining(3, Retention::Time(Duration::from_secs(7200)));
    cluster.set_uptime(60_000);
    while cluster.store(1, "key").is_ok() {}
    cluster.set_uptime(120_000);

    cluster.set_uptime(7_259_000);
    assert_eq!(cluster.store(1, "key"), Err(Obstacle::OverQuota));
    assert!(cluster.revisions(1).0 <= 1);

    cluster.set_uptime(7_320_000);
    assert_eq!(cluster.store(1, "key"), Ok(()));
}

#[test]
fn a_member_compacts_for_its_memory_and_its_disk() {
    let mut cluster = TestCluster::retaining(1, Retention::Revisions(5));
    cluster.nodes[0].set_quotas(Quotas::default());
    cluster.nodes[0].set_memory_capacity(MemoryCapacity { fixed: 10_000, ..MemoryCapacity::UNLIMITED });
    assert!((0..200).all(|_| cluster.store(0, "key").is_ok()));

    let mut cluster = TestCluster::retaining(3, Retention::Revisions(5));
    (0..9).for_each(|_| cluster.store(0, "key").unwrap());
    cluster.nodes[2].compactor.disk_room = Some(0);
    assert!(cluster.nodes[2].is_making_room());
    cluster.run();
    assert_eq!((cluster.revisions(0), cluster.nodes[2].is_making_room()), ((5, 10), false));
}

#[test]
fn a_write_waits_for_the_snapshot_that_needs_the_compacted_versions() {
    let mut cluster = TestCluster::retaining(1, Retention::Revisions(5));
    cluster.input(0, Input::Defragment { token: token(1) });
    cluster.run();
    assert!(cluster.nodes[0].capturing());

    assert_eq!((0..100).find_map(|_| cluster.store(0, "key").err()), Some(Obstacle::Later));
    assert!(!cluster.nodes[0].is_over_quota());
    cluster.complete_snapshot(0);
    assert_eq!(cluster.store(0, "key"), Ok(()));
}

#[test]
fn a_store_that_stays_full_is_not_compacted_for_each_write() {
    let mut cluster = TestCluster::retaining(1, Retention::Revisions(1));
    let keys: Vec<String> = (0..100).map(|number| format!("small/{number}")).collect();
    keys.iter().for_each(|key| drop(write(&mut cluster, 0, 0, Write::Put(Put::new(key.as_bytes(), b"")))));
    write(&mut cluster, 0, 0, Write::Put(Put::new(b"large", &[0; QUOTA_BYTES as usize]))).unwrap();

    let applied = cluster.nodes[0].applied();
    for key in &keys {
        assert_eq!(cluster.store(0, "key"), Err(Obstacle::OverQuota));
        let delete = DeleteRange { range: KeyRange::one(key.as_bytes()), prev_kv: false };
        write(&mut cluster, 0, 0, Write::DeleteRange(delete)).unwrap();
    }
    assert!(cluster.nodes[0].is_over_quota());
    assert!(cluster.nodes[0].applied().get() - applied.get() < 110);

    cluster.set_uptime(1000);
    assert_eq!(cluster.revisions(0), (201, 202), "compactions continue with pauses");
}

#[test]
fn a_write_waits_for_no_compaction_that_is_impossible() {
    let corrupt = |cluster: &mut TestCluster| {
        let alarm = AlarmRecord { member: MemberId::new(1), kind: AlarmKind::Corrupt };
        cluster.input(0, Input::Propose { token: token(1), command: Command::Alarm { alarm, is_on: true } });
    };
    let without_leader = |cluster: &mut TestCluster| cluster.isolated.push(1);
    let without_log = |cluster: &mut TestCluster| cluster.nodes[1].compactor.disk_room = None;

    for prevent in [corrupt, without_leader, without_log] {
        let mut cluster = TestCluster::retaining(3, Retention::Revisions(5));
        (0..9).for_each(|_| cluster.store(0, "key").unwrap());
        prevent(&mut cluster);
        cluster.tick(40);
        cluster.nodes[1].set_quotas(Quotas { state_bytes: 8000, ..Quotas::default() });
        cluster.run();
        assert!(matches!(cluster.store(1, "key"), Err(Obstacle::OverQuota | Obstacle::Corrupt)));
        assert_eq!(cluster.revisions(0), (0, 10));
    }
}

#[test]
fn a_member_in_a_trial_compacts_with_entries_of_etcd() {
    let mut cluster = TestCluster::in_trial(&[Etcd, Ringd, Etcd]);
    cluster.retain(1, Retention::Revisions(5));
    assert!((0..100).all(|_| cluster.store(1, "key").is_ok()));
    assert!(cluster.nodes[0].is_leader() && cluster.etcd_can_read(0));
}
