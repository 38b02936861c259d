//! Snapshots of the state, their installation, and the log in memory.

use super::*;
use crate::event::Install;
use crate::raft::raft_log::conf_state;

#[test]
fn the_log_in_memory_does_not_grow_under_load() {
    const PUTS: u32 = 4000;
    let mut cluster = TestCluster::with_leader(1);
    let mut round = |_| {
        for seq in 0..PUTS {
            cluster.put(0, seq, "/k", "v", None);
        }
        cluster.disks[0].entries.clear();
        cluster.run();
        let (_, done) = capture(&mut cluster.nodes[0]);
        cluster.input(0, Input::SnapshotStored { index: done.index });
        cluster.responses(0);
        cluster.nodes[0].log_memory()
    };
    let memory: Vec<u64> = (0..8).map(&mut round).collect();
    assert!(memory[7] < 3 * memory[0], "a turn must remove more entries than it appends: {memory:?}");
}

#[test]
fn a_long_tail_stays_only_while_a_follower_needs_it() {
    let mut cluster = TestCluster::with_leader(3);
    let tails_mib = |cluster: &mut TestCluster| {
        [0, 1].map(|node| {
            cluster.nodes[node].shared.replica.trim_log(6 << 20);
            cluster.nodes[node].log_memory().div_ceil(1 << 20)
        })
    };

    cluster.stalled.push(2);
    for seq in 0..20 {
        cluster.put(0, seq, "/k", &"v".repeat(250_000), None);
        cluster.run();
    }
    assert_eq!(tails_mib(&mut cluster), [5, 2]);

    cluster.stalled.clear();
    cluster.tick(2);
    assert_eq!(tails_mib(&mut cluster), [2, 2]);
}

#[test]
fn an_append_that_starts_before_the_commit_index_is_accepted() {
    let mut cluster = TestCluster::with_leader(3);
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    cluster.tick(1);
    let [.., before, last] = &cluster.disks[1].entries[..] else { panic!("at least two entries") };
    assert_eq!(cluster.nodes[1].committed(), last.index);
    let next = RaftEntry { index: last.index.get() + 1, term: last.term.get(), ..RaftEntry::default() };
    let (from, to) = (1, 2);
    let (index, log_term, term) = (before.index.get(), before.term.get(), cluster.nodes[1].term().get());
    let mut message =
        PeerMessage { from, to, index, log_term, term, commit: last.index.get(), ..PeerMessage::default() };
    message.set_msg_type(MessageType::MsgAppend);
    message.set_entries(vec![entry_from_record(last.as_ref()), next.clone()].into());
    cluster.input(1, Input::Peer(message));
    cluster.poll(1);
    assert_eq!(cluster.disks[1].entries.last().map(|entry| entry.index.get()), Some(next.index));
}

#[test]
fn an_outdated_report_of_a_short_log_causes_no_snapshot() {
    let mut cluster = TestCluster::with_leader(3);
    let outdated = cluster.nodes[1].standing(MemberId::new(1));
    for seq in 0..100 {
        cluster.put(0, seq, "/k", "v", None);
    }
    cluster.run();
    let (_, done) = capture(&mut cluster.nodes[0]);
    cluster.input(0, Input::SnapshotStored { index: done.index });
    cluster.tick(1);

    cluster.input(0, Input::PeerStanding { member: MemberId::new(2), standing: outdated });
    cluster.put(0, 100, "/k", "last", None);
    cluster.tick(2);
    assert_eq!((cluster.snapshots, cluster.value(1, "/k").as_deref()), (0, Some("last")));
}

#[test]
fn a_failed_snapshot_is_repeated_if_the_log_is_long() {
    let mut cluster = TestCluster::with_leader(1);
    let value = "v".repeat(100 << 10);
    let fill = |cluster: &mut TestCluster, seq| {
        cluster.put(0, seq, "/k", &value, None);
        cluster.run();
    };
    (0..21).for_each(|seq| fill(&mut cluster, seq));
    assert!(cluster.nodes[0].capturing() && cluster.nodes[0].is_log_long());
    let mut bytes = Vec::new();
    while cluster.nodes[0].capture_step(&mut bytes, 1 << 20).is_none() {}
    cluster.input(0, Input::SnapshotFailed);
    cluster.run();
    assert!(!cluster.nodes[0].capturing(), "the next attempt comes later");
    let ticks = usize::try_from(cluster.nodes[0].config().request_timeout_ticks).unwrap();
    cluster.tick(ticks);
    assert!(cluster.nodes[0].capturing(), "another attempt without new entries");
    cluster.complete_snapshot(0);
    assert!(!cluster.nodes[0].is_log_long());
}

