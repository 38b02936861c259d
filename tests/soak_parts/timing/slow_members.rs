//! Real members with a slow link or processor. On a busy machine, the healthy members would be slow as well.

use std::thread::sleep;
use std::time::{Duration, Instant};

use ringd_testkit::bench::control_group::ControlGroup;
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::v3::put_request;
use ringd_testkit::{LinkFault, Links, wait_until};

use crate::cluster::common::{SIGCONT, SIGSTOP};
use crate::replace::replacement::{Program, Replacement};

fn assert_named(cluster: &Cluster, member: usize, sick: usize, cause: &str) {
    let line = cluster.wait_for_log(member, "is slow because of");
    assert!(line.contains(&format!("member m{sick} ")) && line.contains(&format!("its {cause}:")), "{line}");
}

#[test]
fn a_leader_with_a_slow_link_hands_over_and_is_named() {
    let cluster = Cluster::new(3, &[]).with_elections().with_network();
    let links = Links::new(&cluster.net, Duration::from_millis(1));
    let cluster = cluster.started();
    let sick = cluster.leader();

    links.slow_down(sick, LinkFault::RoundTrip(Duration::from_millis(200)));

    let successor = cluster.wait_until_one_leads(&others(sick));
    cluster.wait_for_log(sick, "the link is slow; handing leadership over");
    assert_named(&cluster, successor, sick, "link");
}

#[test]
fn a_leader_with_a_processor_limit_hands_over_and_is_named() {
    let group = ControlGroup::with_processor(2).expect("a control group");
    let cluster = Cluster::new(3, &[]).with_elections().started();
    let sick = cluster.leader();
    let healthy = others(sick)[0];
    let client = cluster.grpc(healthy);

    std::fs::write(group.processes(), cluster.server(sick).pid().to_string()).expect("a running member");
    wait_until("the handover and the report", || {
        for _ in 0..100 {
            client.put("key", "value");
        }
        !cluster.says_it_leads(sick) && cluster.log(healthy).contains("is slow because of")
    });

    cluster.wait_for_log(sick, "the processor is busy or limited; handing leadership over");
    assert_named(&cluster, healthy, sick, "processor");
}

#[test]
fn a_stalling_etcd_gets_the_leadership_back_only_after_its_recovery() {
    const ETCD: usize = 2;
    let mut cluster = Replacement::new(3, &["--election-timeout=1000"]);
    cluster.start_etcd();
    others(ETCD).into_iter().for_each(|member| cluster.replace(member, Program::Ringd));
    cluster.wait_until_one_leads(&[ETCD]);

    cluster.hand_over_to(0);
    cluster.wait_until_one_leads(&[0]);
    let (term, begun) = (cluster.status(0).raft_term, Instant::now());
    while begun.elapsed() < Duration::from_secs(15) {
        sleep(Duration::from_millis(1500));
        cluster.signal(ETCD, SIGSTOP);
        cluster.try_call(1, &put_request("key", "value")).expect("a write without etcd");
        sleep(Duration::from_millis(1500));
        cluster.signal(ETCD, SIGCONT);
    }
    assert_eq!(cluster.status(0).raft_term, term);

    cluster.wait_until_one_leads(&[ETCD]);
}
