//! Members with `--ringd-memory` that have several times more data than memory.

use ringd_testkit::cluster::Cluster;
use ringd_testkit::v3::{LONG_VALUES, LOW_MEMORY, long_key, long_value, put_request};
use ringd_testkit::{damage_value, wait_until};

#[test]
fn members_with_little_memory_have_equal_hashes() {
    let mut cluster = Cluster::new(3, &[LOW_MEMORY]).started();
    cluster.stop_and_forget(2);
    let written = cluster.grpc(0).put_long_values(0..LONG_VALUES, 1);
    // The stopped member gets most values in a snapshot of the leader, which keeps few entries for it.
    cluster.restart(2);
    cluster.wait_until_served(2);
    let log = cluster.log(2);
    assert!(log.contains("read the snapshot from the leader"), "{log}");
    let pid = cluster.server(2).pid();
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the status of the process");
    let peak_kib = status.split("VmHWM:").nth(1).and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    assert!(peak_kib.is_some_and(|kib| kib < 150 << 10), "the values of the snapshot were in memory: {peak_kib:?} KiB");
    let written = cluster.grpc(2).put_long_values(0..20, 2).max(written);
    let hashes = [0, 1, 2].map(|member| {
        let client = cluster.grpc(member);
        // This read waits until the member has applied all writes.
        let value = client.range(&long_key(LONG_VALUES - 1), "").kvs.remove(0).value;
        assert!(value == long_value(LONG_VALUES - 1, 1).as_bytes(), "m{member} returns another value");
        client.hash(written)
    });
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

#[test]
fn a_member_restores_a_damaged_value_from_another_one() {
    let mut cluster = Cluster::new(3, &[LOW_MEMORY]).started();
    // The writes go through member 2, so that it has applied them, and has some of the values in snapshots, when it
    // stops.
    cluster.grpc(2).put_long_values(0..LONG_VALUES, 1);
    cluster.stop(2);
    let (number, value) = (0..LONG_VALUES)
        .map(|number| (number, long_value(number, 1)))
        .find(|(_, value)| damage_value(&cluster.nodes[2].data_dir, value) > 0)
        .expect("the member has snapshots with values");
    cluster.restart(2);
    cluster.wait_until_served(2);
    let found = cluster.grpc(2).range(&long_key(number), "").kvs;
    assert!(found[0].value == value.as_bytes(), "another value");
    let log = cluster.log(2);
    let restored = format!("restored the damaged value of key \"{}\"", long_key(number));
    assert!(log.contains(&restored), "{log}");
    // The new snapshot doesn't refer to the damaged value.
    cluster.stop(2);
    cluster.restart(2);
    cluster.wait_until_served(2);
    assert!(cluster.grpc(2).range(&long_key(number), "").kvs[0].value == value.as_bytes(), "another value");
}

#[test]
fn a_member_restores_damaged_v2_values_from_another_one() {
    const KEYS: usize = 60;
    let mut cluster = Cluster::new(3, &[LOW_MEMORY]).started();
    let path = |number| format!("/v2/keys/{}", long_key(number));
    for number in 0..KEYS {
        let value = format!("value={}", long_value(number, 1));
        assert_eq!(cluster.request(2, "PUT", &path(number), &value).status, 201);
    }
    cluster.stop(2);
    let values = (0..KEYS).map(|number| (number, long_value(number, 1)));
    let mut damaged = values.filter(|(_, value)| damage_value(&cluster.nodes[2].data_dir, value) > 0);
    let [(read, value), (compared, old)] =
        [(); 2].map(|()| damaged.next().expect("the member has snapshots with values"));
    cluster.restart(2);
    cluster.wait_until_served(2);
    let found = cluster.request(2, "GET", &path(read), "").json();
    assert!(found["node"]["value"] == value.as_str(), "another value");
    // To apply this write, member 2 needs the damaged value. The other members may have replaced it, and then send it
    // from their event history.
    let swapped = cluster.request(0, "PUT", &path(compared), &format!("value=new&prevValue={old}"));
    assert_eq!(swapped.status, 200);
    let found = cluster.request(2, "GET", &format!("{}?quorum=true", path(compared)), "").json();
    assert_eq!(found["node"]["value"], "new");
    let log = cluster.log(2);
    for number in [read, compared] {
        let restored = format!("restored the damaged value of key \"/{}\" at index", long_key(number));
        assert!(log.contains(&restored), "{log}");
    }
}

/// The last member has a capacity of 111 MiB.
fn cluster_with_a_small_member() -> Cluster {
    let mut cluster = Cluster::new(3, &[]).with_elections();
    let initial = cluster.initial(&[0, 1, 2]);
    for (member, memory) in ["--ringd-memory=1GiB", "--ringd-memory=1GiB", LOW_MEMORY].into_iter().enumerate() {
        cluster.spawn(member, &initial, &[memory]);
    }
    for member in 0..3 {
        cluster.wait_until_served(member);
        wait_until("the capacities", || cluster.metric(member, "ringd_memory_quota_bytes") == f64::from(576 << 20));
    }
    cluster
}

/// Each key counts four times, for the index of a snapshot.
fn long_key_requests() -> impl Iterator<Item = ringd_messages::v3::PutRequest> {
    (0..70).map(|number| put_request(&format!("{number:02}{}", "k".repeat(500_000)), ""))
}

#[test]
fn the_keys_do_not_outgrow_a_member_that_the_quorum_needs() {
    let mut cluster = cluster_with_a_small_member();
    cluster.stop(1);
    let capacity = cluster.metric(2, "ringd_memory_capacity_bytes");
    wait_until("the lower quota", || cluster.metric(0, "ringd_memory_quota_bytes") == capacity);

    let client = cluster.grpc(0);
    let mut errors = long_key_requests().filter_map(|request| client.call(&request).err());
    assert!(errors.any(|error| error.message.contains("database space exceeded")));
    cluster.wait_until_served(2);

    cluster.restart(1);
    wait_until("a write", || client.call(&put_request("new", "")).is_ok());
}

#[test]
fn a_member_that_the_keys_outgrow_ends_and_the_others_continue() {
    let mut cluster = cluster_with_a_small_member();
    let client = cluster.grpc(0);
    for request in long_key_requests() {
        // The small member may be the leader when it ends.
        wait_until("a write", || client.call(&request).is_ok());
    }

    let (code, log) = cluster.wait_for_exit(2);
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("% of this member's capacity") && log.contains("don't fit into its memory"), "{log}");
    wait_until("a write", || client.call(&put_request("new", "")).is_ok());
}