#[test]
fn an_incremental_snapshot_has_all_changes_since_the_last_durable_one() {
    let mut cluster = TestCluster::with_leader(1);
    let large = "v".repeat(100 << 10);
    let (mut base, mut nodes, mut unsaved) = (None, Vec::new(), 0);
    for seq in 0..60 {
        cluster.put(0, seq, &format!("/k{seq}"), &large, None);
        cluster.run();
        unsaved += 1;
        if cluster.nodes[0].capturing() {
            let (items, done) = read_snapshot(&mut cluster.nodes[0]);
            assert_eq!(done.base, base);
            let found = items.keys().filter(|key| key[0] == ItemClass::Node as u8).count();
            assert_eq!(found, unsaved, "after {seq}");
            nodes.push(found);
            if nodes.len() == 3 {
                cluster.input(0, Input::SnapshotFailed);
            } else {
                cluster.input(0, Input::SnapshotStored { index: done.index });
                (base, unsaved) = (Some(SnapshotMarker { index: done.index, term: done.term }), 0);
            }
            cluster.run();
        }
    }
    // One snapshot per MiB of log. The third one has failed.
    assert_eq!(nodes, [11, 11, 11, 22, 11]);
}

#[test]
fn a_failed_snapshot_is_repeated_without_event_history_to_free_space() {
    let events =
        |items: &BTreeMap<Vec<u8>, Vec<u8>>| items.keys().filter(|key| key[0] == ItemClass::Event as u8).count();
    let mut cluster = TestCluster::with_leader(1);
    for seq in 0..50 {
        cluster.put(0, seq, "/k", "v", None);
    }
    cluster.run();
    let (items, _) = capture(&mut cluster.nodes[0]);
    assert!(events(&items) > 50);
    cluster.input(0, Input::SnapshotFailed);
    cluster.input(0, Input::DiskSpace { can_expire: true, needs_snapshot: true, snapshot_limit: SnapshotLimit::Any });
    cluster.put(0, 50, "/k", "v", None);
    cluster.run();
    assert!(cluster.nodes[0].capturing(), "the event history may have been too large");
    let (items, _) = read_snapshot(&mut cluster.nodes[0]);
    assert_eq!(events(&items), 1);
    let mut loader = Loader::new(&StoreOptions::default());
    assert!(items.iter().all(|(key, value)| loader.item(key, value).is_ok()));
    assert_eq!(loader.finish().unwrap().get(b"/k").unwrap().value(), Some(&b"v"[..]));
    cluster.input(0, Input::SnapshotFailed);
    cluster.put(0, 51, "/k", "v", None);
    cluster.run();
    assert!(!cluster.nodes[0].capturing(), "the next attempt comes later");
    let ticks = usize::try_from(cluster.nodes[0].config().request_timeout_ticks).unwrap();
    cluster.tick(ticks);
    assert!(cluster.nodes[0].capturing());
}

#[test]
fn a_snapshot_starts_when_it_fits_on_the_disk() {
    let mut cluster = TestCluster::with_leader(1);
    let room = |snapshot_limit| Input::DiskSpace { can_expire: true, needs_snapshot: true, snapshot_limit };
    cluster.input(0, room(SnapshotLimit::IncrementalOnly));
    cluster.put(0, 1, "/k", "v", None);
    cluster.run();
    assert!(!cluster.nodes[0].capturing());
    cluster.input(0, room(SnapshotLimit::Any));
    cluster.run();
    assert!(cluster.nodes[0].capturing());
    cluster.complete_snapshot(0);
    // An incremental snapshot fits, unless layers are being merged.
    cluster.input(0, room(SnapshotLimit::NoSnapshot));
    cluster.put(0, 2, "/k", "v", None);
    cluster.run();
    assert!(!cluster.nodes[0].capturing());
    cluster.input(0, room(SnapshotLimit::IncrementalOnly));
    cluster.run();
    assert!(cluster.nodes[0].capturing());
}

/// The message with which the leader offers a snapshot to member 3.
pub(super) fn offer(done: &SnapshotSummary) -> PeerMessage {
    let mut message = PeerMessage { from: 1, to: 3, term: done.term.get(), ..PeerMessage::default() };
    message.set_msg_type(MessageType::MsgSnapshot);
    let meta = message.mut_snapshot().mut_metadata();
    (meta.index, meta.term) = (done.index.get(), done.term.get());
    meta.set_conf_state(conf_state(&done.voters, &[]));
    message
}

