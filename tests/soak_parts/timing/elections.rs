//! The duration of elections, and errors that depend on it.

use std::time::{Duration, Instant};

use ringd_messages::v3::{LeaderRequest, LeaderResponse, Method};
use ringd_testkit::Links;
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::v3::watch_request;

use crate::cluster::common::{SIGCONT, SIGSTOP};

const REQUIRE_LEADER: (&str, &str) = ("hasleader", "true");
const NO_LEADER: &str = "UNAVAILABLE etcdserver: no leader";

#[test]
fn only_a_crash_of_the_leader_ends_the_wait_for_the_election_timeout() {
    const PAUSE: Duration = Duration::from_secs(3);
    let mut cluster = Cluster::new(3, &["--election-timeout=10000"]).started();
    let leader = cluster.leader();
    cluster.signal(leader, SIGSTOP);
    std::thread::sleep(PAUSE);
    cluster.signal(leader, SIGCONT);
    assert_eq!(cluster.leader(), leader);

    let begun = Instant::now();
    cluster.kill(leader);
    cluster.grpc(others(leader)[0]).put("key", "value");
    assert!(begun.elapsed() < PAUSE, "{:?}", begun.elapsed());
}

#[test]
fn silent_connections_are_replaced_within_the_election_timeout() {
    let cluster = Cluster::new(3, &["--election-timeout=3000"]).with_network();
    let links = Links::new(&cluster.net, Duration::ZERO);
    let cluster = cluster.started();

    let begun = Instant::now();
    links.forget_connections();
    cluster.grpc(0).put("key", "value");
    assert!(begun.elapsed() < Duration::from_secs(3), "{:?}", begun.elapsed());
    cluster.wait_for_log(0, "it answers on a new connection, but not on this one");
}

#[test]
fn watches_that_require_a_leader_end_after_three_election_timeouts() {
    const ELECTION_TIMEOUT: Duration = Duration::from_secs(4);
    let cluster = Cluster::new(3, &[&format!("--election-timeout={}", ELECTION_TIMEOUT.as_millis())]).started();
    let client = cluster.grpc(0);
    let watch = client.watch(&[REQUIRE_LEADER], watch_request("key", ""));
    let observer = cluster.grpc(0);
    let election = LeaderRequest { name: b"election".to_vec() };
    observer.put("election/1", "leader");
    let observed = observer.start(Method::Observe, &[REQUIRE_LEADER], &election, true);
    assert_eq!(observed.response::<LeaderResponse>(0).kv.map(|kv| kv.value), Some(b"leader".to_vec()));
    let begun = Instant::now();
    cluster.signal(1, SIGSTOP);
    cluster.signal(2, SIGSTOP);
    assert_eq!([watch, observed].map(|call| call.status().to_string()), [NO_LEADER; 2]);
    // The three election timeouts begin when the member notices that it has no leader, which takes at least one
    // election timeout less a heartbeat interval.
    let waited = begun.elapsed();
    assert!(waited > 4 * ELECTION_TIMEOUT - Duration::from_secs(1), "{waited:?}");
}

#[test]
fn a_former_leader_ends_the_transfer_of_its_snapshot() {
    let mut cluster = Cluster::new(3, &["--snapshot-count=100", "--snapshot-catchup-entries=1"]).started();
    cluster.stop_and_forget(2);
    let first = cluster.leader();
    // The transfer of these values takes more than three seconds.
    let (client, value) = (cluster.grpc(0), "x".repeat(1 << 20));
    (0..220).for_each(|number| _ = client.put(&number.to_string(), &value));
    cluster.wait_for_log(first, "saved snapshot at index 2");

    cluster.restart(2);
    cluster.wait_for_log(first, "start to send database snapshot");
    cluster.move_leader(1 - first);
    cluster.wait_for_log(first, "the new leader sends its own");
    cluster.wait_until_served(2);
    assert_eq!(cluster.log(2).matches("received database snapshot").count(), 1, "{}", cluster.log(2));
}
