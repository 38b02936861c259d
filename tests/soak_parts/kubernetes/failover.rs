//! A real kube-apiserver creates objects while the leader of its store is killed. Each test prints how many creates have failed.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::kubernetes::Kubernetes;
use ringd_testkit::{StopOnDrop, etcd_program, ringd_program, wait_until};

const KILLS: usize = 10;
/// The member that becomes the leader before each kill.
const VICTIM: usize = 0;
const CLIENTS: usize = 4;
/// The number of objects that are created before each kill, and again after it.
const OBJECTS: usize = 10 * CLIENTS;
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

struct Create {
    name: String,
    duration: Duration,
    error: Option<String>,
}

/// Sends one request, and never repeats it.
fn create(api: &Kubernetes, name: String) -> Create {
    let begun = Instant::now();
    let error = match api.try_request("POST", CONFIG_MAPS, &format!(r#"{{"metadata":{{"name":"{name}"}}}}"#)) {
        Some((201, _)) => None,
        Some((_, body)) => Some(body),
        None => Some("no response".to_owned()),
    };
    Create { name, duration: begun.elapsed(), error }
}

fn kill_during_creates(cluster: &mut Cluster, api: &Kubernetes, round: usize) -> Vec<Create> {
    let (stop, created) = (AtomicBool::new(false), AtomicUsize::new(0));
    let run_client = |client: usize| {
        let mut creates = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let create = create(api, format!("object-{round}-{client}-{}", creates.len()));
            created.fetch_add(create.error.is_none().into(), Ordering::Relaxed);
            creates.push(create);
        }
        creates
    };
    let wait_for_objects = || {
        let goal = created.load(Ordering::Relaxed) + OBJECTS;
        wait_until("new objects", || created.load(Ordering::Relaxed) >= goal);
    };

    thread::scope(|scope| {
        let running = StopOnDrop(&stop);
        let clients: Vec<_> = (0..CLIENTS).map(|client| scope.spawn(move || run_client(client))).collect();

        wait_for_objects();
        assert!(cluster.says_it_leads(VICTIM), "the leader has changed without a fault");
        cluster.kill(VICTIM);
        wait_for_objects();

        drop(running);
        clients.into_iter().flat_map(|client| client.join().expect("the client doesn't panic")).collect()
    })
}

/// Returns the errors of a kube-apiserver that uses these members. Panics if a created object is missing at the end.
fn failed_creates(program: &Path, endpoints: &[usize]) -> Vec<String> {
    let mut cluster = Cluster::new(3, &["--enable-v2"]).with_elections();
    cluster.nodes.iter_mut().for_each(|node| node.program = program.to_owned());
    let mut cluster = cluster.started();
    let urls: Vec<String> = endpoints.iter().map(|&member| cluster.nodes[member].client_url()).collect();
    let api = Kubernetes::start(&urls.join(","), &[]);

    // No create runs during a handover, so each failure is due to a kill.
    let mut creates = Vec::new();
    for round in 0..KILLS {
        cluster.move_leader(VICTIM);
        creates.extend(kill_during_creates(&mut cluster, &api, round));
        cluster.restart(VICTIM);
        cluster.wait_until_served(VICTIM);
    }

    let list = api.get(CONFIG_MAPS);
    let items = list["items"].as_array().expect("a list");
    let stored: BTreeSet<&str> = items.iter().filter_map(|item| item["metadata"]["name"].as_str()).collect();
    for Create { name, error, .. } in &creates {
        assert!(error.is_some() || stored.contains(&**name), "{name} is lost");
    }

    let (total, slowest) = (creates.len(), creates.iter().map(|create| create.duration).max().expect("a create"));
    let errors: Vec<String> = creates.into_iter().filter_map(|create| create.error).collect();
    let setup = format!("{} with {} endpoints", program.file_name().expect("a file").display(), endpoints.len());
    println!(
        "{setup}: {} of {total} creates failed in {KILLS} kills, and the slowest took {slowest:.1?}",
        errors.len()
    );
    errors
}

#[test]
fn no_create_fails_at_the_other_members() {
    let errors = failed_creates(&ringd_program(), &others(VICTIM));
    assert!(errors.is_empty(), "{errors:#?}");
}

/// A create that is in flight at the killed member fails with any server.
#[test]
fn no_object_is_lost_with_all_endpoints() {
    failed_creates(&ringd_program(), &[0, 1, 2]);
}

#[test]
fn etcd_loses_no_object_either() {
    failed_creates(&etcd_program(), &others(VICTIM));
    failed_creates(&etcd_program(), &[0, 1, 2]);
}
