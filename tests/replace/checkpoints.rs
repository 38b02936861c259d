//! Checkpoints, which rewrite etcd's database during a trial, and the comparison of hashes before them.

use std::path::Path;

use ringd_messages::v3::*;
use ringd_testkit::v3::{delete_request, put_request, range_request, revision};
use ringd_testkit::{wait_for, wait_until};

use super::replacement::Program::{Etcd, Ringd};
use super::replacement::{Replacement, Stage};
use super::tools::run_tools;

const SAVED: &str = "saved a checkpoint for etcd at index ";
/// The member that runs both programs.
const TRIED: usize = 2;

fn start_cluster() -> Replacement {
    let mut cluster = Replacement::new(3, &["--strict-reconfig-check=false"]);
    if cluster.etcd.minor < 6 {
        cluster.flags.push("--enable-v2=true".to_owned());
    }
    cluster.members[TRIED].ringd_flags.push("--snapshot-count=3".to_owned());
    cluster.start_etcd();
    cluster
}

/// Adds a learner that never starts, and returns its ID.
fn add_learner(cluster: &Replacement) -> u64 {
    let peer_urls = vec![format!("https://127.0.0.1:{}", ringd_testkit::free_port())];
    wait_for("the learner", || {
        let _ = cluster.try_call(0, &MemberAddRequest { peer_urls: peer_urls.clone(), is_learner: true });
        cluster.member_list(0).iter().find(|member| member.peer_urls == peer_urls).map(|member| member.id)
    })
}

fn remove_member(cluster: &Replacement, id: u64) {
    wait_until("the removal", || {
        let _ = cluster.try_method::<HeadOnly>(0, Method::MemberRemove, &MemberRemoveRequest { id });
        cluster.member_list(0).iter().all(|member| member.id != id)
    });
}

