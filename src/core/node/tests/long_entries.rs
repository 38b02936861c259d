//! The other clients while an entry is applied in steps.

use ringd_storage::payload::v3::{DeleteRange, KeyRange, Put, Write};

use super::v3::put;
use super::*;
use crate::event::WatchEvent;
use crate::v3::{WatchRead, WatchRequest};

fn with_keys(members: u64) -> TestCluster {
    let mut cluster = TestCluster::with_leader(members);
    cluster.tick(2);
    (0..100).for_each(|seq| drop(put(&mut cluster, 0, seq, &format!("k{seq}"), 0)));
    cluster
}

/// Proposes the deletion of the keys, and runs until node 0 has begun with it.
fn begin_deletion(cluster: &mut TestCluster) {
    let delete = Write::DeleteRange(DeleteRange { range: KeyRange { key: b"k", end: b"l" }, prev_kv: false });
    cluster.input(0, Input::Propose { token: token(1), command: Command::V3(delete) });
    cluster.run_until(|cluster| cluster.nodes[0].mvcc().is_unfinished());
}

fn read_precedes_deletion(cluster: &mut TestCluster) -> bool {
    cluster.input(0, Input::LinearRead { token: token(2) });
    cluster.run_until(|cluster| !cluster.effects[0].reads_ready.is_empty());
    assert_eq!(cluster.effects[0].reads_ready, [token(2)]);
    cluster.nodes[0].mvcc().is_unfinished()
}

#[test]
fn only_a_single_member_reads_before_a_long_entry() {
    for (members, expected) in [(1, true), (3, false)] {
        let mut cluster = with_keys(members);
        begin_deletion(&mut cluster);
        assert_eq!(read_precedes_deletion(&mut cluster), expected, "{members} members");
    }
}

#[test]
fn a_read_waits_for_a_long_entry_that_a_removed_member_may_have_applied() {
    let mut cluster = with_keys(2);
    cluster.stalled.push(0);
    cluster.change(0, 3, MemberChange::Remove(MemberId::new(2)));
    cluster.run();
    cluster.stalled.clear();

    begin_deletion(&mut cluster);
    assert_eq!(cluster.nodes[0].members().len(), 1);
    assert!(!read_precedes_deletion(&mut cluster));
}

#[test]
fn the_events_before_a_long_entry_do_not_wait_for_it() {
    let mut cluster = with_keys(1);
    let range = KeyRange::one(b"other");
    let request = WatchRequest { range, start_revision: 0, no_put: false, no_delete: false, prev_kv: false };
    let watcher = cluster.nodes[0].mvcc_mut().watch(&request, 5).unwrap();
    let mut events = Vec::new();
    assert_eq!(cluster.nodes[0].mvcc_mut().read_watch(watcher, 1000, &mut events), WatchRead::CaughtUp);

    cluster.input(0, Input::Propose { token: token(0), command: Command::V3(Write::Put(Put::new(b"other", b""))) });
    begin_deletion(&mut cluster);
    assert!(matches!(&cluster.effects[0].watch_events[..], [WatchEvent::V3(woken)] if woken.watcher == watcher));
    cluster.nodes[0].mvcc_mut().read_watch(watcher, 1000, &mut events);
    assert_eq!(events.len(), 1);
}
