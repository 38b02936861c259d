//! Members without data that join an etcd cluster.

use std::net::{TcpListener, TcpStream};
use std::thread;

use ringd_messages::v3::{MemberAddRequest, MemberRemoveRequest, RangeRequest};
use ringd_testkit::transport::join;
use ringd_testkit::v3::range_request;
use ringd_testkit::{free_port, wait_for, wait_until};

use super::replacement::Program::{Etcd, Ringd};
use super::replacement::{Replacement, Stage};

#[test]
fn an_added_member_follows_etcd_and_has_a_way_back() {
    let mut cluster = Replacement::new(1, &["--strict-reconfig-check=false", "--election-timeout=1000"]);
    cluster.start_etcd();
    cluster.put(0, "before", "1");

    let new = cluster.add_voter(0);
    cluster.start(new, Ringd);
    cluster.wait_for_log(new, "the way back is open");
    cluster.wait_for_stage(new, Stage::Trial);
    cluster.put(new, "after", "2");
    cluster.wait_for_equal_hashes();

    // etcd wouldn't send the acknowledged entries again.
    cluster.kill(new);
    let data_dir = cluster.nodes[new].data_dir.clone();
    cluster.nodes[new].data_dir.set_extension("empty");
    assert!(cluster.refused(new, Ringd).contains("has already been bootstrapped"));
    cluster.nodes[new].data_dir = data_dir;

    // Both programs continue with the directory that ringd has created.
    for program in [Ringd, Etcd] {
        cluster.start(new, program);
        cluster.put(new, "restarted", "3");
        cluster.wait_for_equal_hashes();
        cluster.kill(new);
    }

    cluster.start(new, Ringd);
    cluster.stop(0);
    cluster.start(0, Ringd);
    cluster.wait_for_stage(new, Stage::TakenOver);
    cluster.wait_for_equal_hashes();
    assert_eq!(cluster.get(new, "before").as_deref(), Some("1"));
}

#[test]
fn a_learner_follows_etcd_and_can_be_removed_again() {
    let mut cluster = Replacement::new(1, &["--strict-reconfig-check=false", "--election-timeout=1000"]);
    cluster.start_etcd();
    cluster.put(0, "before", "1");

    let new = cluster.prepare_member();
    let peer_urls = vec![cluster.nodes[new].peer_url.clone()];
    cluster.call_once(0, &MemberAddRequest { peer_urls, is_learner: true }, "already exists");
    cluster.nodes[new].flags.push("--initial-cluster-state=existing".to_owned());
    cluster.launch(new, Ringd);

    cluster.put(0, "after", "2");
    let read = RangeRequest { serializable: true, ..range_request("a", "z") };
    wait_until("both keys", || cluster.call(new, &read).count == 2);
    cluster.wait_for_log(new, "the keys equal those of etcd");

    cluster.call_once(0, &MemberRemoveRequest { id: cluster.id(new) }, "not found");
    cluster.wait_for_exit(new);
    cluster.put(0, "alone", "3");
}

/// A restarted etcd replays the changes of its members while it answers questions.
#[test]
fn a_member_joins_with_the_id_that_etcd_has_after_the_last_question() {
    let mut cluster = Replacement::new(1, &["--strict-reconfig-check=false", "--election-timeout=1000"]);
    let advertised = cluster.nodes[0].peer_url.replace("https://", "");
    let relay = wait_for("a free port", || TcpListener::bind(&advertised).ok());
    let etcd = format!("127.0.0.1:{}", free_port());
    cluster.members[0].etcd_flags.push(format!("--listen-peer-urls=https://{etcd}"));
    cluster.start_etcd();

    let new = cluster.add_learner(0);
    let peer_urls = vec![cluster.nodes[new].peer_url.clone()];
    let old = cluster.member_list(0).into_iter().find(|member| member.peer_urls == peer_urls).unwrap();
    cluster.launch(new, Ringd);
    let accept = move || relay.accept().unwrap().0;
    let forward = move |caller| TcpStream::connect(&etcd).and_then(|server| join(caller, server)).ok();
    forward(accept());

    let second_question = accept();
    cluster.call_once(0, &MemberRemoveRequest { id: old.id }, "not found");
    // Within the same second, etcd would choose the removed ID again.
    let add = MemberAddRequest { peer_urls, is_learner: true };
    wait_until("another ID", || cluster.try_call(0, &add).is_ok());
    forward(second_question);
    thread::spawn(move || {
        loop {
            forward(accept());
        }
    });

    cluster.wait_for_log(new, "the keys equal those of etcd");
    assert_ne!(cluster.id(new), old.id);
}

#[test]
fn a_member_that_has_started_before_etcd_explains_how_to_join() {
    let mut cluster = Replacement::new(2, &["--election-timeout=1000"]);
    cluster.launch(0, Ringd);
    cluster.wait_for_log(0, "recovered");
    cluster.launch(1, Etcd);
    cluster.wait_for_log(0, "move its data directory away, and start it with --initial-cluster-state existing");

    cluster.stop(0);
    cluster.nodes[0].data_dir.set_extension("new");
    cluster.nodes[0].flags.push("--initial-cluster-state=existing".to_owned());
    cluster.start(0, Ringd);
    cluster.wait_for_stage(0, Stage::Trial);
    cluster.put(0, "key", "value");
    cluster.wait_for_equal_hashes();
}

#[test]
fn a_first_member_without_its_data_founds_no_cluster_beside_etcd() {
    let mut cluster = Replacement::new(1, &["--strict-reconfig-check=false", "--election-timeout=1000"]);
    cluster.start_etcd();
    let second = cluster.add_voter(0);
    cluster.start(second, Etcd);

    cluster.destroy(0);
    cluster.members[0].ringd_flags = vec![format!("--initial-cluster={}", cluster.initial(&[0]))];
    assert!(cluster.refused(0, Ringd).contains("has already been bootstrapped"));
}
