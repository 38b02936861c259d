//! Decoded values, diffs and filters in `ringctl` and `ringwal`.

use std::fs::File;
use std::process::Output;

use Program::{Ringwal, V2, V3};
use ringd_messages::v3::{DeleteRangeRequest, PutRequest};
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::wait_until;
use serde_json::{Value, json};

use super::common::{PATIENT_RINGCTL, ProcessGroup, RINGCTL, RINGWAL, ToolTest, all_text, read, text};

const CONFIG: &str = "/registry/configmaps/shop/web";
const SECRET: &str = "/registry/secrets/shop/db";
/// A password as it is stored, and in Base64.
const PASSWORD: [&str; 2] = ["hunter2", "aHVudGVyMg"];

#[derive(Clone, Copy, Debug)]
enum Program {
    V2,
    V3,
    Ringwal,
}

struct History {
    test: ToolTest,
    client: GrpcClient,
}

impl History {
    fn new() -> Self {
        let test = ToolTest::new();
        let client = test.instance.grpc();
        Self { test, client }
    }

    fn put(&self, key: &str, value: impl Into<Vec<u8>>) {
        self.client.call(&PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }).expect("a put");
    }

    fn delete(&self, key: &str) {
        self.client.call(&DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() }).expect("a deletion");
    }

    /// Runs the command in `line`, whose words are separated by spaces.
    fn run(&self, program: Program, line: &str) -> Output {
        let (test, words) = (&self.test, line.split(' ').collect::<Vec<_>>());
        let output = match program {
            V2 => test.command(PATIENT_RINGCTL, &words, &[("ETCDCTL_API", "2")]).output(),
            V3 => test.command(PATIENT_RINGCTL, &words, &[("ETCDCTL_API", "3")]).output(),
            Ringwal => {
                test.command(&*RINGWAL, &words[..1], &[]).arg(&test.instance.data_dir).args(&words[1..]).output()
            }
        };
        output.expect("the program runs")
    }

    /// The standard output of a command that must succeed.
    fn printed(&self, program: Program, line: &str) -> String {
        let output = self.run(program, line);
        assert!(output.status.success(), "{program:?} {line}: {output:?}");
        text(&output.stdout)
    }

    fn objects(&self, program: Program, line: &str) -> Vec<Value> {
        let line = match program {
            V2 => format!("-o json {line}"),
            V3 => format!("{line} -w json"),
            Ringwal => format!("{line} --json"),
        };
        self.printed(program, &line).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    fn keys(&self, program: Program, line: &str) -> Vec<Value> {
        self.objects(program, line).iter().map(|change| change["key"].clone()).collect()
    }
}

/// A protobuf message with strings or messages as its fields.
fn message(fields: &[(u32, &[u8])]) -> Vec<u8> {
    let mut out = Vec::new();
    for (number, bytes) in fields {
        prost::encoding::bytes::encode(*number, &bytes.to_vec(), &mut out);
    }
    out
}

/// A ConfigMap or a Secret in the namespace `shop`, as a kube-apiserver stores it.
fn object(kind: &str, name: &str, manager: &str, data: &str) -> Vec<u8> {
    let managed = message(&[(1, manager.as_bytes()), (2, b"Update")]);
    let metadata = message(&[(1, name.as_bytes()), (3, b"shop"), (17, &managed)]);
    let body = message(&[(1, &metadata), (2, &message(&[(1, b"item"), (2, data.as_bytes())]))]);
    [b"k8s\0".to_vec(), message(&[(1, &message(&[(1, b"v1"), (2, kind.as_bytes())])), (2, &body)])].concat()
}

#[track_caller]
fn assert_has(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "{part:?} is missing in:\n{output}");
    }
}

