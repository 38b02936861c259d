//! `--quota-backend-bytes`, and the alarm NOSPACE.

use ringd_testkit::{Instance, form_head, metric, wait_until};

use super::common::{SPACE_EXCEEDED, assert_refused, pipeline, put, request, status};

const QUOTA_BYTES: usize = 2_000_000;
const STORED: &str = "etcd_mvcc_db_total_size_in_bytes";

#[test]
fn writes_that_add_data_are_refused_above_the_quota_until_usage_is_below_95_percent() {
    const KEYS: usize = 100;
    // The quota counts the value of each key, and less than 200 bytes for its name and the node.
    let instance = Instance::with_flags(&["--quota-backend-bytes", "40000"]);
    let server = instance.start();
    let mut client = instance.connect();
    let kilobyte = format!("value={}", "x".repeat(1000));
    let refused = (0..KEYS).find(|key| {
        let response = put(&mut client, &format!("/q/{key}"), &kilobyte);
        let is_refused = response.status != 201;
        if is_refused {
            assert_refused(&response, 500, SPACE_EXCEEDED);
        }
        is_refused
    });
    let refused = refused.expect("a write is refused before 100 kB are stored");
    assert!((30..40).contains(&refused), "{refused}");
    let text = instance.metrics();
    assert_eq!(metric(&text, "etcd_server_quota_backend_bytes"), 40_000.0);
    assert!(metric(&text, STORED) > 40_000.0);
    assert_eq!(metric(&text, "ringd_alarm_nospace"), 1.0);
    assert!(metric(&text, "ringd_writes_refused_total{reason=\"quota\"}") >= 1.0);
    assert_eq!(status(&mut client, "/health"), 503);
    assert_eq!(status(&mut client, "/health?exclude=NOSPACE"), 200);

    // Reads are served, and writes that add nothing, such as the renewal of a lock.
    assert_eq!(status(&mut client, "/v2/keys/q/0"), 200);
    assert_eq!(put(&mut client, "/q/0", "value=small").status, 200);
    assert_refused(&put(&mut client, "/q/0", &kilobyte), 500, SPACE_EXCEEDED);
    assert_eq!(put(&mut client, "/q/1", "ttl=1000&refresh=true&prevExist=true").status, 200);
    assert_eq!(put(&mut client, "/q/0?prevValue=small", "value=other").status, 200);
    assert_refused(&client.request("POST", "/v2/keys/q", "value=1"), 500, SPACE_EXCEEDED);

    // The alarm ends when less than 95 % of the quota are used.
    assert_eq!(client.request("DELETE", "/v2/keys/q/2", "").status, 200);
    assert_refused(&put(&mut client, "/q/new", "value=1"), 500, SPACE_EXCEEDED);
    assert_eq!(client.request("DELETE", "/v2/keys/q/3", "").status, 200);
    assert_eq!(client.request("DELETE", "/v2/keys/q/4", "").status, 200);
    assert_eq!(put(&mut client, "/q/new", "value=1").status, 201);
    assert_eq!((status(&mut client, "/health"), instance.metric("ringd_alarm_nospace")), (200, 0.0));
    let end = "alarm NOSPACE is over";
    server.wait_for_log(end);
    let log = server.stderr();
    assert_eq!((log.matches("alarm NOSPACE:").count(), log.matches(end).count()), (1, 1), "{log}");
}