/// Writes 20 keys, and creates a snapshot.
pub(super) fn snapshot(cluster: &mut TestCluster, from: u32) -> (BTreeMap<Vec<u8>, Vec<u8>>, SnapshotSummary) {
    for seq in from..from + 20 {
        cluster.put(0, seq, &format!("/k{seq}"), "v", None);
    }
    cluster.run();
    let captured = capture(&mut cluster.nodes[0]);
    cluster.input(0, Input::SnapshotStored { index: captured.1.index });
    cluster.run();
    captured
}

/// Passes an input to a node. Returns the requested installation, and the number of the last append.
pub(super) fn turn(node: &mut Node, now: UnixNanos, input: Input<'_>) -> (Option<Install>, Option<ReadyNumber>) {
    node.handle_input(input, now);
    let mut effects = Effects::default();
    node.poll_effects(now, &mut effects);
    assert_eq!(effects.fatal, None);
    (effects.install, effects.appends.last().map(|append| append.ready))
}

#[test]
fn a_newer_snapshot_replaces_the_one_being_loaded() {
    let mut cluster = TestCluster::with_leader(3);
    let (older, first) = snapshot(&mut cluster, 0);
    let (newer, second) = snapshot(&mut cluster, 20);
    let now = cluster.now;
    let mut disk = MemberLog::default();
    disk.append(&bootstrap_log(&members(3)));
    let mut node = start(config(3), &disk, now);
    let (install, ready) = turn(&mut node, now, Input::Peer(offer(&first)));
    assert_eq!(install, None, "its marker is not durable yet");
    let (install, _) = turn(&mut node, now, Input::Persisted { upto: ready.expect("a marker") });
    let obsolete = install.expect("the marker is durable");
    let mut items = older.iter();
    let (key, value) = items.next().expect("an item");
    assert!(node.install_item(obsolete, key, value).unwrap());
    let (install, ready) = turn(&mut node, now, Input::Peer(offer(&second)));
    assert_eq!(install, None);
    let (key, value) = items.next().expect("another item");
    assert!(!node.install_item(obsolete, key, value).unwrap(), "a newer snapshot was accepted");
    assert!(!node.install_done(obsolete).unwrap());
    let (install, _) = turn(&mut node, now, Input::Persisted { upto: ready.expect("a marker") });
    let install = install.expect("the newer snapshot");
    assert_eq!(install.index, second.index);
    for (key, value) in &newer {
        assert!(node.install_item(install, key, value).unwrap());
    }
    let auth_version = node.auth().version();
    assert!(node.install_done(install).unwrap());
    turn(&mut node, now, Input::Tick);
    assert_eq!(node.applied(), second.index);
    assert_ne!(node.auth().version(), auth_version, "cached permissions are obsolete");
    assert_eq!(node.store().get(b"/k39").unwrap().value(), Some(&b"v"[..]));
}

/// Without new entries, the file of the snapshot would have the same name as its base, and replace it.
#[test]
fn an_incremental_snapshot_needs_new_entries() {
    let mut cluster = TestCluster::with_leader(3);
    let (items, done) = snapshot(&mut cluster, 0);
    let now = cluster.now;
    let mut disk = MemberLog::default();
    disk.append(&bootstrap_log(&members(3)));
    let mut node = start(config(3), &disk, now);
    // An own snapshot fails, and then a snapshot from the leader is installed.
    capture(&mut node);
    turn(&mut node, now, Input::SnapshotFailed);
    let (_, ready) = turn(&mut node, now, Input::Peer(offer(&done)));
    let (install, _) = turn(&mut node, now, Input::Persisted { upto: ready.expect("a marker") });
    let install = install.expect("the marker is durable");
    for (key, value) in &items {
        assert!(node.install_item(install, key, value).unwrap());
    }
    assert!(node.install_done(install).unwrap());
    node.handle_input(
        Input::DiskSpace { can_expire: true, needs_snapshot: true, snapshot_limit: SnapshotLimit::Any },
        now,
    );
    let mut effects = Effects::default();
    node.poll_effects(now, &mut effects);
    assert_eq!(node.applied(), done.index);
    assert!(!effects.snapshot_begun, "no entries after the snapshot from the leader");
}

/// A cluster whose leader has begun to send a snapshot to node 2. The transfer doesn't end by itself.
pub(super) fn with_transfer() -> (TestCluster, SnapshotSummary) {
    let mut cluster = TestCluster::with_leader(3);
    cluster.isolated = vec![2];
    cluster.tick(25);
    let (_, done) = snapshot(&mut cluster, 0);

    cluster.isolated.clear();
    cluster.tick(3);
    assert_eq!(cluster.snapshots, 1);
    (cluster, done)
}