#[test]
fn diffs_show_changes_at_the_end_of_long_values() {
    let history = History::new();
    for limit in [7001, 7002] {
        let value = json!({"comment": "x".repeat(300), "limit": limit}).to_string();
        history.printed(V2, &format!("set /config {value}"));
        history.put("/config", value);
    }

    let changed = "\n-  \"limit\": 7001\n+  \"limit\": 7002\n }\n";
    for program in [V2, V3, Ringwal] {
        // The v2 API must not ignore the option after the key.
        let output = history.printed(program, "log -p /config -n 1");
        assert_has(&output, &[changed, "note: the log begins with the cluster, 2"]);
        assert_eq!(output.matches("\n@@ ").count(), 1, "{output}");

        let change = &history.objects(program, "log -p /config -n 1")[0];
        assert_has(change["diff"].as_str().expect("a diff"), &[changed]);
        assert_eq!(change["format"], "json");
    }
    for program in [V2, V3] {
        assert!(history.printed(program, "get --decode /config").ends_with("\n  \"limit\": 7002\n}\n"));
        assert!(history.printed(program, "show --decode /config --at rev:2").ends_with("\n  \"limit\": 7001\n}\n"));
    }

    history.put("/text", "old");
    history.put("/text", "new");
    assert_has(&history.printed(Ringwal, "log -p /text"), &["put       old → new  127.0.0.1", "\n-old\n", "\n+new\n"]);
}

#[test]
fn kubernetes_objects_are_decoded_on_request() {
    let history = History::new();
    let stored = object("ConfigMap", "web", "helm", "blue");
    history.put(CONFIG, stored.clone());
    history.put(CONFIG, object("ConfigMap", "web", "kubectl-edit", "green"));
    history.delete(CONFIG);

    let changed = "\n-  item: blue\n+  item: green\n";
    let lines = ["ConfigMap shop/web  manager kubectl-edit  127.0.0.1", "ConfigMap shop/web → gone  127.0.0.1"];
    for program in [V3, Ringwal] {
        assert_has(&history.printed(program, &format!("log -p {CONFIG}")), &[changed, lines[0], lines[1]]);
        assert_has(&history.printed(program, &format!("log --decode {CONFIG}")), &lines);
        let plain = history.printed(program, &format!("log {CONFIG}"));
        assert!(plain.contains("put       \"k8s\\x00") && !plain.contains("manager"), "{plain}");
        let change = &history.objects(program, &format!("log {CONFIG}"))[1];
        assert_eq!([&change["object"], &change["manager"]], ["ConfigMap shop/web", "kubectl-edit"]);
    }
    assert_has(&history.printed(Ringwal, "diff rev:2 rev:3 --decode"), &[changed]);

    for (program, line) in
        [(V3, "get --rev 2 --print-value-only"), (V3, "show --at rev:2"), (Ringwal, "show --at rev:2")]
    {
        assert_has(
            &history.printed(program, &format!("{line} {CONFIG} --decode")),
            &["kind: ConfigMap\n", "  item: blue\n"],
        );
        assert_eq!(history.run(program, &format!("{line} {CONFIG}")).stdout, [&stored[..], b"\n"].concat());
    }
}

#[test]
fn secrets_are_hidden_until_they_are_requested() {
    let history = History::new();
    history.put(SECRET, object("Secret", "db", "helm", "first"));
    history.put(SECRET, object("Secret", "db", "helm", PASSWORD[0]));
    history.delete(SECRET);
    // A Secret that can't be decoded.
    history.put(SECRET, format!("k8s\0{}", PASSWORD[0]));
    history.delete(SECRET);

    let has_password = |output: &str| PASSWORD.iter().any(|form| output.contains(form));
    for (program, line) in [
        (V3, "get --rev 3 --decode"),
        (V3, "show --at rev:3 --decode"),
        (V3, "show --at rev:3 --decode -w json"),
        (V3, "log -p"),
        (V3, "log -p -w json"),
        (Ringwal, "show --at rev:3 --decode"),
        (Ringwal, "show --at rev:3 --decode --json"),
        (Ringwal, "log -p"),
        (Ringwal, "diff rev:2 rev:3 --decode -p"),
        (Ringwal, "diff rev:2 rev:3 --decode --json"),
    ] {
        let output = all_text(&history.run(program, &format!("{line} {SECRET}")));
        assert_has(&output, &["item: (hidden", "--show-secrets shows it"]);
        assert!(!has_password(&output) && !output.contains("Base64"), "{program:?} {line}: {output}");
        assert!(has_password(&history.printed(program, &format!("{line} {SECRET} --show-secrets"))), "{line}");
    }
    for program in [V3, Ringwal] {
        for line in ["log --namespace shop", "log -p /registry/"] {
            let output = history.printed(program, line);
            assert_has(&output, &["Secret shop/db → gone", "(hidden) → gone"]);
            assert!(!has_password(&output), "{output}");
        }
    }
}

