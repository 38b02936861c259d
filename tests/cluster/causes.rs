//! What the log says about elections that follow a timeout, and about a member that joins. See also `operation/incidents.rs`.

use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::wait_until;

use super::common::{SIGCONT, SIGSTOP};

fn wait_for_any_log(cluster: &Cluster, members: &[usize], text: &str) {
    wait_until(text, || members.iter().any(|member| cluster.log(*member).contains(text)));
}

#[test]
fn a_silent_leader_and_a_lost_quorum_are_logged() {
    let cluster = Cluster::new(3, &[]).with_elections().started();
    let leader = cluster.leader();
    cluster.signal(leader, SIGSTOP);
    wait_for_any_log(&cluster, &others(leader), "has been silent for an election timeout");

    let next = cluster.wait_until_one_leads(&others(leader));
    let voter = others(next).into_iter().find(|member| *member != leader).expect("a third member");
    cluster.signal(voter, SIGSTOP);
    cluster.wait_for_log(next, "stepping down as the leader, because this member has lost its quorum");
    others(next).into_iter().for_each(|member| cluster.signal(member, SIGCONT));
}

#[test]
fn a_new_member_does_not_log_the_changes_from_before_its_time() {
    let mut cluster = Cluster::new(2, &[]).with_elections().started();
    cluster.grpc(0).add_user("al").expect("a user");
    let new = cluster.prepare_node();
    cluster.add(0, new);
    cluster.spawn(new, &cluster.initial(&cluster.all()), &["--initial-cluster-state=existing"]);
    cluster.wait_until_served(new);

    let url = &cluster.nodes[new].peer_url;
    cluster.wait_for_log(0, &format!("with the peer URLs [{url:?}]; asked by a client at 127.0.0.1"));
    cluster.wait_for_log(1, &format!("with the peer URLs [{url:?}]; asked by a client through member m0"));
    cluster.wait_for_log(0, "to a voter; asked by the leader, because the member has caught up");
    assert!(!cluster.log(new).contains("added the v3 user"), "{}", cluster.log(new));
}
