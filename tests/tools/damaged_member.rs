//! A member whose snapshot files have damaged values.

use std::path::{Path, PathBuf};

use ringd_messages::v3::RangeRequest;
use ringd_testkit::v3::range_request;
use ringd_testkit::{Instance, Server, damage_value, scratch, snapshots_beyond};
use tempfile::TempDir;

use super::common::{all_text, ringctl, ringctl_with, text};

/// The keys of both APIs. The values of the first one are in the oldest layer, and those of the last one in the newest.
pub const KEYS: [&str; 4] = ["/k/a", "/k/b", "/k/c", "/k/d"];
/// The keys whose values are damaged in both APIs.
pub const DAMAGED: [&str; 2] = ["/k/a", "/k/d"];

pub fn value(api: u8, key: &str) -> String {
    format!("{api}{key}.").repeat(100)
}

/// Writes a key of the v2 API. If its previous value is damaged, the response is an error that confirms the write.
pub fn set(instance: &Instance, key: &str, value: &str) {
    let response = instance.request("PUT", &format!("/v2/keys{key}"), &format!("value={value}"));
    assert!(response.status < 300 || response.text().contains("the write was successful"), "{}", response.text());
}

/// Writes until a snapshot contains all earlier writes.
fn wait_for_snapshot(instance: &Instance, server: &Server) {
    let position = instance.request("GET", "/v2/keys/", "");
    let last = position.header("X-Raft-Index").expect("a header").parse().expect("a number");
    while snapshots_beyond(&server.stderr(), last) == 0 {
        set(instance, "/other", "x");
    }
}

/// Backs up a data directory. Returns a member for the copy, and the output.
pub fn back_up(from: &Path, to: &Path, flags: &[&str]) -> (Instance, String) {
    let (source, target) = (from.display().to_string(), to.display().to_string());
    let output = ringctl("2", &[&["backup", "--data-dir", &source, "--backup-dir", &target], flags].concat());
    assert!(output.status.success(), "{flags:?}: {}", all_text(&output));
    let mut copy = Instance::at(to);
    copy.flags = vec!["--force-new-cluster".to_owned(), "--snapshot-count=20".to_owned()];
    (copy, all_text(&output))
}

/// Data directories with [`KEYS`].
pub struct Fixture {
    pub dir: TempDir,
    /// Its log still begins with the first entry.
    pub original: Instance,
    /// Has the values only in snapshots.
    pub member: Instance,
}

impl Fixture {
    pub fn new() -> Self {
        let original = Instance::with_flags(&["--snapshot-count=20"]);
        let server = original.start();
        for key in KEYS {
            wait_for_snapshot(&original, &server);
            set(&original, key, &value(2, key));
            original.grpc().put(key, &value(3, key));
        }
        wait_for_snapshot(&original, &server);
        server.kill();

        let dir = scratch();
        let (member, _) = back_up(&original.data_dir, &dir.path().join("member"), &[]);
        for data_dir in [&member.data_dir, &original.data_dir] {
            for value in DAMAGED.iter().flat_map(|key| [value(2, key), value(3, key)]) {
                // Events of the v2 API have further copies. Each call damages the first 64 bytes that are intact.
                while damage_value(data_dir, &value) > 0 {}
            }
        }
        Self { dir, original, member }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes the damaged keys again.
    pub fn repair(&self) {
        for key in DAMAGED {
            set(&self.member, key, &value(2, key));
            self.member.grpc().put(key, &value(3, key));
        }
    }
}

/// Saves a snapshot of a member with damaged values, and checks the keys of the server that `restore` starts. `restore` gets
/// the arguments of `snapshot restore`.
pub fn check_saved_snapshot(restore: impl FnOnce(&Instance, &[&str]) -> Server) {
    let fixture = Fixture::new();
    let server = fixture.member.start();
    let before = fixture.member.grpc().put("last", "");
    fixture.member.grpc().put("/k/a", "again");
    let file = fixture.path("file").display().to_string();
    ringctl_with(&fixture.member, "3", &["snapshot", "save", &file]);
    for key in DAMAGED {
        let is_reported = |line: &str| line.contains(key) && line.contains("has a deletion of the key instead");
        assert!(server.stderr().lines().any(is_reported), "{}", server.stderr());
    }

    let restored = Instance::at(&fixture.path("restored"));
    let (peer, target) = (&restored.peer_url, restored.data_dir.display().to_string());
    let cluster = format!("default={peer}");
    let flags = ["--data-dir", &target, "--initial-cluster", &cluster, "--initial-advertise-peer-urls", peer];
    let _server = restore(&restored, &[&["snapshot", "restore", &file], &flags[..]].concat());

    let values = |revision| {
        let found = restored.grpc().call(&RangeRequest { revision, ..range_request("/k/", "/k0") });
        found.expect("a range").kvs.iter().map(|kv| text(&kv.value)).collect::<Vec<_>>()
    };
    assert_eq!(values(before), [value(3, "/k/b"), value(3, "/k/c")]);
    assert_eq!(values(0), ["again".to_owned(), value(3, "/k/b"), value(3, "/k/c")]);
}
