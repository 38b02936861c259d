//! What operators see of a member whose file system is frozen.

use ringd_messages::v3::Method;
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::v3::put_request;
use ringd_testkit::{Frozen, wait_until};

use crate::tools::common::ringctl_with;

pub const SICK: usize = 0;
pub const HEALTHY: usize = 1;
const HANDOVERS: &str = "ringd_slow_leader_handovers_total";

pub fn start(leader: usize, flags: &[&str]) -> Cluster {
    // Long enough that a busy machine causes no election. Clients move after two timeouts.
    let cluster = Cluster::new(3, &[&["--election-timeout=3000"], flags].concat()).on_loop_disks().started();
    cluster.move_leader(leader);
    cluster.wait_until_served(SICK);
    cluster
}

pub fn wait_until_moving(cluster: &Cluster, is_moving: bool) {
    wait_until("a change of the availability", || cluster.metric(SICK, "ringd_unavailable") == f64::from(is_moving));
}

/// Lets the sick member miss a write, and waits until it moves its clients.
pub fn stall(cluster: &Cluster) -> Frozen {
    let frozen = cluster.nodes[SICK].freeze();
    cluster.grpc(HEALTHY).put("key", "missed");
    wait_until_moving(cluster, true);
    frozen
}

pub fn recover(cluster: &Cluster, frozen: Frozen) {
    drop(frozen);
    wait_until_moving(cluster, false);
}

/// The name and the labels of a metric about the disk of the sick member.
fn disk_series(cluster: &Cluster, metric: &str) -> String {
    let id = cluster.member_id(HEALTHY, "m0").expect("a member");
    format!(r#"{metric}{{cause="disk",member="{id}",name="m0"}}"#)
}

#[test]
fn a_slow_leader_hands_over_and_all_members_name_it() {
    let cluster = start(SICK, &[]);
    let slow = disk_series(&cluster, "ringd_member_slow");
    let frozen = stall(&cluster);

    cluster.wait_until_one_leads(&others(SICK));
    cluster.wait_for_log(SICK, "handing leadership over");
    cluster.wait_for_log(SICK, "this member moves its clients");
    assert!(cluster.metric(SICK, HANDOVERS) >= 1.0);

    let id = cluster.member_id(HEALTHY, "m0").expect("a member");
    for member in cluster.all() {
        cluster.wait_for_log(member, &format!("member m0 ({id}) is slow because of its disk"));
        wait_until("the gauge", || cluster.metric(member, &slow) == 1.0);
        assert!(cluster.metric(member, &disk_series(&cluster, "ringd_member_delay_seconds")) > 0.0);
    }

    let top = ringctl_with(&cluster.nodes[SICK], "3", &["top", "--once"]);
    assert!(top.contains("Member m0 is slow because of its disk, and moves its clients"), "{top}");
    let top = ringctl_with(&cluster.nodes[SICK], "2", &["top", "--once", "--json"]);
    let row = &serde_json::from_str::<serde_json::Value>(&top).expect("JSON")["members"][SICK];
    assert!(row["slow"] == "disk" && row["unavailable"] == true, "{top}");

    recover(&cluster, frozen);
    wait_until("the end of the report", || cluster.metric(HEALTHY, &slow) == 0.0);
}

#[test]
fn a_flag_keeps_a_slow_leader() {
    let cluster = start(SICK, &["--ringd-slow-leader-handover=false"]);
    let (client, slow) = (cluster.grpc(HEALTHY), disk_series(&cluster, "ringd_member_slow"));
    let _frozen = cluster.nodes[SICK].freeze();
    let _write = client.start(Method::Put, &[], &put_request("key", "missed"), true);

    // A stall causes a handover long before this report.
    wait_until("the gauge", || cluster.metric(SICK, &slow) == 1.0);

    assert!(cluster.says_it_leads(SICK));
    assert_eq!(cluster.metric(SICK, HANDOVERS), 0.0);
}
