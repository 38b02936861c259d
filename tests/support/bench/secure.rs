//! Mutual TLS for a cluster that hasn't been started.

use std::net::SocketAddr;

use super::cluster::tls_flags;
use crate::authority::{CertificateFiles, CertificateOptions};
use crate::cluster::Cluster;
use crate::free_port;

/// Sets up mutual TLS between the members, as kubeadm does. Each new connection then needs a handshake.
pub fn secure_peers(cluster: &mut Cluster) -> CertificateFiles {
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.address().ip().to_string()).collect();
    let hosts: Vec<&str> = addresses.iter().map(String::as_str).chain(["127.0.0.1"]).collect();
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

/// Gives each member a second URL for clients.
pub fn secure_clients(cluster: &mut Cluster, certificates: &CertificateFiles) -> Vec<SocketAddr> {
    cluster.flags.extend(tls_flags(certificates, ""));

    let mut addresses = Vec::new();
    for node in &mut cluster.nodes {
        let address = SocketAddr::new(node.address().ip(), free_port());
        let flag = format!("--listen-client-urls={},https://{address}", node.server_url());
        node.flags.push(flag);
        addresses.push(address);
    }
    addresses
}
