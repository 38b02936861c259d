//! Three members on small disks, for half an hour under the production load of the benchmarks, at a rate that unoptimized programs reach.
//!
//! The archive of the first member fills up. The other two restart, and another program takes space on all disks.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use ringd_messages::v3::*;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::load::resident;
use ringd_testkit::v3::{ApiRequest, put_request, range_request, txn_request};
use ringd_testkit::{LoopDisk, wait_until};
use rustix::fs::{FallocateFlags, fallocate};

const KEYS: usize = 10_000;
const VALUE_BYTES: usize = 4096;
const WRITERS: usize = 9;
/// With this pause, the clients write up to 1.8 MB/s.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
const DISK_BYTES: u64 = 640 << 20;
/// Leaves the space that the manual asks for.
const FILLER_BYTES: u64 = 176 << 20;
const ARCHIVE_BYTES: u64 = 96 << 20;
/// How long a member is down, and how long a disk stays filled.
const FAULT_TIME: Duration = Duration::from_secs(12);
const HANDOVERS: &str = "ringd_slow_leader_handovers_total";

struct Load {
    addresses: Vec<SocketAddr>,
    /// By member: odd from shortly before it ends until it serves again.
    restarts: [AtomicU64; 3],
    writes: AtomicU64,
    is_over: AtomicBool,
}

/// Ends the load, also after a panic.
struct StopOnDrop<'a>(&'a Load);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::SeqCst);
    }
}

/// A client of one member, which accepts failures only if that member restarts or a new term begins.
struct LoadClient<'a> {
    load: &'a Load,
    member: usize,
    /// The connection, and the restart that it belongs to.
    connection: Option<(GrpcClient, u64)>,
    term: u64,
    /// A failure that only an election can excuse.
    failure: Option<String>,
}

impl<'a> LoadClient<'a> {
    const fn new(load: &'a Load, member: usize) -> Self {
        Self { load, member, connection: None, term: 0, failure: None }
    }

    fn call<R: ApiRequest>(
        &mut self,
        request: &R,
        header: impl Fn(R::Response) -> Option<ResponseHeader>,
    ) -> Option<i64> {
        let restarts = || self.load.restarts[self.member].load(Ordering::SeqCst);
        let before = restarts();
        if before % 2 == 1 {
            return None;
        }

        self.connection.take_if(|(_, restart)| *restart != before);
        let result = self.send(request, before);
        match result.map(|response| header(response).expect("a header")) {
            Ok(header) => {
                let failure = self.failure.take().filter(|_| header.raft_term == self.term);
                assert_eq!(failure, None, "a request to member {} has failed without an election", self.member);
                self.term = header.raft_term;
                return Some(header.revision);
            }
            Err(error) => {
                assert!(!error.contains("space"), "member {}: {error}", self.member);
                if self.load.restarts[self.member].load(Ordering::SeqCst) == before {
                    self.failure = Some(error);
                }
            }
        }
        None
    }

    fn send<R: ApiRequest>(&mut self, request: &R, restart: u64) -> Result<R::Response, String> {
        if self.connection.is_none() {
            let address = self.load.addresses[self.member].to_string();
            self.connection = Some((GrpcClient::open(&address).map_err(|error| error.to_string())?, restart));
        }
        let (client, _) = self.connection.as_ref().expect("the client is connected");
        let call = client.begin(R::METHOD.path(), &[]).map_err(|error| error.to_string())?;
        call.send(&request.encode_to_vec(), true).map_err(|error| error.to_string())?;
        call.result().map_err(|status| status.to_string())
    }

    /// Repeats `step` until the load is over, and no failure is left.
    fn repeat(mut self, interval: Duration, mut step: impl FnMut(&mut Self)) {
        while !self.load.is_over.load(Ordering::SeqCst) {
            let begun = Instant::now();
            step(&mut self);
            sleep(interval.saturating_sub(begun.elapsed()));
        }
        step(&mut self);
        assert_eq!(self.failure, None, "member {}", self.member);
    }
}

/// Writes each key with a transaction, and reads it.
fn write(load: &Load, writer: usize) {
    let (mut keys, value) = ((writer..KEYS).step_by(WRITERS).cycle(), "v".repeat(VALUE_BYTES));
    LoadClient::new(load, writer % 3).repeat(WRITE_INTERVAL, |client| {
        let key = format!("/registry/pods/{:05}", keys.next().expect("endless keys"));
        let txn = txn_request([RequestOpKind::RequestPut(put_request(&key, &value))]);
        if client.call(&txn, |response| response.header).is_some() {
            load.writes.fetch_add(1, Ordering::Relaxed);
            client.call(&range_request(&key, ""), |response| response.header);
        }
    });
}

fn compact(load: &Load) {
    LoadClient::new(load, 0).repeat(Duration::from_secs(1), |client| {
        let txn = txn_request([RequestOpKind::RequestPut(put_request("compact_rev_key", ""))]);
        if let Some(revision) = client.call(&txn, |response| response.header) {
            client.call(&CompactionRequest { revision, physical: false }, |response| response.header);
        }
    });
}

