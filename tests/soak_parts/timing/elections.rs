//! Errors that depend on the duration of an election.

use std::time::{Duration, Instant};

use ringd_messages::v3::{LeaderRequest, LeaderResponse, Method};
use ringd_testkit::HttpResponse;
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::v3::watch_request;

use crate::cluster::common::{SIGCONT, SIGSTOP};

const REQUIRE_LEADER: (&str, &str) = ("hasleader", "true");
const NO_LEADER: &str = "UNAVAILABLE etcdserver: no leader";

fn cause(response: &HttpResponse) -> String {
    assert_eq!(response.status, 500, "{response:?}");
    let error = response.json();
    assert_eq!((error["errorCode"].as_u64(), error["index"].as_u64()), (Some(300), Some(0)), "{error}");
    error["cause"].as_str().expect("a cause").to_owned()
}

/// Pauses the leader while each follower forwards a write to it. Returns the errors of the new leader and of the other
/// follower. `None` if a write succeeded, or if the election took longer than `limit`.
fn lose_forwarded_writes(cluster: &mut Cluster, limit: Duration) -> Option<[String; 2]> {
    let leader = cluster.leader();
    let followers = others(leader);
    cluster.signal(leader, SIGSTOP);
    let begun = Instant::now();
    let shared = &*cluster;
    let (mut responses, next, elected) = std::thread::scope(|scope| {
        let writes = followers.map(|member| {
            scope.spawn(move || shared.request(member, "PUT", &format!("/v2/keys/lost/{member}"), "value=1"))
        });
        let next = shared.wait_until_one_leads(&followers);
        let elected = begun.elapsed();
        (writes.map(|write| write.join().expect("a client")), next, elected)
    });
    cluster.signal(leader, SIGCONT);
    cluster.wait_until_served(leader);
    cluster.wait_until_equal();
    if next == followers[1] {
        responses.swap(0, 1);
    }
    let are_lost = responses.iter().all(|response| response.status == 500);
    (are_lost && elected < limit).then(|| responses.each_ref().map(cause))
}

#[test]
fn a_write_lost_with_its_leader_fails_with_the_messages_of_etcd() {
    const TRIES: usize = 20;
    /// A new leader mentions the failure of the old one in errors of requests that arrived up to two election timeouts
    /// before the election.
    const LIMIT: Duration = Duration::from_secs(2);
    let mut cluster = Cluster::new(3, &[]).with_elections().started();
    let errors = (0..TRIES).find_map(|_| lose_forwarded_writes(&mut cluster, LIMIT));
    let errors = errors.unwrap_or_else(|| panic!("in {TRIES} tries, no election within {LIMIT:?} lost both writes"));
    let plain = "etcdserver: request timed out";
    assert_eq!(errors, [&format!("{plain}, possibly due to previous leader failure"), plain]);
}

#[test]
fn watches_that_require_a_leader_end_after_three_election_timeouts() {
    const ELECTION_TIMEOUT: Duration = Duration::from_secs(4);
    let mut cluster = Cluster::new(3, &[&format!("--election-timeout={}", ELECTION_TIMEOUT.as_millis())]).started();
    let client = cluster.grpc(0);
    let watch = client.watch(&[REQUIRE_LEADER], watch_request("key", ""));
    let observer = cluster.grpc(0);
    let election = LeaderRequest { name: b"election".to_vec() };
    observer.put("election/1", "leader");
    let observed = observer.start(Method::Observe, &[REQUIRE_LEADER], &election, true);
    assert_eq!(observed.response::<LeaderResponse>(0).kv.map(|kv| kv.value), Some(b"leader".to_vec()));
    let begun = Instant::now();
    cluster.kill(1);
    cluster.kill(2);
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
