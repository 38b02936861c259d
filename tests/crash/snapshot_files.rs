//! The snapshot files that a running member keeps open: their disk space, their descriptors and their damage.

use std::process::Command;

use ringd_messages::v3::RangeRequest;
use ringd_testkit::v3::range_request;
use ringd_testkit::{Instance, Server, snapshot_indexes, wait_until, without_settings};

/// The paths of the snapshot files that the server has open, once for each descriptor.
fn open_snapshots(server: &Server) -> Vec<String> {
    let links = std::fs::read_dir(format!("/proc/{}/fd", server.pid())).expect("the server runs").flatten();
    let paths = links.filter_map(|link| std::fs::read_link(link.path()).ok());
    paths.map(|path| path.display().to_string()).filter(|path| path.contains(".snap")).collect()
}

/// Writes long values with both APIs until the server has saved `snapshots` snapshots. Each layer gets replaced values, which keep
/// its file open after a restart. Current values return to the memory.
fn write_until(instance: &Instance, server: &Server, snapshots: usize) {
    let (mut client, grpc) = (instance.connect(), instance.grpc());
    let value = "v".repeat(2000);
    for number in 0.. {
        assert_eq!(client.request("PUT", &format!("/v2/keys/{number}"), &format!("value={value}")).status, 201);
        grpc.put("replaced", &value);
        if number % 5 == 0 && snapshot_indexes(&server.stderr()).count() >= snapshots {
            return;
        }
    }
}

#[test]
fn files_from_before_a_restart_are_closed_after_a_full_snapshot() {
    let instance = Instance::with_flags(&["--snapshot-count", "10"]);
    let server = instance.start();
    write_until(&instance, &server, 3);
    server.kill();

    let server = instance.start();
    assert!(open_snapshots(&server).len() > 1, "replaced values stay in the layers");
    let response = instance.connect().post_json("/v3/maintenance/defragment", "{}").unwrap();
    assert_eq!(response.status, 200, "{}", response.text());

    wait_until("only the new file is open", || {
        let open = open_snapshots(&server);
        open.iter().all(|path| !path.ends_with("(deleted)") && *path == open[0])
    });
    let listing = instance.request("GET", "/v2/keys/", "").json();
    let nodes = listing["node"]["nodes"].as_array().unwrap();
    assert!(nodes.len() >= 10 && nodes.iter().all(|node| node["value"] == "v".repeat(2000)));
}

#[test]
fn a_damaged_or_missing_snapshot_is_written_again_from_memory() {
    const VALUE: &str = "a-short-value";
    for is_missing in [false, true] {
        let instance = Instance::with_flags(&["--ringd-history-retention=0"]);
        let server = instance.start();
        instance.grpc().put("key", VALUE);
        let response = instance.connect().post_json("/v3/maintenance/defragment", "{}").unwrap();
        assert_eq!(response.status, 200, "{}", response.text());

        let files = std::fs::read_dir(instance.data_dir.join("member/snap")).expect("a directory").flatten();
        let file = files.map(|file| file.path()).max().expect("a snapshot");
        let find_value = || memchr::memmem::find(&std::fs::read(&file).ok()?, VALUE.as_bytes());
        match is_missing {
            true => std::fs::remove_file(&file).expect("a file"),
            false => ringd_testkit::flip_bit(&file, find_value().expect("the value") as u64),
        }

        server.wait_for_log("a snapshot file is damaged or missing");
        wait_until("an intact snapshot", || find_value().is_some());
    }
}

#[test]
fn replaced_values_are_read_from_snapshots() {
    let instance = Instance::with_flags(&["--snapshot-count", "10"]);
    let server = instance.start();
    let (client, value) = (instance.grpc(), |number: usize| format!("{number:5000}"));
    let revisions: Vec<_> = (0..30).map(|number| client.put("a", &value(number))).collect();
    wait_until("values to move to a file", || {
        open_snapshots(&server).iter().any(|path| !path.contains(".tmp"))
            && snapshot_indexes(&server.stderr()).count() > 0
    });

    for (number, revision) in revisions.into_iter().enumerate() {
        let found = client.call(&RangeRequest { revision, ..range_request("a", "") }).expect("an old version");
        assert!(found.kvs[0].value == value(number).as_bytes(), "{number}");
    }
}

#[test]
fn layers_take_no_more_descriptors_than_are_reserved_for_files() {
    let instance = Instance::with_flags(&["--snapshot-count", "10"]);
    let start = || {
        let (command, mut limited) = (instance.command(), without_settings(Command::new("sh")));
        limited
            .args(["-c", "ulimit -n 1024 && exec \"$0\" \"$@\""])
            .arg(command.get_program())
            .args(command.get_args());
        instance.started(Server::spawn(limited))
    };
    let server = start();
    write_until(&instance, &server, 70);
    server.kill();

    let server = start();
    let open = open_snapshots(&server);
    assert!((1..=64).contains(&open.len()), "{} descriptors", open.len());
}