#[test]
fn filters_select_deletions_prefixes_and_namespaces() {
    let history = History::new();
    let keys = ["/registry/namespaces/shop", CONFIG, "/registry/leases/shop/a", "/registry/pods/shop2/a"];
    keys.iter().for_each(|key| history.put(key, "1"));
    keys.iter().for_each(|key| history.delete(key));

    for program in [V3, Ringwal] {
        assert_eq!(history.keys(program, "log /registry/ --deleted"), keys);
        assert_eq!(history.keys(program, "log --namespace shop --deleted"), keys[..3]);
        assert_eq!(history.keys(program, "log --namespace shop /registry/configmaps/"), [CONFIG; 2]);
        let line = "log /registry/ --exclude /registry/leases/ --exclude /registry/pods/ -n 2";
        assert_eq!(history.keys(program, line), keys[..2]);
    }
    // Without ETCDCTL_API, the option selects the v3 API.
    let mut command =
        history.test.command(&*RINGCTL, &["log", "--namespace", "shop"], &[("ETCDCTL_COMMAND_TIMEOUT", "60s")]);
    assert_has(&all_text(&command.output().expect("ringctl runs")), &[CONFIG]);

    for line in ["set /a/1 x", "set /b/1 x", "rm /a/1", "rm /b/1"] {
        history.printed(V2, line);
    }
    assert_eq!(history.keys(V2, "log --deleted / --exclude b/"), ["/a/1"]);
}

#[test]
fn followers_get_filters_and_diffs() {
    let history = History::new();
    history.put("/a", "one\n");
    let path = history.test.path("out");
    let mut command =
        history.test.command(PATIENT_RINGCTL, &["log", "-f", "-p", "--exclude=/noise", "/"], &[("ETCDCTL_API", "3")]);
    let _follower = ProcessGroup::spawn(command.stdout(File::create(&path).expect("a scratch file")));
    wait_until("the past change", || read(&path).contains("\n+one\n"));

    history.put("/noise", "1");
    history.put("/a", "two\n");
    wait_until("the new change", || read(&path).contains("\n-one\n+two\n"));
    assert!(!read(&path).contains("/noise"));
}

#[test]
fn unusable_options_are_explained() {
    let history = History::new();
    for (program, line, expected) in [
        (V3, "get a --show-secrets", "--show-secrets needs --decode"),
        (V3, "get a --decode -w json", "--decode needs the output format simple"),
        (V2, "-o json get a --decode", "--decode needs the output format simple"),
        (V3, "get a --decode --hex", "exclude each other"),
        (V3, "log a --show-secrets", "--show-secrets needs --patch"),
        (V3, "log --namespace=", "expected the name of a Kubernetes namespace"),
        (V2, "log / --namespace shop", "--namespace needs API 3"),
        (V2, "log / --exclude=", "expected the beginning of keys"),
        (Ringwal, "log --namespace /shop", "expected the name of a Kubernetes namespace"),
    ] {
        let output = history.run(program, line);
        assert!(!output.status.success(), "{line}");
        assert_has(&text(&output.stderr), &[expected]);
    }

    // An older member answers today's parameters like this one answers those of a later version.
    let endpoint = history.test.instance.client_url().parse().expect("a URL");
    let mut client = ringd_client::Client::new(
        vec![endpoint],
        ringd_client::Options { request_timeout: ringd_testkit::PATIENCE, ..Default::default() },
    );
    let error = client.history("/history", &[("key", "a".into()), ("later", "true".into())]).expect_err("a refusal");
    assert_has(&error.to_string(), &["\"later\"", "older version of ringd"]);
}
