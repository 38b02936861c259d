//! A cluster that comes from etcd shows its clients no more than etcd did, unless flags say otherwise.

use ringd_messages::v3::*;
use ringd_testkit::{Client, HttpResponse, PATIENCE, wait_for, wait_until};

use super::replacement::Program::Ringd;
use super::replacement::{Replacement, Stage};
use super::single::single_etcd;

/// Adds root and a user who may read `secret`, with their names as passwords.
fn enable_auth(cluster: &mut Replacement) {
    for name in ["root", "reader"] {
        let user = AuthUserAddRequest { name: name.into(), password: name.into(), ..AuthUserAddRequest::default() };
        cluster.call_once(0, &user, "already exists");
        cluster.call_once(0, &AuthRoleAddRequest { name: name.into() }, "already exists");
        cluster.call(0, &AuthUserGrantRoleRequest { user: name.into(), role: name.into() });
    }
    let perm = Some(Permission { key: b"secret".into(), ..Permission::default() });
    cluster.call(0, &AuthRoleGrantPermissionRequest { name: "reader".into(), perm });

    let login = AuthenticateRequest { name: "root".into(), password: "root".into() };
    wait_until("auth", || {
        cluster.try_method::<HeadOnly>(0, Method::AuthEnable, &()).is_ok() || cluster.try_call(0, &login).is_ok()
    });
    cluster.login = Some(("root", "root"));
}

fn history(cluster: &Replacement, user: Option<&str>) -> HttpResponse {
    wait_for("the history", || {
        let mut header = String::new();
        if let Some(user) = user {
            let login = AuthenticateRequest { name: user.into(), password: user.into() };
            let AuthenticateResponse { token, .. } =
                cluster.try_call_with(0, Method::Authenticate, &[], &login).ok()?;
            header = format!("Authorization: {token}\r\n");
        }

        let mut client = Client::connect(cluster.nodes[0].address(), PATIENCE).expect("a connection");
        client.send(format!("GET /history?key=secret HTTP/1.1\r\nHost: localhost\r\n{header}\r\n"));
        Some(client.receive()).filter(|response| response.status < 500 && response.status != 429)
    })
}

fn restart_with(cluster: &mut Replacement, flags: &[&str]) {
    cluster.members[0].ringd_flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    cluster.replace(0, Ringd);
    cluster.wait_for_stage(0, Stage::TakenOver);
}

fn serves_v2(cluster: &Replacement) -> bool {
    cluster.insist(0, "GET", "/v2/keys/", "").status != 404
}

#[test]
fn the_v2_api_stays_off_and_only_root_reads_the_history() {
    let mut cluster = single_etcd(&[], false);
    enable_auth(&mut cluster);

    for _ in 0..2 {
        restart_with(&mut cluster, &[]);
        cluster.put(0, "secret", "a password");

        assert!(!serves_v2(&cluster));
        assert!(history(&cluster, Some("root")).text().contains("a password"));
        assert_eq!(history(&cluster, Some("reader")).status, 403);
    }

    restart_with(&mut cluster, &["--enable-v2", "--ringd-key-history=readers"]);
    assert!(serves_v2(&cluster));
    assert!(history(&cluster, Some("reader")).text().contains("a password"));
}

#[test]
fn forgotten_v2_keys_stay_hidden_in_the_trial_and_afterwards() {
    let mut cluster = single_etcd(&["--snapshot-count=2"], true);
    // etcd 3.6 has no v2 API.
    let has_keys = cluster.insist(0, "PUT", "/v2/keys/key", "value=1").status < 300;
    assert_eq!(has_keys, cluster.etcd.minor < 6);

    for (mode, stage) in [("manual", Stage::Trial), ("all", Stage::TakenOver), ("all", Stage::TakenOver)] {
        cluster.members[0].ringd_flags = vec![format!("--ringd-takeover={mode}")];
        cluster.replace(0, Ringd);
        cluster.wait_for_stage(0, stage);
        assert!(!serves_v2(&cluster));
        if has_keys {
            cluster.wait_for_log(0, "hidden keys of the v2 API: 1");
        }
    }
    assert_eq!(history(&cluster, None).status, 200, "without auth, all clients are root");

    restart_with(&mut cluster, &["--enable-v2"]);
    assert_eq!(cluster.insist(0, "GET", "/v2/keys/key", "").status == 200, has_keys);
}
