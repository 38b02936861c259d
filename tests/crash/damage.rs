//! Damaged and torn write-ahead logs.

use std::fs::{self, File};
use std::path::Path;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Instance, flip_bit, last_used_byte, tail_segment};

fn put(instance: &Instance, count: u32) {
    let mut client = instance.connect();
    for number in 0..count {
        assert_eq!(client.request("PUT", &format!("/v2/keys/k{number}"), "value=v").status, 201);
    }
}

#[test]
fn a_flipped_bit_before_later_frames_is_refused_with_file_and_offset() {
    let instance = Instance::new();
    let server = instance.start();
    put(&instance, 50);
    server.kill();
    let file = tail_segment(&instance.data_dir);
    // The first frames follow the header page. Later frames prove that the first ones were synced.
    flip_bit(&file, 4096 + 100);
    let mut refused = instance.spawn();
    assert_eq!(refused.wait_for_exit().code(), Some(1));
    let log = refused.stderr();
    for part in [file.file_name().unwrap().to_str().unwrap(), "offset", "ringwal"] {
        assert!(log.contains(part), "{part:?} is missing in: {log}");
    }
}

#[test]
fn a_shortened_newest_segment_is_refused_with_its_name() {
    let instance = Instance::new();
    let server = instance.start();
    put(&instance, 300);
    server.kill();
    let file = tail_segment(&instance.data_dir);
    let (content, used) = (std::fs::read(&file).expect("read"), last_used_byte(&file));
    for left in [used / 2, used / 2 / 4096 * 4096, content.len() as u64 - 4096] {
        std::fs::write(&file, &content[..left as usize]).expect("write");
        let mut refused = instance.spawn();
        assert_eq!(refused.wait_for_exit().code(), Some(1), "{left} bytes: {}", refused.stderr());
        let name = file.file_name().expect("a name").to_str().expect("plain text");
        let missing = format!("instead of {}: its end is missing", content.len());
        for part in [name, &missing, "remove nothing"] {
            assert!(refused.stderr().contains(part), "{part:?} is missing in: {}", refused.stderr());
        }
    }
    std::fs::write(&file, &content).expect("write");
    let _server = instance.start();
    assert_eq!(instance.request("GET", "/v2/keys/k299", "").status, 200);
}

#[test]
fn a_torn_end_of_the_log_is_cut_with_one_warning() {
    let instance = Instance::new();
    let server = instance.start();
    put(&instance, 20);
    server.kill();
    let file = tail_segment(&instance.data_dir);
    flip_bit(&file, last_used_byte(&file));
    let server = instance.start();
    let lines = server.stderr().lines().filter(|line| line.contains("removed an incomplete write")).count();
    assert_eq!(lines, 1, "{}", server.stderr());
    let mut client = instance.connect();
    // Only the last frame was damaged.
    for number in 0..19 {
        assert_eq!(client.request("GET", &format!("/v2/keys/k{number}"), "").status, 200);
    }
    assert_eq!(client.request("PUT", "/v2/keys/after", "value=1").status, 201);
    drop(server);
    let again = instance.start();
    assert!(!again.stderr().contains("removed an incomplete write"), "the start before has removed it");
}

#[test]
fn a_segment_that_was_truncated_while_in_use_is_refused() {
    let instance = Instance::new();
    let server = instance.start();
    put(&instance, 100);
    let file = tail_segment(&instance.data_dir);
    std::fs::File::options().write(true).open(&file).expect("open").set_len(4096).expect("truncate");
    instance.try_request("PUT", "/v2/keys/after", "value=1");
    server.kill();

    let mut refused = instance.spawn();
    assert_eq!(refused.wait_for_exit().code(), Some(1));
    assert!(refused.stderr().contains("its end is missing"), "{}", refused.stderr());
}

fn truncate(segment: &Path) {
    File::options().write(true).open(segment).and_then(|file| file.set_len(4096)).expect("a segment");
}

#[test]
fn a_single_member_whose_segment_is_lost_rejects_writes_and_serves_its_data() {
    let remove: fn(&Path) = |segment| fs::remove_file(segment).expect("a segment");
    let replace = |segment: &Path| {
        let copy = segment.with_extension("copy");
        fs::copy(segment, &copy).and_then(|_| fs::rename(&copy, segment)).expect("a segment");
    };
    for (what, damage) in [("removed", remove), ("replaced", replace), ("truncated", truncate)] {
        let instance = Instance::new();
        let server = instance.start();
        put(&instance, 3);
        let segment = tail_segment(&instance.data_dir);
        damage(&segment);

        server.wait_for_log(&format!("{} was {what}", segment.display()));
        assert!(instance.request("PUT", "/v2/keys/later", "value=v").status >= 500, "{what}");
        assert_eq!(instance.request("GET", "/v2/keys/k2?quorum=true", "").status, 200, "{what}");

        let mut save = std::process::Command::new(ringd_testkit::build_program("ringctl"));
        save.env("ETCDCTL_API", "3").args(["--endpoints", &instance.client_url(), "snapshot", "save"]);
        let output = save.arg(instance.data_dir.join("saved.db")).output().expect("ringctl runs");
        assert!(output.status.success(), "{what}: {output:?}");
    }
}

#[test]
fn a_member_of_a_cluster_whose_segment_is_lost_ends() {
    let mut cluster = Cluster::new(3, &[]).started();
    let follower = (cluster.leader() + 1) % 3;
    truncate(&tail_segment(&cluster.nodes[follower].data_dir));

    let (code, log) = cluster.wait_for_exit(follower);
    assert!(
        code == Some(1) && log.contains(".wal was truncated") && log.contains("start it again to repair it"),
        "{log}"
    );
}