/// Changes keys of both APIs, leases, users and roles.
fn change(cluster: &Replacement, round: i64) {
    let (name, lease) = (format!("name{round}"), round + 1);
    cluster.call_once(0, &LeaseGrantRequest { id: lease, ttl: 9000 + round }, "already exists");
    cluster.call(0, &PutRequest { lease, ..put_request(&name, &"long".repeat(2000)) });
    cluster.put(TRIED, "short", &name);
    if round % 4 == 1 {
        let revision = revision(&cluster.call(0, &delete_request("short", "")).header);
        cluster.call_once(0, &CompactionRequest { revision, physical: true }, "compacted");
    }

    if round < 2 {
        let user = AuthUserAddRequest { name: name.clone(), password: "secret".into(), ..Default::default() };
        cluster.call_once(0, &user, "already exists");
        cluster.call_once(0, &AuthRoleAddRequest { name: name.clone() }, "already exists");
        cluster.call(0, &AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() });
    }

    if cluster.etcd.minor < 6 {
        cluster.insist(0, "PUT", &format!("/v2/keys/dir/{name}"), "value=%22%5C%0A%C3%BC%3C&ttl=9000");
        cluster.insist(0, "PUT", &format!("/v2/keys/empty/{name}"), "dir=true");
        cluster.insist(0, "PUT", "/v2/keys/_hidden", &format!("value={name}"));
    }
    if cluster.etcd.minor < 6 && round < 2 {
        let role = format!(r#"{{"role":"{name}","permissions":{{"kv":{{"read":["/dir/*"]}}}}}}"#);
        cluster.insist(0, "PUT", &format!("/v2/auth/roles/{name}"), &role);
        let user = format!(r#"{{"user":"{name}","password":"secret","roles":["{name}"]}}"#);
        cluster.insist(0, "PUT", &format!("/v2/auth/users/{name}"), &user);
    }
}

/// Writes until a checkpoint has all earlier entries.
fn wait_for_checkpoint(cluster: &Replacement) {
    let wanted = cluster.status(0).raft_index;
    wait_until("a checkpoint", || {
        let log = cluster.log(TRIED);
        let digits = log.rsplit_once(SAVED).and_then(|(_, rest)| rest.split(|c: char| !c.is_ascii_digit()).next());
        let saved = digits.and_then(|digits| digits.parse().ok()).unwrap_or(0);
        if saved < wanted && cluster.status(0).raft_index < wanted + 3 {
            cluster.call(0, &delete_request("missing", ""));
        }
        saved >= wanted
    });
}

/// The parts of a member's state that etcd's hash omits.
fn describe(cluster: &Replacement, member: usize) -> String {
    let keys = cluster.call(member, &RangeRequest { keys_only: true, ..range_request("\0", "\0") }).kvs;
    let mut leases = cluster.method::<LeaseLeasesResponse>(member, Method::LeaseLeases, &()).leases;
    leases.sort_by_key(|lease| lease.id);
    let alarms = cluster.call(member, &AlarmRequest::default()).alarms;
    let roles = ["name0", "name1"].map(|name| {
        cluster.method::<AuthUserGetResponse>(member, Method::UserGet, &AuthUserGetRequest { name: name.into() }).roles
    });
    let mut text = format!("{}\n{leases:?}\n{alarms:?}\n{roles:?}\n{:?}", keys.len(), cluster.member_list(member));

    if cluster.etcd.minor < 6 {
        for path in ["keys?recursive=true&sorted=true", "keys/_hidden", "auth/users"] {
            let response = cluster.insist(member, "GET", &format!("/v2/{path}"), "");
            let body = response.text();
            assert!(body.contains("name"), "{body}");
            let timeless: Vec<_> = body.split(',').filter(|field| !field.starts_with("\"ttl\"")).collect();
            text += &format!("\n{:?} {}", response.header("X-Etcd-Index"), timeless.join(","));
        }
    }
    text
}

fn assert_equal(cluster: &Replacement) {
    cluster.wait_for_equal_hashes();

    // A write that has timed out may still be applied.
    let (expected, found) = wait_for("a steady state", || {
        let (before, found) = (describe(cluster, 0), describe(cluster, TRIED));
        (before == describe(cluster, 0)).then_some((before, found))
    });
    assert_eq!(found, expected);
}

#[test]
fn etcd_starts_with_the_same_state_after_ten_checkpoints() {
    let mut cluster = start_cluster();
    remove_member(&cluster, add_learner(&cluster));
    change(&cluster, 0);

    // ringd imports a v2 store that etcd has saved, with its events.
    cluster.members[TRIED].etcd_flags.push("--snapshot-count=5".to_owned());
    cluster.replace(TRIED, Etcd);
    cluster.replace(TRIED, Ringd);
    if cluster.etcd.minor < 6 {
        let first = |member| cluster.insist(member, "GET", "/v2/keys/_hidden?wait=true&waitIndex=1", "").json();
        assert_eq!(first(TRIED), first(0));
    }

    let learner = add_learner(&cluster);
    for round in 1..=10 {
        change(&cluster, round);
        wait_for_checkpoint(&cluster);
    }
    let alarm = AlarmRequest { action: 1, member_id: cluster.id(0), alarm: AlarmType::NoSpace.into() };
    cluster.call(0, &alarm);
    wait_for_checkpoint(&cluster);

    let files = cluster.nodes[TRIED].data_dir.join("member/snap");
    wait_until("only the database and one .snap file", || std::fs::read_dir(&files).unwrap().count() == 2);
    for program in [Ringd, Etcd] {
        cluster.kill(TRIED);
        cluster.start(TRIED, program);
        assert_equal(&cluster);
    }

    // etcd can change all that ringd has written.
    cluster.call(0, &AlarmRequest { action: 2, ..alarm });
    remove_member(&cluster, learner);
    cluster.call_once(0, &LeaseRevokeRequest { id: 3 }, "not found");
    change(&cluster, 13);
    assert_equal(&cluster);

    // Members that have imported different files have equal states after the takeover.
    cluster.hand_over_to(0);
    for member in [TRIED, 1, 0] {
        cluster.members[member].ringd_flags = vec!["--corrupt-check-time=500ms".to_owned()];
        cluster.replace(member, Ringd);
    }

    let comparisons = || cluster.log(0).matches("the compared members have equal states").count();
    let earlier = comparisons();
    wait_until("a comparison that has begun after the last start", || comparisons() > earlier + 1);
    assert!(!cluster.log(0).contains(" differ "));
}

/// Replaces all occurrences of a text in a file, and returns the new content.
pub(super) fn replace_in(file: &Path, old: &str, new: &str) -> Vec<u8> {
    let mut bytes = std::fs::read(file).unwrap();
    let found: Vec<_> = (0..bytes.len()).filter(|&at| bytes[at..].starts_with(old.as_bytes())).collect();
    assert!(!found.is_empty(), "{old} is in the file");

    found.into_iter().for_each(|at| bytes[at..at + old.len()].copy_from_slice(new.as_bytes()));
    std::fs::write(file, &bytes).unwrap();
    bytes
}

#[test]
fn a_member_with_a_different_hash_only_votes_and_keeps_the_database() {
    let mut cluster = start_cluster();
    cluster.put(TRIED, "key", "the right value");
    cluster.stop(TRIED);
    let database = cluster.nodes[TRIED].data_dir.join("member/snap/db");
    let damaged = replace_in(&database, "the right value", "the wrong value");

    cluster.launch(TRIED, Ringd);
    cluster.wait_for_stage(TRIED, Stage::Differs);
    cluster.wait_for_log(TRIED, "start etcd again");
    assert!(cluster.try_call(TRIED, &range_request("key", "")).is_err());

    // A liveness probe doesn't restart the member, and a restart needs no etcd to know the difference.
    assert_eq!(cluster.request(TRIED, "GET", "/health?serializable=true", "").status, 200);
    (0..3).for_each(|member| cluster.kill(member));
    cluster.launch(TRIED, Ringd);
    cluster.wait_for_stage(TRIED, Stage::Differs);
    (0..2).for_each(|member| cluster.launch(member, Etcd));

    // The quorum for this write needs ringd.
    cluster.hand_over_to(0);
    cluster.kill(1);
    cluster.put(0, "later", "kept");
    cluster.kill(TRIED);
    assert!(std::fs::read(&database).unwrap() == damaged, "the database was rewritten");

    replace_in(&database, "the wrong value", "the right value");
    cluster.start(TRIED, Etcd);
    cluster.wait_for_equal_hashes();
}

#[test]
fn no_tool_of_etcd_keeps_a_member_that_differs_from_starting() {
    let mut cluster = start_cluster();
    cluster.put(TRIED, "key", "the right value");
    cluster.stop(TRIED);
    replace_in(&cluster.nodes[TRIED].data_dir.join("member/snap/db"), "the right value", "the wrong value");

    cluster.launch(TRIED, Ringd);
    cluster.wait_for_stage(TRIED, Stage::Differs);
    run_tools(&mut cluster, TRIED, |cluster| cluster.wait_for_stage(TRIED, Stage::Differs));
}

#[test]
fn defrag_shrinks_the_database_and_time_keeps_it_recent() {
    let mut cluster = Replacement::new(1, &["--election-timeout=1000"]);
    cluster.is_manual = true;
    cluster.start_etcd();
    (0..4).for_each(|_| _ = cluster.put(0, "long", &"x".repeat(1 << 20)));
    cluster.replace(0, Ringd);

    let database = cluster.nodes[0].data_dir.join("member/snap/db");
    cluster.call(0, &delete_request("long", ""));
    let revision = cluster.put(0, "short", "1");
    cluster.call_once(0, &CompactionRequest { revision, physical: true }, "compacted");
    cluster.method::<()>(0, Method::Defragment, &());
    assert!(database.metadata().unwrap().len() < 1 << 20);

    cluster.put(0, "short", "the last write");
    wait_until("a checkpoint", || {
        String::from_utf8_lossy(&std::fs::read(&database).unwrap()).contains("the last write")
    });
}

#[test]
fn compactions_cause_no_scans_of_etcd() {
    let mut cluster = Replacement::new(2, &["--election-timeout=1000"]);
    cluster.start_etcd();
    cluster.put(0, "key", "value");
    cluster.replace(1, Ringd);
    cluster.wait_for_log(1, "the keys equal those of etcd");

    let compact = || {
        let revision = cluster.put(0, "key", "value");
        cluster.call_once(0, &CompactionRequest { revision, physical: true }, "compacted");
    };
    (0..5).for_each(|_| compact());
    if cluster.etcd.minor > 4 {
        wait_until("a comparison of a stored hash", || {
            compact();
            cluster.log(1).contains("the compaction at revision")
        });
    }

    // Without a stored hash, only a checkpoint needs a scan.
    cluster.method::<()>(1, Method::Defragment, &());
    let log = cluster.log(1);
    let (scans, checkpoints) = (log.matches("the keys equal those of etcd").count(), log.matches(SAVED).count());
    assert!(scans <= 1 + checkpoints, "{log}");
}

#[test]
fn the_hashes_at_the_revisions_of_compactions_equal_those_of_etcd() {
    let mut cluster = Replacement::new(2, &["--election-timeout=1000"]);
    cluster.start_etcd();
    cluster.put(0, "lasting", "value");
    cluster.replace(1, Ringd);

    let revisions = [0, 1, 2, 3].map(|round| {
        cluster.put(0, "changed", "value");
        let put = cluster.put(0, "deleted", "value");
        let revision =
            if round % 2 == 0 { put } else { revision(&cluster.call(0, &delete_request("deleted", "")).header) };
        cluster.call_once(0, &CompactionRequest { revision, physical: true }, "compacted");
        revision
    });

    // etcd stores the hash of a compaction before it begins the next one. 3.4 stores none.
    cluster.wait_for_reads(1);
    for &revision in &revisions[..3] {
        let [expected, found] = [0, 1].map(|member| {
            let response = cluster.try_call(member, &HashKVRequest { revision });
            response.map(|found| (found.hash, found.compact_revision)).map_err(|error| error.code)
        });
        assert_eq!(found, expected, "revision {revision}");
    }
}
