//! Members on hosts with several addresses.

use ringd_testkit::authority::{CertificateFiles, CertificateOptions};
use ringd_testkit::cluster::Cluster;

use super::common::mutual_flags;

#[test]
fn members_connect_from_the_secondary_address_in_their_certificate() {
    let files = CertificateFiles::new();
    let mut cluster = Cluster::new(2, &["--feature-gates=SetMemberLocalAddr=true"]).with_network();
    for member in cluster.all() {
        let (name, address) = (format!("m{member}"), cluster.net.add_address(member).to_string());
        files.authority.issue(&files.path(&name), &CertificateOptions { hosts: &[&address], ..Default::default() });

        let node = &mut cluster.nodes[member];
        node.peer_url = format!("https://{address}:{}", node.peer_port);
        node.flags = mutual_flags(&files, "peer-", &name);
    }

    let cluster = cluster.started();
    for member in cluster.all() {
        assert!(!cluster.log(member).contains("certificate is valid for"));
        let feature = r#"etcd_server_feature_enabled{name="SetMemberLocalAddr",stage="ALPHA"}"#;
        assert_eq!(cluster.metric(member, feature), 1.0);
    }
}
