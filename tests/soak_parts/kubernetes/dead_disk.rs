//! A real kube-apiserver uses all three members, and the file system of a follower is frozen. Each test prints the share of the
//! requests that fail or are slow.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::kubernetes::Kubernetes;
use ringd_testkit::{etcd_program, ringd_program};

/// Requests begin at a fixed rate. Clients that wait for each response would send few requests during an outage.
const INTERVAL: Duration = Duration::from_millis(25);
const SLOW: Duration = Duration::from_secs(1);
/// The number of requests in the first 5 s, in which the member notices the fault.
const EARLY: usize = 200;
const LATE: usize = 800;
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    Fast,
    Slow,
    Failed,
}

/// Creates an object or reads one, and never repeats the request.
fn request(api: &Kubernetes, number: u32) -> Outcome {
    let begun = Instant::now();
    let response = if number.is_multiple_of(2) {
        let object = format!(r#"{{"metadata":{{"name":"object-{number}"}}}}"#);
        api.try_request("POST", &format!("{CONFIG_MAPS}?timeout=10s"), &object)
    } else {
        api.try_request("GET", &format!("{CONFIG_MAPS}/object-0?timeout=10s"), "")
    };

    match response {
        Some((200 | 201, _)) if begun.elapsed() > SLOW => Outcome::Slow,
        Some((200 | 201, _)) => Outcome::Fast,
        _ => Outcome::Failed,
    }
}

/// Prints and returns the percentage of the requests that have failed or were slow.
fn report(title: &str, outcomes: &[Outcome]) -> f64 {
    let [failed, slow] =
        [Outcome::Failed, Outcome::Slow].map(|kind| outcomes.iter().filter(|&&one| one == kind).count());
    let percent = 100.0 * (failed + slow) as f64 / outcomes.len() as f64;
    println!("{title}: of {} requests, {failed} failed and {slow} took over {SLOW:?} ({percent:.1} %)", outcomes.len());
    percent
}

/// Returns the result of [`report`] for the late requests.
fn measure(program: &Path) -> f64 {
    let mut cluster = Cluster::new(3, &["--enable-v2"]).with_elections().on_loop_disks();
    cluster.nodes.iter_mut().for_each(|node| node.program = program.to_owned());
    let cluster = cluster.started();
    let urls: Vec<String> = cluster.nodes.iter().map(|node| node.client_url()).collect();
    let api = &Kubernetes::start(&urls.join(","), &[]);
    assert!(request(api, 0) != Outcome::Failed);

    let _frozen = cluster.nodes[others(cluster.leader())[0]].freeze();
    let begun = Instant::now();
    let outcomes: Vec<Outcome> = thread::scope(|scope| {
        let begin = |number: u32| {
            thread::sleep((number * INTERVAL).saturating_sub(begun.elapsed()));
            scope.spawn(move || request(api, number))
        };
        let requests: Vec<_> = (1..).take(EARLY + LATE).map(begin).collect();
        requests.into_iter().map(|request| request.join().expect("the client doesn't panic")).collect()
    });

    let name = program.file_name().expect("a file").display();
    report(&format!("{name}, first 5 s"), &outcomes[..EARLY]);
    report(&format!("{name}, next 20 s"), &outcomes[EARLY..])
}

/// A busy machine makes some requests slow.
#[test]
fn few_requests_suffer_from_a_dead_disk() {
    assert!(measure(&ringd_program()) < 2.0);
}

#[test]
fn the_share_with_etcd_is_reported() {
    measure(&etcd_program());
}
