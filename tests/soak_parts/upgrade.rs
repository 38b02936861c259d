//! A rolling upgrade under load, in which members of both versions lead.
//!
//! `UPGRADE_FROM` is the path of an older `ringd`, which the members run at first. Without it, they run this version, so the
//! test is a rolling restart. To test an upgrade: `UPGRADE_FROM=/path/to/ringd cargo test --test cluster upgrade`.

use std::path::PathBuf;

use ringd_storage::payload::FormatLevel;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::{wait_for, wait_until};

use crate::cluster::common::{SIGCONT, SIGSTOP, SOME};
use crate::cluster::load::Load;

/// Writes a key by the v3 API. Returns the status and the body, or `None` if there is no response.
fn put_v3(cluster: &Cluster, member: usize) -> Option<(u16, String)> {
    let response = cluster.post_json(member, "/v3/kv/put", r#"{"key":"YQ==","value":"YQ=="}"#)?;
    Some((response.status, response.text()))
}

/// Checks that no member has exited or logged an error.
fn assert_all_run(cluster: &Cluster) {
    for member in cluster.running() {
        let has_exited = cluster.server(member).has_exited();
        let log = cluster.log(member);
        assert!(!has_exited, "m{member} has exited: {log}");
        assert!(!log.contains(" ERROR "), "m{member} has logged an error: {log}");
    }
}

/// Pauses leaders until one of `members` is elected.
fn make_lead(cluster: &Cluster, members: &[usize], load: &Load) {
    loop {
        let leader = cluster.leader();
        assert_all_run(cluster);
        if members.contains(&leader) {
            return load.wait_for_writes(SOME);
        }
        let others: Vec<usize> = (0..cluster.nodes.len()).filter(|&member| member != leader).collect();
        cluster.signal(leader, SIGSTOP);
        cluster.wait_until_one_leads(&others);
        cluster.signal(leader, SIGCONT);
        load.wait_for_writes(SOME);
    }
}

#[test]
fn a_rolling_upgrade_loses_no_writes() {
    let old = std::env::var_os("UPGRADE_FROM").map(PathBuf::from);
    let mut cluster = Cluster::new(3, &["--snapshot-count=300"]).with_elections();
    let new = cluster.nodes[0].program.clone();
    if let Some(old) = &old {
        cluster.nodes.iter_mut().for_each(|node| node.program.clone_from(old));
    }
    cluster.bootstrap(&[0, 1, 2]);
    let has_v3 = put_v3(&cluster, 0).is_some_and(|(status, _)| status == 200);
    let load = Load::start(cluster.addresses());
    let level = |cluster: &Cluster| cluster.metric(2, "ringd_format_level");
    let current = f64::from(FormatLevel::CURRENT.get());
    let mut old_level = current;
    for member in 0..3 {
        load.wait_for_writes(SOME);
        assert_all_run(&cluster);
        old_level = level(&cluster);
        cluster.stop(member);
        // Writes that the member must receive after its restart.
        load.wait_for_writes(5 * SOME);
        cluster.nodes[member].program.clone_from(&new);
        cluster.restart(member);
        cluster.wait_until_served(member);
        let (upgraded, older): (Vec<usize>, Vec<usize>) = (0..3).partition(|&other| other <= member);
        for leaders in [&older, &upgraded] {
            if !leaders.is_empty() {
                make_lead(&cluster, leaders, &load);
            }
            if has_v3 || older.is_empty() {
                let put = |member| put_v3(&cluster, member).is_some_and(|(status, _)| status == 200);
                (0..3).for_each(|member| wait_until("a v3 write", || put(member)));
                continue;
            }
            let (status, error) = put_v3(&cluster, member).expect("a response");
            assert!(status == 503 && error.contains("not capable: member m"), "{status}: {error}");
        }
    }
    load.finish_and_check(&cluster);
    assert_all_run(&cluster);
    wait_until("the current format level", || level(&cluster) == current);
    if let Some(old) = old.filter(|_| old_level != current) {
        // After all members are upgraded, none can return to a version with a lower level.
        cluster.stop(2);
        cluster.nodes[2].program = old;
        cluster.restart(2);
        let log = wait_for("the old version to exit or to be refused", || {
            let log = cluster.log(2);
            let is_refused = log.contains("protocol version mismatch");
            (is_refused || cluster.server(2).has_exited()).then_some(log)
        });
        println!("the old version says: {log}");
    }
}