fn restart(cluster: &mut Cluster, load: &Load, member: usize, is_killed: bool) {
    load.restarts[member].fetch_add(1, Ordering::SeqCst);
    if is_killed {
        cluster.kill(member)
    } else {
        cluster.stop(member)
    }
    sleep(FAULT_TIME);

    cluster.restart(member);
    cluster.wait_until_served(member);
    load.restarts[member].fetch_add(1, Ordering::SeqCst);
}

/// Takes [`FILLER_BYTES`] for a while, as fast as the member frees them.
fn take_space(disk: &LoopDisk) {
    const STEP_BYTES: u64 = 4 << 20;
    let path = disk.mount.join("filler");
    let (file, until) = (File::create(&path).expect("a filler"), Instant::now() + FAULT_TIME);

    let mut taken = 0;
    while Instant::now() < until {
        if taken < FILLER_BYTES && fallocate(&file, FallocateFlags::empty(), taken, STEP_BYTES).is_ok() {
            taken += STEP_BYTES;
        }
        sleep(Duration::from_millis(50));
    }
    fs::remove_file(path).expect("a filler");
}

fn count_files(directory: &Path) -> usize {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| if entry.file_type().is_ok_and(|kind| kind.is_dir()) { count_files(&entry.path()) } else { 1 })
        .sum()
}

/// The names of the measurements, and the growth that counts as noise in addition to a quarter.
const MEASURES: [(&str, f64); 3] = [("MiB of memory", 16.0), ("descriptors", 8.0), ("files", 8.0)];

fn measure(cluster: &Cluster, member: usize) -> [f64; 3] {
    let pid = cluster.server(member).pid();
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).expect("the member is running").count();
    [resident(pid) / f64::from(1 << 20), descriptors as f64, count_files(&cluster.nodes[member].data_dir) as f64]
}

#[test]
fn no_request_fails_and_no_resource_grows() {
    let minutes = std::env::var("ENDURANCE_MINUTES").map_or(30, |minutes| minutes.parse().expect("a number"));
    let (disks, archive) = ([DISK_BYTES; 3].map(LoopDisk::new), LoopDisk::new(ARCHIVE_BYTES));
    let mut cluster = Cluster::new(3, &["--ringd-memory=512MiB"]).with_elections();
    cluster.nodes.iter_mut().zip(&disks).for_each(|(node, disk)| node.data_dir = disk.mount.join("data"));
    cluster.nodes[0].flags.push(format!("--ringd-archive-dir={}", archive.mount.join("archive").display()));
    let mut cluster = cluster.started();

    let (restarts, writes, is_over) = Default::default();
    let load = Load { addresses: cluster.addresses(), restarts, writes, is_over };
    let (until, mut samples) = (Instant::now() + Duration::from_secs(60 * minutes), Vec::new());
    let mut handovers = 0.0;
    thread::scope(|scope| {
        let (load, _stop) = (&load, StopOnDrop(&load));
        let mut clients: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(load, writer))).collect();
        clients.push(scope.spawn(|| compact(load)));

        for round in (0..).take_while(|_| Instant::now() < until) {
            take_space(&disks[round % 3]);
            samples.push([0, 1, 2].map(|member| measure(&cluster, member)));
            // Each member leads in turn, so that leaders and followers are killed and stopped.
            cluster.move_leader(round % 3);
            handovers += cluster.metric(1 + round % 2, HANDOVERS);
            restart(&mut cluster, load, 1 + round % 2, round % 4 < 2);
            assert!(!clients.iter().any(thread::ScopedJoinHandle::is_finished), "a client has failed in round {round}");
        }
    });

    let hashes = || [0, 1, 2].map(|member| cluster.grpc(member).hash(0).hash);
    wait_until("equal states", || hashes().windows(2).all(|pair| pair[0] == pair[1]));
    println!("{} writes in {} rounds", load.writes.into_inner(), samples.len());
    assert!(cluster.log(0).contains("the archive will lack"), "the archive hasn't filled the member's disk");

    handovers += (0..3).map(|member| cluster.metric(member, HANDOVERS)).sum::<f64>();
    println!("{handovers} handovers of slow leaders");
    assert!(handovers <= 1.0);

    let third = samples.len() / 3;
    for member in 0..3 {
        for (position, (name, noise)) in MEASURES.into_iter().enumerate() {
            let highest =
                |part: &[[[f64; 3]; 3]]| part.iter().map(|sample| sample[member][position]).fold(0.0, f64::max);
            let (middle, last) = (highest(&samples[third..2 * third]), highest(&samples[2 * third..]));
            println!("member {member}: at most {middle:.0} {name} in the second third, and {last:.0} in the last");
            assert!(last <= middle * 1.25 + noise, "member {member} has more and more {name}");
        }
    }
}
