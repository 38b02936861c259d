//! Leases in a trial: each member renews them at the leader, whichever program it runs.

use std::time::Instant;

use ringd_messages::v3::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, PutRequest};
use ringd_testkit::v3::put_request;
use ringd_testkit::wait_until;

use super::replacement::Program::Ringd;
use super::replacement::{Replacement, Stage};

/// Longer than any run of the test.
const TTL: i64 = 3600;
const UNKNOWN: i64 = 99;

/// Grants a lease with a key that is named after it.
fn grant(cluster: &Replacement, member: usize, id: i64) {
    cluster.call_once(member, &LeaseGrantRequest { ttl: TTL, id }, "already exists");
    cluster.call(member, &PutRequest { lease: id, ..put_request(&id.to_string(), "") });
}

fn remaining(cluster: &Replacement, member: usize, id: i64) -> i64 {
    let found = cluster.call(member, &LeaseTimeToLiveRequest { id, keys: true });
    assert_eq!((found.granted_ttl, found.keys), (TTL, vec![id.to_string().into_bytes()]));
    found.ttl
}

/// Renews a lease through one member, and checks that all members report the new time.
fn renew(cluster: &Replacement, member: usize, id: i64) {
    let begun = Instant::now();
    assert_eq!(cluster.call(member, &LeaseKeepAliveRequest { id }).ttl, TTL);
    for other in cluster.running() {
        let seconds = remaining(cluster, other, id);
        assert!(seconds + begun.elapsed().as_secs().cast_signed() >= TTL - 2, "m{other} reports {seconds} s");
    }
    assert_eq!(cluster.call(member, &LeaseKeepAliveRequest { id: UNKNOWN }).ttl, 0);
}

#[test]
fn leases_are_renewed_at_a_leader_of_either_program() {
    let mut cluster = Replacement::new(3, &[]);
    cluster.start_etcd();
    cluster.hand_over_to(0);
    grant(&cluster, 0, 1);
    cluster.replace(1, Ringd);
    cluster.replace(2, Ringd);
    grant(&cluster, 1, 2);
    cluster.wait_for_equal_hashes();

    wait_until("the leader's time to pass", || (TTL - 600..TTL - 3).contains(&remaining(&cluster, 1, 1)));
    renew(&cluster, 1, 1);
    assert_eq!(cluster.call(1, &LeaseTimeToLiveRequest { id: UNKNOWN, keys: true }).ttl, -1);

    for member in cluster.running() {
        wait_until("a renewal while ringd leads", || {
            cluster.hand_over_to(1);
            let before = cluster.status(1);
            assert_eq!(cluster.call(member, &LeaseKeepAliveRequest { id: 2 }).ttl, TTL);
            let after = cluster.status(1);
            before.leader == before.header.unwrap().member_id && before.raft_term == after.raft_term
        });
    }
    renew(&cluster, 0, 1);

    cluster.hand_over_to(0);
    cluster.stop(0);
    renew(&cluster, 1, 1);
    renew(&cluster, 2, 1);

    cluster.start(0, Ringd);
    for member in [1, 2] {
        assert_eq!(cluster.call(member, &LeaseKeepAliveRequest { id: 1 }).ttl, TTL);
        cluster.wait_for_stage(member, Stage::TakenOver);
        assert!(remaining(&cluster, member, 2) > 0);
    }
}
