//! Trials in which all members run ringd, and `ringctl takeover`.

use ringd_messages::v3::*;
use ringd_testkit::v3::{put_request, range_request};
use ringd_testkit::wait_until;

use super::replacement::Program::{Etcd, Ringd};
use super::replacement::{Replacement, Stage};

fn start_cluster(members: usize) -> Replacement {
    let mut cluster = Replacement::new(members, &["--election-timeout=1000", "--strict-reconfig-check=false"]);
    cluster.is_manual = true;
    if cluster.etcd.minor < 6 {
        cluster.flags.push("--enable-v2=true".to_owned());
    }
    cluster.start_etcd();
    cluster
}

/// Changes keys of both APIs, leases, users and roles.
fn change(cluster: &Replacement, member: usize, round: i64) {
    let (name, lease) = (format!("name{round}"), round + 1);
    cluster.call_once(member, &LeaseGrantRequest { id: lease, ttl: 9000 + round }, "already exists");
    cluster.call(member, &PutRequest { lease, ..put_request(&name, "value") });

    let user = AuthUserAddRequest { name: name.clone(), password: name.clone(), ..Default::default() };
    let perm = Permission { perm_type: PermissionType::Read.into(), key: name.clone().into(), range_end: Vec::new() };
    cluster.call_once(member, &user, "already exists");
    cluster.call_once(member, &AuthRoleAddRequest { name: name.clone() }, "already exists");
    cluster.call(member, &AuthRoleGrantPermissionRequest { name: name.clone(), perm: Some(perm) });
    cluster.call(member, &AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() });

    if cluster.etcd.minor < 6 {
        cluster.insist(member, "PUT", &format!("/v2/keys/dir/{name}"), "value=1");
        // etcd 3.4 accepts this, and 3.5 answers with status 500.
        cluster.request(member, "PUT", "/v2/keys/dir", "dir=true&prevExist=true");
    }
}

fn describe(cluster: &Replacement, member: usize) -> Vec<String> {
    let mut lines = vec![format!("{:?}", cluster.call(member, &range_request("\0", "\0")).kvs)];
    lines.push(format!("{:?}", cluster.member_list(member)));

    for LeaseStatus { id } in cluster.method::<LeaseLeasesResponse>(member, Method::LeaseLeases, &()).leases {
        let lease = cluster.call(member, &LeaseTimeToLiveRequest { id, keys: true });
        lines.push(format!("lease {id}: {} {:?}", lease.granted_ttl, lease.keys));
    }
    for name in cluster.method::<AuthUserListResponse>(member, Method::UserList, &()).users {
        let user: AuthUserGetResponse =
            cluster.method(member, Method::UserGet, &AuthUserGetRequest { name: name.clone() });
        for role in user.roles.into_iter().filter(|role| role != "root") {
            let request = AuthRoleGetRequest { role };
            let permissions = cluster.method::<AuthRoleGetResponse>(member, Method::RoleGet, &request).perm;
            lines.push(format!("user {name}: {} {permissions:?}", request.role));
        }
    }
    if cluster.etcd.minor < 6 {
        lines.push(
            cluster.insist(member, "GET", "/v2/keys?recursive=true&sorted=true&quorum=true", "").json().to_string(),
        );
    }

    lines.sort();
    lines
}

/// Adds a member as a learner, and promotes it. Both requests go to a follower.
fn add_member(cluster: &mut Replacement, follower: usize) -> usize {
    let new = cluster.add_learner(follower);
    cluster.launch(new, Ringd);
    let id = cluster.id(new);
    wait_until("the promotion", || {
        let _ = cluster.try_call(follower, &MemberPromoteRequest { id });
        cluster.member_list(follower).iter().all(|member| !member.is_learner)
    });
    cluster.wait_for_reads(new);
    new
}

#[test]
fn etcd_continues_after_all_members_have_run_ringd() {
    let mut cluster = start_cluster(3);
    change(&cluster, 0, 0);

    // The logs of the other members begin after the entries that the last one misses.
    cluster.stop(2);
    change(&cluster, 0, 1);
    (0..2).for_each(|member| cluster.stop(member));
    (0..3).for_each(|member| cluster.launch(member, Ringd));
    cluster.wait_for_log(2, "received database snapshot");

    for member in 0..3 {
        cluster.hand_over_to(member);
        change(&cluster, (member + 1) % 3, 2 + member as i64);
    }

    let new = add_member(&mut cluster, 0);
    cluster.call_once(new, &MemberRemoveRequest { id: cluster.id(1) }, "not found");
    cluster.wait_for_exit(1);

    let members = cluster.running();
    cluster.method::<()>(0, Method::Defragment, &());
    members.iter().for_each(|&member| cluster.kill(member));
    members.iter().for_each(|&member| cluster.launch(member, Ringd));
    change(&cluster, new, 5);
    cluster.take_over(0, &["--dry-run"], Ok("equal states"));
    let expected = describe(&cluster, 0);

    members.iter().for_each(|&member| cluster.kill(member));
    members.iter().for_each(|&member| cluster.launch(member, Etcd));
    for &member in &members {
        assert_eq!(describe(&cluster, member), expected, "m{member}");
    }
    cluster.wait_for_equal_hashes();

    // etcd accepts the passwords that ringd has stored.
    cluster.add_users(&["root"]);
    cluster.enable_auth();
    cluster.token(new, "name5", "name5");
}

#[test]
fn a_single_member_takes_over_when_root_confirms_it() {
    let mut cluster = start_cluster(1);
    cluster.add_users(&["root", "al"]);
    cluster.enable_auth();

    cluster.replace(0, Ringd);
    change(&cluster, 0, 0);
    cluster.take_over(0, &["--user=al:al", "--yes"], Err("root"));
    cluster.take_over(0, &["--user=root:root", "--dry-run"], Ok("the data fits the quota"));
    cluster.take_over(0, &["--user=root:root"], Err("Add --yes"));
    cluster.take_over(0, &["--user=root:root", "--yes", "--force", "etcd"], Err("etcd"));

    let expected = describe(&cluster, 0);
    cluster.kill(0);
    cluster.start(0, Etcd);
    assert_eq!(describe(&cluster, 0), expected);

    cluster.replace(0, Ringd);
    cluster.take_over(0, &["--user=root:root", "--yes"], Ok("the way back is closed"));
    cluster.kill(0);
    cluster.refused(0, Etcd);
    cluster.start(0, Ringd);
    assert_eq!(describe(&cluster, 0), expected);
}

#[test]
fn the_setting_of_one_member_applies_to_all() {
    let mut cluster = Replacement::new(2, &["--election-timeout=1000"]);
    cluster.members[1].ringd_flags.push("--ringd-takeover=manual".to_owned());
    cluster.start_etcd();
    cluster.replace(1, Ringd);
    cluster.replace(0, Ringd);

    cluster.hand_over_to(0);
    for _ in 0..2 {
        cluster.take_over(0, &["--dry-run"], Ok("equal states"));
    }
    cluster.put(0, "key", "value");
    assert_eq!([0, 1].map(|member| cluster.stage(member)), [Some(Stage::Trial); 2]);

    cluster.take_over(1, &["--yes"], Ok("the way back is closed"));
    cluster.wait_for_stage(0, Stage::TakenOver);
}
