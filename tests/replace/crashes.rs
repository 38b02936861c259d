//! Kills a member and cuts its power at each stage, while it acknowledges writes, and then starts either program.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::ids::RaftIndex;
use ringd_testkit::disk::{TestDisk, lock};
use ringd_testkit::v3::{FailoverClient, put_request, range_request};
use ringd_testkit::{StopOnDrop, wait_until};

use super::replacement::Program::{self, Etcd, Ringd};
use super::replacement::{Replacement, Stage};
use crate::cluster::swarm::random::Random;

const VICTIM: usize = 0;
const LAST_ETCD: usize = 2;
const WRITES_BEFORE_CRASH: usize = 10;
/// Room for the files of both programs. etcd alone reserves 128 MB.
const DISK_BYTES: usize = 384 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill,
    PowerCut,
}

struct Crashes {
    cluster: Replacement,
    /// The disk of the victim.
    disk: TestDisk,
    random: Random,
    /// The keys whose writes the victim has acknowledged.
    acknowledged: Vec<String>,
}

impl Crashes {
    /// Writes to the victim, and crashes it right after `before`.
    fn crash_after(&mut self, fault: Fault, before: impl FnOnce(&mut Replacement)) {
        let (acknowledged, is_done) = (Mutex::new(Vec::new()), AtomicBool::new(false));
        let mut client = FailoverClient::new(&[self.cluster.nodes[VICTIM].address()], 0);
        let round = self.acknowledged.len();

        thread::scope(|scope| {
            let _stop = StopOnDrop(&is_done);
            scope.spawn(|| {
                for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    let key = format!("key/{round}/{number}/");
                    // A value of several sectors can be torn.
                    if client.call(&put_request(&key, &"v".repeat(1500))).is_some() {
                        acknowledged.lock().expect("no panic").push(key);
                    }
                }
            });
            wait_until("writes", || acknowledged.lock().expect("no panic").len() >= WRITES_BEFORE_CRASH);
            before(&mut self.cluster);

            let disk = (fault == Fault::PowerCut).then_some(&mut self.disk);
            if let Some(disk) = &disk {
                lock(&disk.image).cut(&mut |below| self.random.index(below));
            }
            self.cluster.kill(VICTIM);
            if let Some(disk) = disk {
                disk.detach();
                disk.power_on();
            }
        });
        self.acknowledged.extend(acknowledged.into_inner().expect("no panic"));
    }

    /// Crashes the victim before the takeover, and starts `next`.
    fn crash_and_start(&mut self, fault: Fault, next: Program) {
        println!("{fault:?} of {:?}, then {next:?}", self.cluster.members[VICTIM].program);
        self.crash_after(fault, |_| {});
        if self.cluster.members[VICTIM].program == Ringd {
            self.assert_last_write_is_in_etcds_files();
        }

        self.cluster.start(VICTIM, next);
        self.assert_nothing_is_lost();
    }

    /// After the start, the leader would hide the loss of an entry by sending it again.
    fn assert_last_write_is_in_etcds_files(&self) {
        let key = self.acknowledged.last().expect("a write");
        let dir = EtcdDir::inspect(&self.cluster.nodes[VICTIM].data_dir, None).expect("etcd's directory");

        let mut entries = dir.entries(dir.snapshot.as_ref().map_or(RaftIndex::ZERO, |snapshot| snapshot.marker.index));
        while let Some(entry) = entries.next().expect("an entry") {
            if String::from_utf8_lossy(entry.data).contains(key) {
                return;
            }
        }
        // A slow run has written a checkpoint.
        let database = std::fs::read(dir.database.as_ref().expect("a database")).expect("etcd's database");
        assert!(String::from_utf8_lossy(&database).contains(key), "{key} is not in etcd's files");
    }

    fn assert_nothing_is_lost(&self) {
        self.cluster.wait_for_equal_hashes();

        let found = self.cluster.call(VICTIM, &range_request("key/", "key0")).kvs;
        for key in &self.acknowledged {
            assert!(found.binary_search_by(|kv| kv.key[..].cmp(key.as_bytes())).is_ok(), "{key} is lost");
        }
    }
}

#[test]
fn crashes_at_each_stage_lose_nothing() {
    let mut cluster = Replacement::new(3, &["--snapshot-count=1000000"]);
    let disk = TestDisk::with_size(DISK_BYTES);
    cluster.nodes[VICTIM].data_dir = disk.mount.join("data");
    let mut test = Crashes { cluster, disk, random: Random::new(1), acknowledged: Vec::new() };
    test.cluster.start_etcd();
    // This only saves the time of elections.
    test.cluster.hand_over_to(LAST_ETCD);

    // Beside two etcd members.
    test.crash_and_start(Fault::PowerCut, Ringd);
    test.crash_and_start(Fault::PowerCut, Ringd);
    test.crash_and_start(Fault::Kill, Etcd);
    test.crash_and_start(Fault::Kill, Ringd);

    // Beside the last etcd member.
    test.cluster.replace(1, Ringd);
    test.crash_and_start(Fault::Kill, Ringd);
    test.crash_and_start(Fault::PowerCut, Etcd);
    test.crash_and_start(Fault::Kill, Ringd);

    // During the takeover.
    test.crash_after(Fault::PowerCut, |cluster| cluster.stop(LAST_ETCD));
    test.cluster.launch(LAST_ETCD, Ringd);
    test.cluster.start(VICTIM, Ringd);
    (0..3).for_each(|member| test.cluster.wait_for_stage(member, Stage::TakenOver));
    test.assert_nothing_is_lost();

    // After the takeover.
    test.cluster.hand_over_to(1);
    for fault in [Fault::PowerCut, Fault::Kill] {
        test.crash_after(fault, |_| {});
        test.cluster.refused(VICTIM, Etcd);
        test.cluster.start(VICTIM, Ringd);
        test.assert_nothing_is_lost();
    }
}
