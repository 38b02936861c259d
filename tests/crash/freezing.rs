//! Freezes the file system of a server, as snapshots of LVM and of cloud disks do.

use ringd_testkit::{Instance, LoopDisk, wait_until};

/// Checks that only writes wait, and that they continue afterwards.
pub fn check_frozen(disk: &LoopDisk) {
    let instance = Instance::at(&disk.mount.join("data"));
    let _server = instance.start();
    instance.grpc().put("a", "1");
    let pending = || instance.metric("etcd_server_proposals_pending");

    std::thread::scope(|scope| {
        let _frozen = disk.freeze();
        let write = scope.spawn(|| instance.request("PUT", "/v2/keys/b", "value=1"));
        wait_until("the write to wait", || pending() > 0.0 || write.is_finished());

        assert_eq!(instance.request("GET", "/livez", "").status, 200);
        // The key "a".
        let read = instance.request("POST", "/v3/kv/range", r#"{"key":"YQ==","serializable":true}"#);
        assert_eq!(read.json()["count"], "1");
        assert_eq!(instance.request("GET", "/v2/keys/b", "").status, 404);
    });

    wait_until("the write to be applied", || instance.request("GET", "/v2/keys/b", "").status == 200);
}
