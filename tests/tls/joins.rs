//! Members without data that join a cluster over TLS.

use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::{snapshots_beyond, wait_until};

use super::common::{can_write, mutual_flags};

#[test]
fn members_join_over_tls_and_receive_a_snapshot() {
    let files = CertificateFiles::new();
    let mut cluster = Cluster::new(3, &["--snapshot-count=30", "--snapshot-catchup-entries=10"]).with_elections();
    cluster.flags.extend(mutual_flags(&files, "peer-", "good"));
    cluster.nodes.iter_mut().for_each(|node| node.use_https_for_peers());
    cluster.bootstrap(&[0]);

    let (mut client, form) = (cluster.nodes[0].connect(), format!("value={}", "x".repeat(10_000)));
    wait_until("two snapshots", || {
        (0..30).for_each(|_| assert_eq!(client.request("POST", "/v2/keys/queue", &form).status, 201));
        snapshots_beyond(&cluster.log(0), 30) >= 2
    });

    for member in [1, 2] {
        cluster.add(0, member);
        cluster.spawn(member, &cluster.initial(&[0, 1, 2][..=member]), &["--initial-cluster-state=existing"]);
        cluster.wait_for_log(member, "read the snapshot from the leader");
        assert!(cluster.request(0, "PUT", "/v2/keys/last", &format!("value={member}")).status < 300);
        cluster.wait_until_served(member);
        let last = cluster.request(member, "GET", "/v2/keys/last?quorum=true", "").json();
        assert_eq!(last["node"]["value"], member.to_string());
    }
}

#[test]
fn members_with_peer_auto_tls_form_a_cluster_and_one_without_data_can_return() {
    let mut cluster = Cluster::new(3, &["--peer-auto-tls", "--initial-cluster-state=auto"]).with_elections();
    cluster.nodes.iter_mut().for_each(|node| node.use_https_for_peers());
    cluster.bootstrap(&[0, 1, 2]);
    for instance in &cluster.nodes {
        wait_until("a write", || can_write(instance));
        assert!(instance.data_dir.join("fixtures/peer/cert.pem").exists());
    }
    cluster.destroy(2);
    cluster.spawn(2, &cluster.initial(&[0, 1, 2]), &[]);
    wait_until("a write", || can_write(&cluster.nodes[2]));
    cluster.wait_for_log(2, "joining the existing cluster");
}
