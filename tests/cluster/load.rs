//! Clients that write and read while members fail, and checks of the responses.
//!
//! Each client of the v2 API repeats three steps: it creates a key, writes one of a few shared registers, and reads a
//! register linearizably. The [swarm test](super::swarm) also has clients of the v3 API.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringd_testkit::cluster::Cluster;
use ringd_testkit::{Client, wait_for, wait_until};
use serde_json::Value;

use super::linear::{self, Operation};

const CLIENTS: usize = 6;
/// Few, so that their operations overlap.
const REGISTERS: usize = 3;
/// The keys of this many steps share a directory, whose listing stays below the smallest `--ringd-answers-bytes`.
const STEPS_PER_DIRECTORY: u64 = 1000;
/// Longer than the 7 s after which a member with the default election timeout fails a request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause of a client after a failure.
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
struct Observations {
    registers: [Vec<Operation>; REGISTERS],
    /// Keys whose creation was acknowledged.
    created: Vec<String>,
}

/// Running clients of the v2 API.
pub struct Load {
    threads: Vec<JoinHandle<()>>,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    observations: Arc<Mutex<Observations>>,
    begun: Instant,
}

impl Load {
    /// Starts clients at different members. A client continues with the next member after a server error or a
    /// request without a response.
    pub fn start(servers: Vec<SocketAddr>) -> Self {
        let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (observations, begun) = (Arc::new(Mutex::new(Observations::default())), Instant::now());
        let threads = (0..CLIENTS).map(|client| {
            let (stop, acknowledged) = (Arc::clone(&stop), Arc::clone(&acknowledged));
            let (observations, servers) = (Arc::clone(&observations), servers.clone());
            std::thread::spawn(move || run(client, &servers, begun, (&stop, &acknowledged), &observations))
        });
        let threads = threads.collect();
        Self { threads, stop, acknowledged, observations, begun }
    }

    /// Waits until `count` further writes are acknowledged.
    pub fn wait_for_writes(&self, count: u64) {
        let target = self.acknowledged.load(Ordering::Relaxed) + count;
        wait_until("writes to be acknowledged", || self.acknowledged.load(Ordering::Relaxed) >= target);
    }

    /// Stops the clients, waits until all members have the same data, and checks the responses: no acknowledged write
    /// is lost, and the reads and writes of each register are linearizable.
    pub fn finish_and_check(mut self, cluster: &Cluster) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("a client");
        }
        let members = cluster.running();
        let (_, stored) = wait_for("all members to have the same keys", || {
            let first = read_tree(cluster, members[0])?;
            members[1..].iter().all(|&member| read_tree(cluster, member).as_ref() == Some(&first)).then_some(first)
        });

        let mut observations = std::mem::take(&mut *self.observations.lock().expect("clients have ended"));
        let member = cluster.leader();
        for (number, history) in observations.registers.iter_mut().enumerate() {
            let begin = nanoseconds(self.begun);
            let response = cluster.request(member, "GET", &format!("/v2/keys/register/{number}?quorum=true"), "");
            let value = (response.status == 200).then(|| register_value(&response.json()));
            history.push(Operation { value, is_write: false, begin, end: nanoseconds(self.begun) });
            if let Err(why) = linear::check(history) {
                panic!("register {number} is not linearizable: {why}\n{history:?}");
            }
        }

        let created = &observations.created;
        let lost: Vec<&String> = created.iter().filter(|key| !stored.contains_key(*key)).collect();
        assert!(lost.is_empty(), "{} of {} acknowledged writes are lost: {lost:?}", lost.len(), created.len());
        assert!(!created.is_empty(), "no write was acknowledged");
    }
}

impl Drop for Load {
    /// The clients of a failed test would slow the other tests down.
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// The `X-Etcd-Index` of a member, and all its nodes by their keys. Reads one directory after the other.
fn read_tree(cluster: &Cluster, member: usize) -> Option<(u64, BTreeMap<String, Value>)> {
    let (mut index, mut nodes) = (0, BTreeMap::new());
    let mut directories = vec!["/".to_owned()];
    while let Some(directory) = directories.pop() {
        let response = cluster.try_request(member, "GET", &format!("/v2/keys{directory}"), "");
        let response = response.filter(|response| response.status == 200)?;
        index = response.etcd_index();

        for node in response.json()["node"]["nodes"].as_array().into_iter().flatten() {
            let key = node["key"].as_str().expect("a key").to_owned();
            directories.extend((node["dir"] == true).then(|| key.clone()));
            nodes.insert(key, node.clone());
        }
    }
    Some((index, nodes))
}

fn nanoseconds(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_nanos()).expect("a short test")
}

fn register_value(response: &Value) -> u64 {
    response["node"]["value"].as_str().and_then(|text| text.parse().ok()).expect("a number")
}

fn run(
    client: usize,
    servers: &[SocketAddr],
    begun: Instant,
    (stop, acknowledged): (&AtomicBool, &AtomicU64),
    observations: &Mutex<Observations>,
) {
    let (mut server, mut connection) = (client, None);
    let mut step = 0u64;
    while !stop.load(Ordering::Relaxed) {
        step += 1;
        let unique = step * CLIENTS as u64 + client as u64;
        // Without the division by 7, each client would use only one register.
        let register = (unique / 7 % REGISTERS as u64) as usize;
        let new_key = format!("/created/{}/{client}-{step}", step / STEPS_PER_DIRECTORY);
        let (method, path, form) = match step % 3 {
            0 => ("PUT", format!("/v2/keys{new_key}"), format!("value={step}")),
            1 => ("PUT", format!("/v2/keys/register/{register}"), format!("value={unique}")),
            _ => ("GET", format!("/v2/keys/register/{register}?quorum=true"), String::new()),
        };
        let begin = nanoseconds(begun);
        if connection.is_none() {
            connection = Client::connect(servers[server % servers.len()], TIMEOUT).ok();
        }
        let response = connection.as_mut().and_then(|client| client.try_request(method, &path, &form).ok());
        let end = nanoseconds(begun);
        let status = response.as_ref().map(|response| response.status);
        let succeeded = matches!(status, Some(200 | 201));
        let mut observations = observations.lock().expect("no client panicked while holding the lock");
        match step % 3 {
            0 if succeeded => observations.created.push(new_key),
            0 => {}
            1 => {
                // A write that failed or got no response may still be applied at any later time.
                let end = if succeeded { end } else { u64::MAX };
                let write = Operation { value: Some(unique), is_write: true, begin, end };
                observations.registers[register].push(write);
            }
            _ if matches!(status, Some(200 | 404)) => {
                let value = response.filter(|_| succeeded).map(|response| register_value(&response.json()));
                observations.registers[register].push(Operation { value, is_write: false, begin, end });
            }
            _ => {}
        }
        drop(observations);
        if succeeded && step % 3 < 2 {
            acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        if status.is_none_or(|status| status >= 500) {
            connection = None;
            server += 1;
            std::thread::sleep(PAUSE);
        }
    }
}
