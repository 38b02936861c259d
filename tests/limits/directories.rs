//! Directories with thousands of keys, which the server reads in slices.

use std::sync::atomic::{AtomicBool, Ordering};

use ringd_testkit::{Instance, StopOnDrop};

use super::common::{create_tree, pipeline, request};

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
