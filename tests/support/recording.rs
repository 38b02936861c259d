//! What a real Kubernetes has written while an application in the namespace `shop` was installed, changed and deleted.
//! `tests/soak_parts/kubernetes/recording.rs` has the steps, and records them.

use std::collections::VecDeque;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_messages::v3::{LeaseGrantRequest, PutRequest};

use crate::grpc::GrpcClient;
use crate::v3::{delete_request, revision};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/shop.recording");

#[derive(Clone, Debug)]
pub enum Change {
    Put(String, Vec<u8>),
    Delete(String),
    /// The end of a stage: `installed`, `changed` or `deleted`.
    Mark(String),
}

pub fn save(changes: &[Change]) {
    let lines = changes.iter().map(|change| match change {
        Change::Put(key, value) => format!("put {key} {}\n", STANDARD.encode(value)),
        Change::Delete(key) => format!("delete {key}\n"),
        Change::Mark(name) => format!("mark {name}\n"),
    });
    std::fs::write(PATH, lines.collect::<String>()).expect("the recording is written");
}

/// The changes that weren't played yet.
pub struct Recording(pub VecDeque<Change>);

impl Recording {
    pub fn load() -> Self {
        let text = std::fs::read_to_string(PATH).expect("the recording");
        let changes = text.lines().map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
            ["put", key, value] => Change::Put(key.to_owned(), STANDARD.decode(value).expect("Base64")),
            ["delete", key] => Change::Delete(key.to_owned()),
            ["mark", name] => Change::Mark(name.to_owned()),
            _ => panic!("invalid line in {PATH}: {line}"),
        });
        Self(changes.collect())
    }

    /// Writes the changes up to the end of a stage, and returns the revision.
    pub fn play(&mut self, client: &GrpcClient, stage: &str) -> i64 {
        let of_events = client.call(&LeaseGrantRequest { ttl: 3660, id: 0 }).expect("a lease").id;
        loop {
            match self.0.pop_front().unwrap_or_else(|| panic!("no stage {stage} is left")) {
                Change::Put(key, value) => {
                    let lease = if key.starts_with("/registry/events/") { of_events } else { 0 };
                    client.call(&PutRequest { key: key.into(), value, lease, ..PutRequest::default() }).expect("a put");
                }
                Change::Delete(key) => drop(client.call(&delete_request(&key, "")).expect("a deletion")),
                Change::Mark(name) if name == stage => return revision(&client.range("none", "").header),
                Change::Mark(_) => {}
            }
        }
    }
}
