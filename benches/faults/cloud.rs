//! Three members on simulated cloud disks and links. Uses only the v3 API, because current versions of etcd have no other.

use std::path::Path;
use std::time::Duration;

use ringd_messages::v3::{Method, RangeRequest, RangeResponse, StatusResponse};
use ringd_testkit::authority::{CertificateFiles, CertificateOptions};
use ringd_testkit::bench::cluster::{MEMBERS, tls_flags};
use ringd_testkit::bench::control_group::ControlGroup;
use ringd_testkit::bench::servers::KUBEADM_SNAPSHOTS;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::disk::TestDisk;
use ringd_testkit::v3::{FailoverClient, range_request};
use ringd_testkit::{DiskSpeed, Links, wait_for};

const DISK_BYTES: usize = 2 << 30;
const DISK_SPEED: DiskSpeed =
    DiskSpeed { latency: Duration::from_millis(2), transfers_per_second: 3000, bytes_per_second: 125_000_000 };
/// A new member still prepares log files after it has begun to serve.
const SETTLING_TIME: Duration = Duration::from_secs(2);

pub struct Cloud {
    /// The first field, so that the processes end before their disks.
    pub cluster: Cluster,
    pub links: Links,
    pub disks: [TestDisk; MEMBERS],
    limit: Option<ControlGroup>,
    _certificates: CertificateFiles,
}

impl Cloud {
    pub fn start(program: &Path, round_trip: Duration) -> Self {
        let disks = [(); MEMBERS].map(|()| TestDisk::with_speed(DISK_BYTES, DISK_SPEED));
        let mut cluster = Cluster::new(MEMBERS, &[KUBEADM_SNAPSHOTS]).with_elections().with_network();
        let links = Links::new(&cluster.net, round_trip);
        let certificates = secure_peers(&mut cluster);

        let initial = cluster.initial(&cluster.all());
        for (member, disk) in disks.iter().enumerate() {
            cluster.nodes[member].program = program.to_owned();
            cluster.nodes[member].data_dir = disk.mount.join("data");
            cluster.spawn(member, &initial, &[]);
        }

        let cloud = Self { cluster, links, disks, limit: None, _certificates: certificates };
        (0..MEMBERS).for_each(|member| cloud.wait_until_served(member));
        std::thread::sleep(SETTLING_TIME);
        cloud
    }

    pub fn limit_processor(&mut self, member: usize, percent: u32) {
        let group = self.limit.insert(ControlGroup::with_processor(percent).expect("a control group"));
        std::fs::write(group.processes(), self.cluster.server(member).pid().to_string()).expect("a running member");
    }

    /// Ends the faults of links and disks.
    pub fn heal(&self) {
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

    pub fn term(&self, member: usize) -> u64 {
        let status: StatusResponse = self.cluster.grpc(member).call_empty(Method::Status, &[]).expect("a status");
        status.raft_term
    }
}

/// Sets up mutual TLS between the members, as kubeadm does. Each new connection then needs a handshake.
fn secure_peers(cluster: &mut Cluster) -> CertificateFiles {
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.address().ip().to_string()).collect();
    let hosts: Vec<&str> = addresses.iter().map(String::as_str).collect();
    let certificates = CertificateFiles::new();
    certificates
        .authority
        .issue(&certificates.path("good"), &CertificateOptions { hosts: &hosts, ..Default::default() });

    cluster.flags.extend(tls_flags(&certificates, "peer-"));
    for node in &mut cluster.nodes {
        node.use_https_for_peers();
    }
    certificates
}