#[test]
fn the_end_of_an_earlier_transfer_does_not_count_for_the_current_one() {
    let (cluster, done) = with_transfer();
    let mut offer = PeerMessage { to: 3, term: cluster.nodes[0].term().get(), ..PeerMessage::default() };
    for (index, counts) in [(done.index.get() - 1, false), (done.index.get(), true)] {
        offer.mut_snapshot().mut_metadata().index = index;
        assert_eq!(cluster.nodes[0].awaits_transfer(&offer), counts);
    }
}

/// Ends the transfer of [`with_transfer`], and waits for the next one.
fn ticks_until_next_transfer(cluster: &mut TestCluster, ok: bool) -> Option<u32> {
    let earlier = cluster.snapshots;
    cluster.input(0, Input::SnapshotSent { to: MemberId::new(3), ok });
    (1..1000).find(|_| {
        cluster.tick(1);
        cluster.snapshots > earlier
    })
}

#[test]
fn the_pause_after_a_failed_transfer_grows_until_one_succeeds() {
    let (mut cluster, _) = with_transfer();
    let mut ticks_until_next = |ok| ticks_until_next_transfer(&mut cluster, ok);
    assert_eq!([false; 5].map(&mut ticks_until_next), [5, 10, 20, 40, 40].map(Some));

    // The follower hasn't got the snapshot after all.
    assert!(ticks_until_next(true).is_some());
    assert_eq!(ticks_until_next(false), Some(5));
}

#[test]
fn a_transfer_is_given_up_when_the_entries_after_it_are_gone() {
    let (mut cluster, done) = with_transfer();
    snapshot(&mut cluster, 20);
    assert_eq!(cluster.nodes[0].transfer_obstacle(&offer(&done)), None);

    // This exceeds the limit for the entries of followers.
    cluster.put(0, 100, "/large", &"v".repeat(20_000), None);
    snapshot(&mut cluster, 40);
    assert_eq!(cluster.nodes[0].transfer_obstacle(&offer(&done)), Some("the log no longer has the entries after it"));
}

#[test]
fn earlier_failures_do_not_lengthen_the_pause_after_a_transfer_that_was_given_up() {
    let (mut cluster, _) = with_transfer();
    assert_eq!([false; 3].map(|ok| ticks_until_next_transfer(&mut cluster, ok)), [5, 10, 20].map(Some));

    cluster.put(0, 100, "/large", &"v".repeat(20_000), None);
    snapshot(&mut cluster, 40);
    assert_eq!(ticks_until_next_transfer(&mut cluster, false), Some(5));
}

#[test]
fn an_answer_without_an_index_ends_the_leadership_after_a_compaction() {
    let mut cluster = TestCluster::with_leader(3);
    for seq in 0..100 {
        cluster.put(0, seq, "/k", "v", None);
    }
    cluster.run();
    let (_, done) = capture(&mut cluster.nodes[0]);
    cluster.input(0, Input::SnapshotStored { index: done.index });
    cluster.run();

    // This is how a former candidate answers the heartbeats of an earlier term.
    let term = cluster.nodes[0].term().get() + 1;
    let answer =
        PeerMessage { msg_type: MessageType::MsgAppendResponse, from: 2, to: 1, term, ..PeerMessage::default() };
    cluster.input(0, Input::PeerUnreachable { member: MemberId::new(2) });
    cluster.input(0, Input::Peer(answer));
    assert!(!cluster.nodes[0].is_leader());
}

#[test]
fn a_usual_count_of_entries_causes_one_large_snapshot_in_two_seconds() {
    let ticks_until_snapshots = |entries: u32, keys: u32| {
        let mut cluster = TestCluster::with_leader(1);
        let mut config = config(1);
        config.snapshots = SnapshotPolicy { entries: entries.into(), bytes: u64::MAX, ..config.snapshots };
        cluster.nodes[0] = start(config, &cluster.disks[0], cluster.now);
        cluster.input(0, Input::Campaign);
        cluster.run();

        [(); 2].map(|()| {
            for seq in 0..entries {
                cluster.put(0, seq, &format!("/{}", seq % keys), "v", None);
                cluster.run();
            }
            let mut ticks = 0;
            while !cluster.nodes[0].capturing() && ticks < 100 {
                cluster.tick(1);
                ticks += 1;
            }
            cluster.complete_snapshot(0);
            ticks
        })
    };
    assert_eq!(ticks_until_snapshots(10_000, 10_000), [20, 20]);
    assert_eq!(ticks_until_snapshots(10_000, 10), [0, 0]);
    assert_eq!(ticks_until_snapshots(1000, 1000), [0, 0]);
}
