//! A v2 proxy while its cluster grows.

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{scratch, wait_for, wait_until};

use super::common::{endpoints, proxy};

#[test]
fn a_new_member_becomes_an_endpoint() {
    let scratch = scratch();
    let mut upstream = Cluster::new(1, &[]).with_elections().started();
    let flags = ["--proxy-refresh-interval", "200"];
    let (instance, server) = proxy("proxy", scratch.path(), &upstream.initial(&upstream.all()), &flags);
    let new = upstream.prepare_node();
    upstream.add(0, new);
    upstream.spawn(new, &upstream.initial(&[0, new]), &["--initial-cluster-state=existing"]);
    upstream.wait_until_served(new);
    let new_member = &upstream.nodes[new];
    wait_until("both endpoints", || {
        let mut found = endpoints(&instance);
        found.sort();
        let mut wanted = vec![upstream.nodes[0].client_url(), new_member.client_url()];
        wanted.sort();
        found == wanted
    });
    let file = wait_for("both in the file", || {
        let file = std::fs::read_to_string(instance.data_dir.join("proxy/cluster")).expect("the file");
        file.contains(&new_member.peer_url).then_some(file)
    });
    assert!(file.contains(&upstream.nodes[0].peer_url), "{file}");
    server.wait_for_log("proxy: updated peer urls in cluster file from");
}
