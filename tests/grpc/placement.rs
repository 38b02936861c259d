//! Current values are in memory while they fit, and the others are read in large pieces. The kernel's counters show what a member reads.

use ringd_messages::v3::*;
use ringd_testkit::bench::cluster::process_figure;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{LOW_MEMORY, delete_request};
use ringd_testkit::{Server, wait_until};

use super::common::start;

/// The kernel doesn't count reads with io_uring.
const COUNTED: &str = "--ringd-ring=epoll";
const VALUE_BYTES: usize = 4000;

/// The increase of a counter in `/proc/PID/io`.
fn counted(server: &Server, label: &str, work: impl FnOnce()) -> usize {
    let counter = || process_figure(server.pid(), "io", label).expect("the process runs") as usize;
    let before = counter();
    work();
    counter() - before
}

/// The keys that begin with one letter, and have that letter in their values.
#[derive(Clone, Copy)]
struct Keys(&'static str, usize);

impl Keys {
    /// Writes the keys, and a snapshot with them.
    fn save(self, client: &GrpcClient) {
        let keys: Vec<_> = (0..self.1).map(|number| format!("{}{number:05}", self.0)).collect();
        client.put_all(&keys, &self.0.repeat(VALUE_BYTES));
        client.call_empty::<HeadOnly>(Method::Defragment, &[]).expect("a snapshot");
    }

    fn list(self, client: &GrpcClient) {
        let (found, value) = (client.range(self.0, &format!("{}~", self.0)).kvs, self.0.repeat(VALUE_BYTES));
        assert!(found.len() == self.1 && found.iter().all(|kv| kv.value == value.as_bytes()), "other values");
    }

    fn are_in_memory(self, server: &Server, client: &GrpcClient) -> bool {
        counted(server, "rchar:", || self.list(client)) < self.1 * VALUE_BYTES / 100
    }

    /// The counter includes the work on snapshots, so it must match the size of the values twice.
    fn are_on_disk(self, server: &Server, client: &GrpcClient) -> bool {
        let bytes = self.1 * VALUE_BYTES;
        (0..2).all(|_| (bytes..bytes + bytes / 4).contains(&counted(server, "rchar:", || self.list(client))))
    }
}

#[test]
fn values_of_both_apis_return_to_the_memory_after_a_start() {
    let (instance, server, client) = start(&[COUNTED]);
    let (keys, value) = (Keys("a", 5000), "v".repeat(100_000));
    assert_eq!(instance.request("PUT", "/v2/keys/key", &format!("value={value}")).status, 201);
    keys.save(&client);
    server.kill();

    let (server, client) = (instance.start(), instance.grpc());
    wait_until("the values of v3", || keys.are_in_memory(&server, &client));
    let get = || assert!(instance.request("GET", "/v2/keys/key", "").json()["node"]["value"] == value.as_str());
    wait_until("the value of v2", || counted(&server, "rchar:", get) < value.len());
}

#[test]
fn values_return_to_the_memory_after_a_snapshot_from_the_leader() {
    let mut cluster = Cluster::new(3, &[COUNTED, "--snapshot-catchup-entries=1"]).started();
    cluster.stop_and_forget(2);
    let keys = Keys("a", 1000);
    keys.save(&cluster.grpc(cluster.leader()));

    cluster.restart(2);
    cluster.wait_until_served(2);
    assert!(cluster.log(2).contains("read the snapshot from the leader"), "{}", cluster.log(2));
    wait_until("the values", || keys.are_in_memory(cluster.server(2), &cluster.grpc(2)));
}

#[test]
fn values_move_in_both_directions_with_the_free_memory() {
    // The member has 16 MiB for keys and values.
    let (instance, server, client) = start(&[COUNTED, LOW_MEMORY]);
    let [first, filler, last] = [Keys("a", 500), Keys("b", 5000), Keys("c", 1000)];
    [first, filler, last].iter().for_each(|keys| keys.save(&client));
    server.kill();

    let (server, client) = (instance.start(), instance.grpc());
    wait_until("the values that fit", || first.are_in_memory(&server, &client));
    wait_until("a list with few reads", || counted(&server, "syscr:", || last.list(&client)) < last.1 / 10);
    wait_until("a list from the disk", || last.are_on_disk(&server, &client));

    filler.save(&client);
    wait_until("loaded values to leave", || first.are_on_disk(&server, &client));

    client.call(&delete_request("b", "c")).expect("a deletion");
    client.call(&CompactionRequest { revision: client.put("d", ""), physical: true }).expect("a compaction");
    wait_until("all values", || [first, last].iter().all(|keys| keys.are_in_memory(&server, &client)));
}

#[test]
fn all_loaded_values_give_way_to_keys() {
    let (instance, server, client) = start(&[COUNTED, LOW_MEMORY]);
    let [first, last] = [Keys("a", 3000), Keys("b", 500)];
    [first, last].iter().for_each(|keys| keys.save(&client));
    server.kill();

    let (server, client) = (instance.start(), instance.grpc());
    wait_until("the values", || last.are_in_memory(&server, &client));
    (0..240).for_each(|number| _ = client.put(&format!("{number:03}{}", "k".repeat(100_000)), ""));
    wait_until("the last values to leave", || last.are_on_disk(&server, &client));
}
