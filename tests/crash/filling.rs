//! Fills a server's disk, and checks that reads go on, and that writes resume when there is space.

use std::fs::File;
use std::path::{Path, PathBuf};

use ringd_testkit::disk::{run, text};
use ringd_testkit::{Instance, LoopDisk, Server, wait_for, wait_until};
use rustix::fs::{FallocateFlags, fallocate};

/// A file that takes all free space of a disk.
pub struct Filler {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl Filler {
    pub fn new(disk: &LoopDisk) -> Self {
        let path = disk.mount.join("filler");
        let file = File::create(&path).expect("a filler");
        let mut filler = Self { path, file, bytes: 0 };

        filler.grow();
        assert!(filler.bytes > 0, "the disk was full before");
        filler
    }

    fn grow(&mut self) {
        let mut piece = 64 << 20;
        while piece >= 4096 {
            match fallocate(&self.file, FallocateFlags::empty(), self.bytes, piece) {
                Ok(()) => self.bytes += piece,
                Err(_) => piece /= 2,
            }
        }
    }

    pub fn remove(self) {
        std::fs::remove_file(self.path).expect("a filler");
    }
}

/// Keeps the disk full, and writes until the server refuses.
pub fn write_until_refused(instance: &Instance, server: &Server, filler: &mut Filler) {
    /// The server accepts a few writes before it notices that the disk is full. Each of these writes waits for space until it
    /// times out.
    const TIMEOUTS_MAX: usize = 3;
    let mut client = instance.connect();
    let form = format!("value={}", "x".repeat(100_000));
    let mut timeouts = 0;
    for number in 0..5000 {
        // The server deletes the segments that a snapshot covers. Their space would be enough for any number of overwrites.
        filler.grow();

        let path = format!("/v2/keys/fill/{}?noValueOnSuccess=true", number % 100);
        // Until the file system has reported that it is full, which btrfs does late, the server can only tell that it is slow.
        let response = wait_for("the result of creating a segment", || {
            let response = client.try_request("PUT", &path, &form);
            let response = response.unwrap_or_else(|error| panic!("write {number}: {error}: {}", server.stderr()));
            (response.status != 503).then_some(response)
        });
        if matches!(response.status, 200 | 201) {
            continue;
        }
        let cause = response.json()["cause"].to_string();
        if cause.contains("timed out") && timeouts < TIMEOUTS_MAX {
            timeouts += 1;
            continue;
        }
        assert!(response.status == 500 && cause.contains("no space"), "{cause}: {}", server.stderr());
        return;
    }
    panic!("the disk never filled up");
}

/// Reads a key of each API linearizably.
pub fn check_reads(instance: &Instance, server: &Server) {
    let v2 = instance.request("GET", "/v2/keys/a?quorum=true", "");
    assert_eq!(v2.status, 200, "{}", server.stderr());
    assert_eq!(v2.json()["node"]["value"], "1");
    // The key "b".
    let v3 = instance.request("POST", "/v3/kv/range", r#"{"key":"Yg=="}"#);
    assert_eq!((v3.status, &v3.json()["count"]), (200, &"1".into()), "{}", server.stderr());
}

pub fn wait_for_writes(instance: &Instance) {
    wait_until("writes to succeed", || {
        matches!(instance.request("PUT", "/v2/keys/after", "value=1").status, 200 | 201)
    });
}

/// Fills the disk of a running server, of a restarted one, and of one that starts with a copy of the data directory.
/// `root` is the mount point of the tested file system, whose data is on `disk`.
pub fn check_full_disk(disk: &LoopDisk, root: &Path) {
    let mut instance = Instance::at(&root.join("data"));
    let server = instance.start();
    assert_eq!(instance.request("PUT", "/v2/keys/a", "value=1").status, 201);
    assert_eq!(instance.request("POST", "/v3/kv/put", r#"{"key":"Yg==","value":"MQ=="}"#).status, 200);
    let mut filler = Filler::new(disk);
    write_until_refused(&instance, &server, &mut filler);
    check_reads(&instance, &server);
    server.kill();
    let server = instance.start();
    check_reads(&instance, &server);
    write_until_refused(&instance, &server, &mut filler);
    filler.remove();
    wait_for_writes(&instance);

    // The copy of a running server's directory could get the log from after a snapshot, and the snapshots from before it.
    server.kill();
    // On XFS and btrfs, the copy shares blocks with the original, so that overwriting either of them takes space.
    let copy = root.join("copy");
    run("cp", &["-a", "--reflink=auto", text(&instance.data_dir), text(&copy)]).expect("a copy");
    let server = instance.start();
    let mut filler = Filler::new(disk);
    let _ = instance.connect().try_request("PUT", "/v2/keys/c", "value=1");
    write_until_refused(&instance, &server, &mut filler);
    check_reads(&instance, &server);
    server.kill();
    // The ports stay the same, because a full disk can't store new URLs of the member.
    instance.data_dir = copy;
    let server = instance.start();
    check_reads(&instance, &server);
    write_until_refused(&instance, &server, &mut filler);
    check_reads(&instance, &server);
    filler.remove();
    wait_for_writes(&instance);
    server.kill();
    let server = instance.start();
    check_reads(&instance, &server);
    server.kill();
}
