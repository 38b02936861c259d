//! Data directories of released versions. `storage/testdata/stored/format_level_N.tar.gz` contains such a directory
//! after `kill -9`, without spare segments, and in `answers.json` the responses of that version. The current version must
//! give the same responses.

use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use ringd_storage::payload::FormatLevel;
use ringd_testkit::{Client, Instance, scratch};
use serde_json::{Value, json};

use super::common::RINGWAL;

/// The login `root:rpw`.
const ROOT_LOGIN: &str = "Basic cm9vdDpycHc=";
/// The block size of tar archives.
const BLOCK: usize = 512;

/// Unpacks a `.tar.gz` archive of files and directories. Blocks of zeros become holes, which need no disk space.
fn unpack(archive: &Path, into: &Path) {
    let file = std::fs::File::open(archive).expect("an archive");
    let mut archive = flate2::read::GzDecoder::new(file);
    let mut block = [0; BLOCK];
    loop {
        archive.read_exact(&mut block).expect("a header");
        if block == [0; BLOCK] {
            return;
        }
        let text = |from: usize, to: usize| {
            let field = block[from..to].split(|byte| matches!(byte, 0 | b' ')).next().unwrap_or_default();
            String::from_utf8(field.to_vec()).expect("text")
        };
        let path = into.join(text(0, 100));
        let bytes = u64::from_str_radix(&text(124, 136), 8).expect("a length");
        if block[156] == b'5' {
            std::fs::create_dir_all(&path).expect("a directory");
            continue;
        }
        let file = std::fs::File::create(&path).expect("a file");
        file.set_len(bytes).expect("a length");
        for offset in (0..bytes).step_by(BLOCK) {
            archive.read_exact(&mut block).expect("contents");
            if block != [0; BLOCK] {
                let rest = usize::try_from(bytes - offset).map_or(BLOCK, |rest| rest.min(BLOCK));
                file.write_all_at(&block[..rest], offset).expect("room");
            }
        }
    }
}

/// Sends a request that must succeed. Requests about users contain the password of root.
fn request(client: &mut Client, method: &str, path: &str, body: &str) -> Value {
    let login = if path.contains("/auth/") { format!("Authorization: {ROOT_LOGIN}\r\n") } else { String::new() };
    let length = body.len();
    let head = format!("{method} {path} HTTP/1.1\r\nHost: x\r\n{login}Content-Length: {length}\r\n\r\n{body}");
    client.send(head);
    let response = client.receive();
    assert!(matches!(response.status, 200 | 201), "{method} {path}: {response:?}");
    response.json()
}

/// Removes all fields with this name.
fn without(mut value: Value, name: &str) -> Value {
    match &mut value {
        Value::Object(fields) => {
            fields.remove(name);
            fields.values_mut().for_each(|field| *field = without(field.take(), name));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| *item = without(item.take(), name)),
        _ => {}
    }
    value
}

/// The current response for a name in `answers.json`.
fn response(client: &mut Client, name: &str) -> Value {
    let mut v3 = |path: &str, body: Value| without(request(client, "POST", path, &body.to_string()), "header");
    // The keys from "cfg/" to before "cfg0".
    let config = json!({"key": "Y2ZnLw==", "range_end": "Y2ZnMA==", "revision": 100});
    match name {
        "v3" => v3("/v3/kv/range", json!({"key": "AA==", "range_end": "AA=="})),
        "v3_at_100" => v3("/v3/kv/range", config),
        "lease" => v3("/v3/lease/timetolive", json!({"ID": 77, "keys": true}))["keys"].take(),
        "v3_users" => v3("/v3/auth/user/list", json!({}))["users"].take(),
        "ann" => v3("/v3/auth/user/get", json!({"name": "ann"}))["roles"].take(),
        "v2" => without(request(client, "GET", "/v2/keys/?recursive=true&sorted=true", "")["node"].take(), "ttl"),
        "hidden" => request(client, "GET", "/v2/keys/_hidden/x", "")["node"].take(),
        "users" => request(client, "GET", "/v2/auth/users", ""),
        "roles" => request(client, "GET", "/v2/auth/roles", ""),
        other => panic!("no request is known for {other}"),
    }
}

fn ringwal(command: &str, data: &Path) -> Value {
    let output = Command::new(&*RINGWAL).args([command, "--json"]).arg(data).output().expect("ringwal runs");
    assert!(output.status.success(), "ringwal {command}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

#[test]
fn data_of_released_versions_can_be_read_and_extended() {
    // The format level with the versions of the log and of the newest snapshot.
    for (level, wal, snapshot) in [(1, 1, 1), (2, 2, 2), (3, 2, 4), (4, 2, 6), (5, 2, 8), (6, 2, 10), (7, 2, 12)] {
        let scratch = scratch();
        let name = format!("storage/testdata/stored/format_level_{level}.tar.gz");
        unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join(name), scratch.path());
        let answers = std::fs::read(scratch.path().join("answers.json")).expect("recorded responses");
        let answers: Value = serde_json::from_slice(&answers).expect("JSON");
        let data = scratch.path().join("data");
        ringwal("verify", &data);
        let stat = ringwal("stat", &data);
        let versions = &stat["formatVersions"];
        assert_eq!((&versions["wal"], &stat["formatLevel"]), (&json!(wal), &json!(level)), "{stat}");
        assert_eq!(versions["snapshot"], json!(snapshot), "{stat}");

        let mut instance = Instance::at(&data);
        instance.name = "n0".to_owned();
        for run in 0..3 {
            let server = instance.start();
            let mut client = instance.connect();
            for (name, expected) in answers.as_object().expect("responses by name") {
                assert_eq!(&response(&mut client, name), expected, "{name} of level {level}, start {run}");
            }
            // These writes don't change the responses, because the first key is hidden, and the second one is deleted.
            request(&mut client, "PUT", "/v2/keys/_new/key?value=1", "");
            request(&mut client, "POST", "/v3/kv/put", r#"{"key":"bmV3","value":"MQ=="}"#);
            request(&mut client, "POST", "/v3/kv/deleterange", r#"{"key":"bmV3"}"#);
            server.kill();
        }
        ringwal("verify", &data);
        assert_eq!(ringwal("stat", &data)["formatLevel"], json!(FormatLevel::CURRENT.get()));
    }
}
