//! Directories with thousands of keys. The server processes requests for a whole directory in slices, so that other
//! clients don't wait.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};

use ringd_testkit::{Instance, StopOnDrop, wait_until};

use crate::latency::assert_no_delay;

/// The number of directories in a tree, and of keys in each of them.
const DIRECTORIES: usize = 20;
const KEYS: usize = 1_000;
/// How many requests a connection sends before it reads the responses.
const PIPELINED: usize = 200;

pub fn request(method_and_path: &str) -> String {
    format!("{method_and_path} HTTP/1.1\r\nHost: x\r\n\r\n")
}

/// Sends pipelined requests and returns the status of each response.
pub fn pipeline(instance: &Instance, requests: &[String]) -> Vec<u16> {
    let mut client = instance.connect();
    let mut statuses = Vec::new();
    for chunk in requests.chunks(PIPELINED) {
        client.send(chunk.concat());
        let is_head = chunk[0].starts_with("HEAD ");
        statuses.extend(chunk.iter().map(|_| client.try_receive(is_head).expect("a response").status));
    }
    statuses
}

/// Creates [`DIRECTORIES`] directories below `top`, with [`KEYS`] keys each. The names of the keys begin with `prefix`.
fn create_tree(instance: &Instance, top: &str, prefix: &str) {
    let keys = (0..DIRECTORIES * KEYS).map(|key| {
        let (directory, key) = (key / KEYS, key % KEYS);
        request(&format!("PUT /v2/keys{top}/{directory}/{prefix}{key}?value=1"))
    });
    let statuses = pipeline(instance, &keys.collect::<Vec<_>>());
    assert!(statuses.iter().all(|status| *status == 201));
}

/// Creates a tree with twice as many nodes as [`create_tree`], but with few requests.
fn create_deep_tree(instance: &Instance, top: &str) {
    const LEVELS: usize = 40;
    let deep = "/d".repeat(LEVELS - 2);
    let keys =
        (0..2 * DIRECTORIES * KEYS / LEVELS).map(|key| request(&format!("PUT /v2/keys{top}/{key}{deep}/k?value=1")));
    let statuses = pipeline(instance, &keys.collect::<Vec<_>>());
    assert!(statuses.iter().all(|status| *status == 201));
}

/// Reads the same key repeatedly.
fn read_one_key(instance: &Instance, times: usize) {
    let reads = vec![request("GET /v2/keys/key"); times];
    assert!(pipeline(instance, &reads).iter().all(|status| *status == 200));
}

#[test]
fn reads_of_large_directories_delay_no_other_client() {
    let instance = Instance::new();
    let _server = instance.start();
    create_tree(&instance, "/visible", "k");
    create_tree(&instance, "/hidden", "_");
    assert_eq!(instance.request("PUT", "/v2/keys/key", "value=1").status, 201);
    for target in
        ["HEAD /v2/keys/?recursive=1&sorted=1", "GET /v2/keys/hidden?recursive=1&sorted=1", "GET /v2/keys/hidden/1"]
    {
        let read =
            || assert!(pipeline(&instance, &vec![request(target); PIPELINED]).iter().all(|status| *status == 200));
        assert_no_delay(&instance, read, || read_one_key(&instance, PIPELINED));
    }
    for target in ["GET /v2/keys/?recursive=1&sorted=1", "GET /v2/keys/?recursive=1&quorum=true"] {
        let read = || assert_eq!(pipeline(&instance, &vec![request(target); 3]), [200; 3]);
        assert_no_delay(&instance, read, || read_one_key(&instance, 3));
    }
}

#[test]
fn a_large_directory_is_read_as_of_one_index() {
    const READS: usize = 5;
    let instance = Instance::new();
    let _server = instance.start();
    create_tree(&instance, "/tree", "k");
    // The writer sets the first of these keys, then the last.
    let ends = ["/tree/0/a", "/tree/9/z"];
    let done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut rounds = 0;
            while !done.load(Ordering::Relaxed) {
                rounds += 1;
                let puts = ends.map(|key| request(&format!("PUT /v2/keys{key}?value={rounds}")));
                pipeline(&instance, &puts);
            }
            rounds
        });
        let stop_writer = StopOnDrop(done);
        let mut rounds = Vec::new();
        for _ in 0..READS {
            let response = instance.request("GET", "/v2/keys/tree?recursive=true&sorted=true", "");
            let tree = response.json();
            let directories = tree["node"]["nodes"].as_array().expect("directories");
            let nodes: Vec<_> = directories.iter().flat_map(|one| one["nodes"].as_array().expect("keys")).collect();
            assert!(nodes.iter().all(|node| node["modifiedIndex"].as_u64() <= Some(response.etcd_index())));
            let [first, last] = ends.map(|key| {
                let node = nodes.iter().find(|node| node["key"] == key);
                node.map_or(0, |node| node["value"].as_str().expect("a value").parse::<u64>().expect("a number"))
            });
            assert!(first == last || first == last + 1, "{first} and {last} never existed at the same time");
            rounds.push(first);
        }
        drop(stop_writer);
        writer.join().expect("the writer");
        assert!(rounds.is_sorted() && rounds[0] < rounds[READS - 1], "the tree changed between the reads");
    });
}

#[test]
fn removal_and_expiry_of_large_directories_delay_no_other_client() {
    let instance = Instance::new();
    let _server = instance.start();
    assert_eq!(instance.request("PUT", "/v2/keys/key", "value=1").status, 201);
    let trees = Cell::new(0);
    let measure = |remove: &dyn Fn(&str)| {
        // Creates the trees first, so that the measured time contains only their removal.
        let created: Vec<String> =
            (0..4).map(|tree| format!("/t{}", trees.replace(trees.get() + 1) * 10 + tree)).collect();
        created.iter().for_each(|top| create_deep_tree(&instance, top));
        let next = Cell::new(0);
        let remove_one = || {
            let top = &created[next.replace(next.get() + 1)];
            remove(top);
            let status =
                |method, path: &str, form| instance.request(method, &format!("/v2/keys{top}{path}"), form).status;
            assert_eq!(status("GET", "/1/d", ""), 404, "nothing is left");
            assert_eq!(status("PUT", "/1/d", "value=2"), 201);
            let nodes = instance.request("GET", &format!("/v2/keys{top}?recursive=true"), "").json();
            let left = &nodes["node"]["nodes"][0]["nodes"];
            assert!(left.as_array().is_some_and(|left| left.len() == 1) && left[0]["value"] == "2", "{nodes}");
        };
        assert_no_delay(&instance, remove_one, || read_one_key(&instance, 3));
    };
    measure(&|top| {
        assert_eq!(instance.request("DELETE", &format!("/v2/keys{top}?recursive=true"), "").status, 200);
    });
    measure(&|top| {
        let expiring = instance.request("PUT", &format!("/v2/keys{top}?dir=true&prevExist=true&ttl=1"), "");
        assert_eq!(expiring.status, 200);
        wait_until("the directory to expire", || instance.request("GET", &format!("/v2/keys{top}"), "").status == 404);
    });
}
