//! Three members on simulated cloud disks and links. Uses only the v3 API, because current versions of etcd have no other.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use ringd_messages::v3::{Method, MoveLeaderRequest, RangeRequest, RangeResponse, StatusResponse};
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::cluster::MEMBERS;
use ringd_testkit::bench::control_group::ControlGroup;
use ringd_testkit::bench::secure::{secure_clients, secure_peers};
use ringd_testkit::bench::servers::KUBEADM_SNAPSHOTS;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::disk::TestDisk;
use ringd_testkit::v3::{FailoverClient, put_request, range_request};
use ringd_testkit::{DiskSpeed, Frozen, Links, wait_for, wait_until};
use rustix::process::Signal;

const DISK_BYTES: usize = 2 << 30;
const DISK_SPEED: DiskSpeed =
    DiskSpeed { latency: Duration::from_millis(2), transfers_per_second: 3000, bytes_per_second: 125_000_000 };
/// A new member still prepares log files after it has begun to serve.
const SETTLING_TIME: Duration = Duration::from_secs(2);
const LARGE_VALUE_BYTES: usize = 250_000;
const WRITERS: usize = 16;

pub struct Cloud {
    /// The order of the fields lets the file system thaw first, and the processes end before their disks.
    frozen: Option<Frozen>,
    pub cluster: Cluster,
    pub links: Links,
    pub disks: [TestDisk; MEMBERS],
    limit: Option<ControlGroup>,
    /// Where each member serves clients with mutual TLS. Its other address has no TLS.
    pub secure_addresses: Vec<SocketAddr>,
    pub certificates: CertificateFiles,
}

impl Cloud {
    pub fn start(program: &Path, round_trip: Duration) -> Self {
        let disks = [(); MEMBERS].map(|()| TestDisk::with_speed(DISK_BYTES, DISK_SPEED));
        let mut cluster = Cluster::new(MEMBERS, &[KUBEADM_SNAPSHOTS]).with_elections().with_network();
        let links = Links::new(&cluster.net, round_trip);
        let certificates = secure_peers(&mut cluster);
        let secure_addresses = secure_clients(&mut cluster, &certificates);

        let initial = cluster.initial(&cluster.all());
        for (member, disk) in disks.iter().enumerate() {
            cluster.nodes[member].program = program.to_owned();
            cluster.nodes[member].data_dir = disk.mount.join("data");
            cluster.spawn(member, &initial, &[]);
        }

        let cloud = Self { frozen: None, cluster, links, disks, limit: None, secure_addresses, certificates };
        (0..MEMBERS).for_each(|member| cloud.wait_until_served(member));
        std::thread::sleep(SETTLING_TIME);
        cloud
    }

    pub fn limit_processor(&mut self, member: usize, percent: u32) {
        let group = self.limit.insert(ControlGroup::with_processor(percent).expect("a control group"));
        std::fs::write(group.processes(), self.cluster.server(member).pid().to_string()).expect("a running member");
    }

    pub fn freeze(&mut self, member: usize) {
        self.frozen = Some(Frozen::new(&self.disks[member].mount));
    }

    /// Writes new keys at a member.
    pub fn fill(&self, member: usize, prefix: &str, bytes: usize) {
        let (address, value) = (self.cluster.nodes[member].address(), &"v".repeat(LARGE_VALUE_BYTES));
        std::thread::scope(|scope| {
            for writer in 0..WRITERS {
                let mut client = FailoverClient::new(&[address], 0);
                scope.spawn(move || {
                    for number in (writer..bytes / LARGE_VALUE_BYTES).step_by(WRITERS) {
                        wait_for("a write", || client.call(&put_request(&format!("{prefix}/{number}"), value)));
                    }
                });
            }
        });
    }

    /// Ends all faults of a member, and waits until it serves.
    pub fn repair(&mut self, member: usize) {
        self.heal();
        if self.limit.is_some() {
            self.cluster.kill(member);
            self.limit = None;
        }

        if self.cluster.running().contains(&member) {
            self.cluster.signal(member, Signal::CONT.as_raw());
        } else {
            self.cluster.restart(member);
        }
        self.wait_until_served(member);
    }

    /// Ends the faults of links and disks.
    pub fn heal(&mut self) {
        self.frozen = None;
        self.links.heal();
        self.disks.iter().for_each(|disk| disk.set_latency(DISK_SPEED.latency));
    }

    pub fn wait_until_served(&self, member: usize) {
        self.read(member, &range_request("ready", ""));
    }

    /// Waits until a member answers a read.
    pub fn read(&self, member: usize, request: &RangeRequest) -> RangeResponse {
        let mut client = FailoverClient::new(&[self.cluster.nodes[member].address()], 0);
        wait_for(&format!("m{member} to serve"), || {
            assert!(!self.cluster.server(member).has_exited(), "m{member} has exited");
            client.call(request)
        })
    }

    /// Makes a member the leader.
    pub fn move_leader(&self, to: usize) {
        let header = self.read(to, &range_request("ready", "")).header.expect("a header");
        wait_until(&format!("m{to} to lead"), || {
            let leader = self.cluster.wait_until_one_leads(&self.cluster.all());
            leader == to || self.cluster.grpc(leader).call(&MoveLeaderRequest { target_id: header.member_id }).is_ok()
        });
    }

    pub fn term(&self, member: usize) -> u64 {
        let status: StatusResponse = self.cluster.grpc(member).call_empty(Method::Status, &[]).expect("a status");
        status.raft_term
    }
}
