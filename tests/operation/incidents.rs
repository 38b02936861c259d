//! The lines of the log that explain an incident.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::{HttpResponse, Instance, free_port};
use serde_json::{Value, json};

use super::common::stop;

const ANYBODY: &str = r#"a client at 127.0.0.1 with "tool/1" through member default ("#;
const ROOT: &str = r#"the user "root" at 127.0.0.1 with "tool/1" through member default ("#;
const PASSWORD: &str = "s3cret-1";

/// Sends JSON on a new connection. `proof` is a token, or the result of [`basic`].
fn send(instance: &Instance, proof: &str, request: &str, body: &Value) -> HttpResponse {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let proof = if proof.is_empty() { String::new() } else { format!("Authorization: {proof}\r\n") };
    let headers =
        format!("{proof}User-Agent: tool/1\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());

    let mut client = instance.connect();
    client.send(format!("{request} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n{body}"));
    client.receive()
}

fn change(instance: &Instance, proof: &str, request: &str, body: &Value) -> HttpResponse {
    let response = send(instance, proof, request, body);
    assert!(response.status < 300, "{request}: {}", response.text());
    response
}

fn refuse(instance: &Instance, proof: &str, request: &str, body: &Value) {
    assert!(send(instance, proof, request, body).status >= 400, "{request}");
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

fn add_v2_user(instance: &Instance, name: &str) {
    change(instance, "", &format!("PUT /v2/auth/users/{name}"), &json!({"user": name, "password": PASSWORD}));
}

/// Checks that the log has exactly these changes, each with the beginning of who asked, and no secret.
fn assert_changes(log: &str, expected: &[(&str, &str)]) {
    let lines = log.lines().filter_map(|line| line.split_once(" INFO ")?.1.split_once("; asked by "));
    let lines: Vec<_> = lines.collect();
    let is_same = |(line, wanted): (&(&str, &str), &(&str, &str))| line.0 == wanted.0 && line.1.starts_with(wanted.1);
    assert!(lines.len() == expected.len() && lines.iter().zip(expected).all(is_same), "{lines:#?}");
    assert!(!log.contains("s3cret") && !log.contains("$2a$"), "{log}");
}

#[test]
fn changes_of_v3_users_are_logged_once_with_their_client() {
    let instance = Instance::new();
    let server = instance.start();
    let post = |proof: &str, path: &str, body| change(&instance, proof, &format!("POST /v3/auth/{path}"), &body);
    post("", "user/add", json!({"name": "root", "password": PASSWORD}));
    refuse(&instance, "", "POST /v3/auth/user/add", &json!({"name": "root", "password": PASSWORD}));
    post("", "user/grant", json!({"user": "root", "role": "root"}));
    post("", "enable", json!({}));

    let token = instance.grpc().log_in("root", PASSWORD).expect("a login");
    let forged = format!("a\n\u{1b}[2J INFO stopped{}", "x".repeat(50_000));
    post(&token, "role/add", json!({"name": forged}));
    post(&token, "role/add", json!({"name": "r"}));
    post(&token, "role/grant", json!({"name": "r", "perm": {"permType": "WRITE", "key": "YQ==", "range_end": "Yg=="}}));
    post(&token, "role/revoke", json!({"role": "r", "key": "YQ==", "range_end": "Yg=="}));
    post(&token, "user/add", json!({"name": "al", "password": PASSWORD}));
    post(&token, "user/changepw", json!({"name": "al", "password": "s3cret-2"}));
    post(&token, "user/grant", json!({"user": "al", "role": "r"}));
    post(&token, "user/revoke", json!({"name": "al", "role": "r"}));
    post(&token, "user/delete", json!({"name": "al"}));
    refuse(&instance, "", "POST /v3/auth/role/delete", &json!({"role": "r"}));
    post(&token, "role/delete", json!({"role": "r"}));
    post(&token, "disable", json!({}));

    let log = stop(server);
    assert!(!log.contains(&token), "{log}");
    assert_changes(
        &log,
        &[
            (r#"added the v3 user "root""#, ANYBODY),
            (r#"granted the role "root" to the v3 user "root""#, ANYBODY),
            ("authentication of the v3 API is enabled", ANYBODY),
            (&format!("added the v3 role {:?}…", &forged[..128]), ROOT),
            (r#"added the v3 role "r""#, ROOT),
            (r#"granted the permission write for the keys from "a" to before "b" to the v3 role "r""#, ROOT),
            (r#"revoked the permission for the keys from "a" to before "b" from the v3 role "r""#, ROOT),
            (r#"added the v3 user "al""#, ROOT),
            (r#"changed the password of the v3 user "al""#, ROOT),
            (r#"granted the role "r" to the v3 user "al""#, ROOT),
            (r#"revoked the role "r" from the v3 user "al""#, ROOT),
            (r#"deleted the v3 user "al""#, ROOT),
            (r#"deleted the v3 role "r""#, ROOT),
            ("authentication of the v3 API is disabled", ROOT),
        ],
    );
    assert_changes(&stop(instance.start()), &[]);
}

#[test]
fn root_of_the_v2_api_is_named_for_its_users_and_for_members_and_alarms() {
    let instance = Instance::with_flags(&["--strict-reconfig-check=false"]);
    let server = instance.start();
    add_v2_user(&instance, "root");
    change(&instance, "", "PUT /v2/auth/enable", &Value::Null);

    let root = basic("root", PASSWORD);
    let ask = |request: &str, body| change(&instance, &root, request, &body);
    ask("PUT /v2/auth/roles/r", json!({"role": "r", "permissions": {"kv": {"read": ["/a*"]}}}));
    ask("PUT /v2/auth/roles/r", json!({"role": "r", "grant": {"kv": {"write": ["/b"]}}}));
    ask("PUT /v2/auth/users/root", json!({"user": "root", "grant": ["r"]}));
    refuse(&instance, &root, "DELETE /v2/auth/users/missing", &Value::Null);
    ask("DELETE /v2/auth/roles/r", Value::Null);

    let [first, second] = [0; 2].map(|_| format!("http://127.0.0.1:{}", free_port()));
    let added = ask("POST /v3/cluster/member/add", json!({"peerURLs": [first], "isLearner": true})).json();
    let number: u64 = added["member"]["ID"].as_str().expect("an ID").parse().expect("a number");
    let id = format!("{number:x}");
    refuse(&instance, &root, "POST /v3/cluster/member/promote", &json!({"ID": number.to_string()}));
    ask(&format!("PUT /v2/members/{id}"), json!({"peerURLs": [second]}));
    for action in ["ACTIVATE", "ACTIVATE", "DEACTIVATE", "DEACTIVATE"] {
        ask(
            "POST /v3/maintenance/alarm",
            json!({"action": action, "memberID": number.to_string(), "alarm": "NOSPACE"}),
        );
    }
    ask(&format!("DELETE /v2/members/{id}"), Value::Null);
    ask("DELETE /v2/auth/enable", Value::Null);

    assert_changes(
        &stop(server),
        &[
            (r#"set the v2 user "root": a new password"#, ANYBODY),
            ("authentication of the v2 API is enabled", ANYBODY),
            (r#"added the v2 role "r": granted read ["/a*"]"#, ROOT),
            (r#"changed the v2 role "r": granted write ["/b"]"#, ROOT),
            (r#"set the v2 user "root": granted roles ["r"]"#, ROOT),
            (r#"deleted the v2 role "r""#, ROOT),
            (&format!("added member {id} as a learner with the peer URLs [{first:?}]"), ROOT),
            (&format!("updated member {id} to the peer URLs [{second:?}]"), ROOT),
            (&format!("raised the alarm NOSPACE of member {id}"), ROOT),
            (&format!("disarmed the alarm NOSPACE of member {id}"), ROOT),
            (&format!("removed member {id}"), ROOT),
            ("authentication of the v2 API is disabled", ROOT),
        ],
    );
}

#[test]
fn each_member_logs_a_change_but_not_again_after_a_crash() {
    let mut cluster = Cluster::new(3, &[]).started();
    let [asked, other] = others(cluster.leader());
    cluster.grpc(asked).add_user("al").expect("a user");
    for member in cluster.all() {
        let line = cluster.wait_for_log(member, r#"added the v3 user "al"; asked by a client at 127.0.0.1"#);
        assert!(line.contains(&format!("through member m{asked} (")), "{line}");
    }

    // The log on the disk doesn't show yet that the entry is committed.
    cluster.kill(other);
    cluster.restart(other);
    cluster.wait_until_served(other);
    cluster.remove(asked, other);
    cluster.wait_for_log(asked, "removed member ");
    let (_, log) = cluster.wait_for_exit(other);
    assert!(!log.contains("v3 user"), "{log}");
}

#[test]
fn frequent_compactions_are_counted_and_automatic_ones_name_the_member() {
    let mut instance = Instance::new();
    let server = instance.start();
    let client = instance.grpc();
    for _ in 0..30 {
        change(&instance, "", "POST /v3/kv/compaction", &json!({"revision": client.put("key", "value")}));
    }
    refuse(&instance, "", "POST /v3/kv/compaction", &json!({"revision": 1000}));
    client.put("key", "value");
    drop(client);

    let log = stop(server);
    let mut actions: Vec<_> = (2..12).map(|revision| format!("compacted the v3 keys at revision {revision}")).collect();
    actions
        .push("20 further compactions were not logged; the last one: compacted the v3 keys at revision 31".to_owned());
    assert_changes(&log, &actions.iter().map(|action| (action.as_str(), ANYBODY)).collect::<Vec<_>>());

    instance.flags.push("--auto-compaction-retention=1s".to_owned());
    let server = instance.start();
    server.wait_for_log("compacted the v3 keys at revision 32; asked by member default (");
    server.wait_for_log("auto-compaction at revision");
    server.wait_for_log(") itself (auto-compaction)");
}

#[test]
fn failed_logins_are_logged_at_a_limited_rate_and_without_passwords() {
    let instance = Instance::new();
    let server = instance.start();
    let client = instance.grpc();
    client.add_user("al").expect("a user");
    add_v2_user(&instance, "root");
    client.enable_auth(&[]);
    change(&instance, &basic("root", "root"), "PUT /v2/auth/enable", &Value::Null);

    // Each password is wrong in one API, but the request accepts root of either.
    for password in ["root", PASSWORD] {
        change(&instance, &basic("root", password), "GET /debug/vars", &Value::Null);
    }
    refuse(&instance, &basic("root", "s3cret-2"), "GET /debug/vars", &Value::Null);
    refuse(&instance, &basic("root", "s3cret-2"), "GET /v2/auth/users", &Value::Null);

    (0..100).for_each(|_| assert!(client.log_in(PASSWORD, "root").is_err()));
    refuse(&instance, "", "POST /v3/auth/authenticate", &json!({"name": "al", "password": "s3cret-2"}));
    drop(client);

    let log = stop(server);
    let lines = |text: &str| log.matches(&format!("WARN failed login of {text}")).count();
    assert_eq!(lines(r#"the user "root" at 127.0.0.1: wrong password"#), 2, "{log}");
    assert_eq!(lines(r#"the user "al" at 127.0.0.1: wrong password"#), 1, "{log}");
    assert!(!log.contains("s3cret"), "{log}");

    // On a busy machine, the attempts take several periods.
    let counts = log.lines().filter_map(|line| line.split_once(" further failed logins")?.0.rsplit(' ').next());
    let omitted: Vec<usize> = counts.map(|count| count.parse().expect("a number")).collect();
    assert_eq!(lines("a client at 127.0.0.1: no such user") + omitted.iter().sum::<usize>(), 100, "{log}");
    assert!(!omitted.is_empty(), "{log}");
}

#[test]
fn the_old_leader_and_the_candidate_name_the_cause_of_an_election() {
    let mut cluster = Cluster::new(3, &[]).started();
    let first = cluster.leader();
    let second = others(first)[0];
    let assert_election = |cluster: &Cluster, former: usize, cause: &str| {
        let line =
            cluster.wait_for_log(cluster.leader(), &format!("an election, because the leader, member m{former} ("));
        assert!(line.ends_with(cause), "{line}");
    };
    cluster.wait_for_log(first, "starting an election, because this member has had no leader since its start");

    cluster.move_leader(second);
    let line = cluster.wait_for_log(first, &format!("transferring the leadership to member m{second} ("));
    assert!(line.contains("; asked by a client at 127.0.0.1"), "{line}");
    assert_election(&cluster, first, "transfers the leadership to this member");

    cluster.stop(second);
    cluster.wait_for_log(second, "), because this member stops");
    assert_election(&cluster, second, "transfers the leadership to this member");

    cluster.restart(second);
    cluster.wait_until_served(second);
    let third = cluster.leader();
    cluster.kill(third);
    let line = cluster.wait_for_log(cluster.leader(), "has closed its connections");
    assert!(line.contains(&format!("because the leader, member m{third} (")), "{line}");
}

#[test]
fn the_messages_of_raft_appear_at_the_level_debug_without_entries() {
    let cluster = Cluster::new(2, &[]).started();
    let leader = cluster.leader();
    assert!(!cluster.log(leader).contains("raft: "), "{}", cluster.log(leader));

    assert_eq!(cluster.request(leader, "PUT", "/config/local/log", r#"{"Level":"DEBUG"}"#).status, 204);
    cluster.grpc(leader).put("s3cret-key", "s3cret-value");
    cluster.grpc(leader).add_user("al").expect("a user");
    cluster.move_leader(1 - leader);

    cluster.wait_for_log(leader, "DEBUG raft: became follower at term ");
    let log = cluster.log(leader);
    assert!(!log.contains("s3cret") && !log.contains("$2a$") && !log.contains("entries {"), "{log}");
}