/// The deletions of the compacted revision stay for watches. With long keys and short values, they are as large as the keys were.
#[test]
fn deleting_and_compacting_ends_the_alarm_for_all_sizes_of_keys_and_values() {
    let instance = Instance::with_flags(&["--quota-backend-bytes", "100000"]);
    let mut server = instance.start();
    let call = |path: &str, body: &str| instance.connect().post_json(path, body).expect("a response");
    let is_writable = || call("/v3/kv/put", r#"{"key":"AAAA"}"#).status == 200;
    // The lengths are those of Base64.
    for (key_length, value_length, restarts) in [(8000, 0, false), (400_000, 4, true), (0, 40_000, false)] {
        let (key, value) = ("k".repeat(key_length), "v".repeat(value_length));
        let put = |number: &u32| call("/v3/kv/put", &format!(r#"{{"key":"{number}{key}","value":"{value}"}}"#));
        let refused = (1000..1100).find(|number| put(number).text().contains(SPACE_EXCEEDED));
        assert!(refused.is_some(), "the quota is full");

        let deleted = call("/v3/kv/deleterange", r#"{"key":"AA==","range_end":"AA=="}"#).json();
        let compaction = format!(r#"{{"revision":{}}}"#, deleted["header"]["revision"]);
        assert_eq!(call("/v3/kv/compaction", &compaction).status, 200);
        if restarts {
            assert_eq!(call("/v3/maintenance/defragment", "{}").status, 200);
            drop(server);
            server = instance.start();
        }
        wait_until("an empty key space", || instance.metric(STORED) == 0.0);
        wait_until("the end of the alarm", || instance.metric("ringd_alarm_nospace") == 0.0);
        assert!(is_writable());
    }
    drop(server);
}

#[test]
fn users_and_roles_count_for_the_quota() {
    let instance = Instance::with_flags(&["--quota-backend-bytes", "1000000"]);
    let _server = instance.start();
    let mut client = instance.connect();
    let mut call = |path: &str, body: &str| client.post_json(path, body).expect("a response");
    assert_eq!(call("/v3/auth/role/add", r#"{"name":"large"}"#).status, 200);
    // Users and roles may take 16 MiB before the quota applies to them. Each key has about 1 MiB.
    let key = "A".repeat(1_400_000);
    let mut grant =
        |number| call("/v3/auth/role/grant", &format!(r#"{{"name":"large","perm":{{"key":"{number}{key}"}}}}"#));
    let refused = (1000..1040).map(&mut grant).position(|response| response.status != 200);
    let refused = refused.expect("a change is refused before 40 MB are stored");
    assert!((15..20).contains(&refused), "{refused}");
    assert!(grant(1050).text().contains("database space exceeded"));
    assert_refused(&put(&mut instance.connect(), "/a", "value=1"), 500, SPACE_EXCEEDED);

    assert_eq!(call("/v3/auth/role/delete", r#"{"role":"large"}"#).status, 200);
    assert_eq!(call("/v3/auth/role/add", r#"{"name":"small"}"#).status, 200);
    assert_eq!(put(&mut instance.connect(), "/a", "value=1").status, 201);
}

#[test]
fn concurrent_writers_exceed_the_quota_by_at_most_one_write() {
    const WRITERS: usize = 16;
    const VALUE_BYTES: usize = 20_000;
    let instance = Instance::with_flags(&["--quota-backend-bytes", &QUOTA_BYTES.to_string()]);
    let _server = instance.start();
    let form = format!("value={}", "x".repeat(VALUE_BYTES));
    let write = |writer: usize| {
        let mut client = instance.connect();
        let requests: Vec<String> = (0..QUOTA_BYTES / VALUE_BYTES / 4)
            .map(|key| form_head("PUT", &format!("/v2/keys/{writer}/{key}"), form.len()) + &form)
            .collect();
        client.send(requests.concat());
        requests.iter().filter(|_| client.receive().status == 201).count()
    };
    let written: usize = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(writer))).collect();
        writers.into_iter().map(|writer| writer.join().expect("a writer")).sum()
    });
    let stored = instance.metric(STORED) as usize;
    assert!((QUOTA_BYTES..QUOTA_BYTES + VALUE_BYTES + 1000).contains(&stored), "{stored} after {written}");
}

#[test]
fn after_the_deletion_of_a_large_directory_the_next_write_is_accepted() {
    const KEYS: usize = 30_000;
    let instance = Instance::with_flags(&["--quota-backend-bytes", &QUOTA_BYTES.to_string()]);
    let _server = instance.start();
    let puts: Vec<String> = (0..KEYS).map(|key| request(&format!("PUT /v2/keys/d/{key}?value=1"))).collect();
    let created = pipeline(&instance, &puts).into_iter().filter(|&status| status == 201).count();
    let mut client = instance.connect();
    assert!(created < KEYS, "the quota is full");
    assert_refused(&put(&mut client, "/other", "value=1"), 500, SPACE_EXCEEDED);
    assert_eq!(client.request("DELETE", "/v2/keys/d?recursive=true", "").status, 200);
    assert_eq!(put(&mut client, "/other", "value=1").status, 201);
    // The server may free a part of the directory after this write.
    wait_until("the directory to be freed", || instance.metric(STORED) < 1000.0);
}

/// Each write creates a key with a path of 8 KiB, and the 4,086 directories in this path.
#[test]
fn implied_directories_of_deep_keys_count_for_the_quota() {
    const QUOTA_BYTES: u64 = 64 << 20;
    const WRITES: usize = 140;
    /// The bytes that one write counts for. Each directory counts with its whole path.
    const WRITE_BYTES: u64 = 18 << 20;
    let instance = Instance::with_flags(&["--quota-backend-bytes", &QUOTA_BYTES.to_string()]);
    let server = instance.start();
    let deep = "/a".repeat(4_086);
    let put = |client: usize| {
        let requests = (0..7).map(|key| request(&format!("PUT /v2/keys/{:05}{deep}?value=1", client * 7 + key)));
        pipeline(&instance, &requests.collect::<Vec<_>>())
    };
    let statuses: Vec<u16> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..WRITES / 7).map(|client| scope.spawn(move || put(client))).collect();
        clients.into_iter().flat_map(|client| client.join().expect("a client")).collect()
    });
    assert!(statuses.iter().all(|status| matches!(status, 201 | 500 | 503)), "{statuses:?}");
    let stored = instance.metric(STORED);
    assert!(stored < (QUOTA_BYTES + WRITE_BYTES) as f64, "{stored}: more than one write above the quota");
    drop(server);
    let _server = instance.start();
    wait_until("the same size after a restart", || instance.metric(STORED) == stored);
}
