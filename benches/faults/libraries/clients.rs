//! Programs with real gRPC libraries. Each library makes calls, watches the key [`TICKING_KEY`], and renews a lease.

use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::installed_path;
use ringd_testkit::kubernetes::Kubernetes;

pub const TICKING_KEY: &str = "ticking";
/// The time between two calls of a client. They begin whatever the responses are.
pub const PERIOD: Duration = Duration::from_millis(100);
const PYTHON_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/python_load.py");
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[derive(Clone, Default)]
pub struct Observations {
    /// When each finished call has begun, and whether it has succeeded.
    pub calls: Vec<(Instant, bool)>,
    pub events: Vec<Instant>,
    pub renewals: Vec<Instant>,
}

/// The processes of one client, which are killed when it is dropped.
#[derive(Default)]
pub struct Client {
    processes: Vec<Child>,
    seen: Arc<Mutex<Observations>>,
}

impl Client {
    /// Starts etcdctl for the watch and the renewals. [`Client::call_apiserver`] makes the calls.
    pub fn go(endpoints: &[SocketAddr], files: &CertificateFiles, lease: i64) -> io::Result<Self> {
        let etcdctl = |args: &[&str]| {
            let mut command = Command::new(installed_path("etcd-3.5/etcdctl"));
            command.args(["--endpoints", &urls(endpoints), "--cacert", &files.text("ca.crt")]);
            command.args(["--cert", &files.text("good.crt"), "--key", &files.text("good.key")]).args(args);
            command
        };

        let mut client = Self::default();
        client.spawn(etcdctl(&["watch", TICKING_KEY]), |seen, line, now| {
            seen.events.extend((line == "PUT").then_some(now))
        })?;
        client.spawn(etcdctl(&["lease", "keep-alive", &format!("{lease:x}")]), |seen, line, now| {
            seen.renewals.extend(line.contains("keepalived").then_some(now));
        })?;
        Ok(client)
    }

    pub fn python(endpoints: &[SocketAddr], files: &CertificateFiles, lease: i64) -> io::Result<Self> {
        let addresses: Vec<String> = endpoints.iter().map(SocketAddr::to_string).collect();
        let mut command = Command::new(installed_path("python_etcd3/bin/python"));
        command.args([PYTHON_SCRIPT, &addresses.join(","), TICKING_KEY, &lease.to_string()]);
        command.args(["ca.crt", "good.key", "good.crt"].map(|file| files.path(file)));

        let mut client = Self::default();
        client.spawn(command, |seen, line, now| match line.split_once(' ') {
            Some((result, seconds)) => {
                let took = Duration::from_secs_f64(seconds.parse().expect("a duration"));
                seen.calls.push((now - took, result == "succeeded"));
            }
            None if line == "event" => seen.events.push(now),
            None => seen.renewals.push(now),
        })?;
        Ok(client)
    }

    fn spawn(&mut self, mut command: Command, record: fn(&mut Observations, &str, Instant)) -> io::Result<()> {
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let (output, seen) = (process.stdout.take().expect("a pipe"), Arc::clone(&self.seen));
        self.processes.push(process);

        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                record(&mut lock(&seen), &line, Instant::now());
            }
        });
        Ok(())
    }

    /// Creates and reads objects in turn until `stop` is set, and waits for the results.
    pub fn call_apiserver(&self, api: &Kubernetes, stop: &AtomicBool) {
        let start = Instant::now();
        thread::scope(|scope| {
            for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                scope.spawn(move || {
                    let begun = Instant::now();
                    let has_succeeded = if number % 2 == 0 { create(api) } else { read(api) };
                    lock(&self.seen).calls.push((begun, has_succeeded));
                });
                thread::sleep((PERIOD * (number + 1)).saturating_sub(start.elapsed()));
            }
        });
    }

    /// Lets Python begin no further calls.
    pub fn end_input(&mut self) {
        self.processes.iter_mut().for_each(|process| drop(process.stdin.take()));
    }

    /// Waits until Python has the results of its calls.
    pub fn wait(&mut self) -> io::Result<()> {
        self.processes.iter_mut().try_for_each(|process| process.wait().map(drop))
    }

    pub fn seen(&self) -> MutexGuard<'_, Observations> {
        lock(&self.seen)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        for process in &mut self.processes {
            process.kill().and_then(|()| process.wait()).ok();
        }
    }
}

fn lock(seen: &Mutex<Observations>) -> MutexGuard<'_, Observations> {
    seen.lock().expect("no thread panicked while holding the lock")
}

fn urls(endpoints: &[SocketAddr]) -> String {
    endpoints.iter().map(|address| format!("https://{address}")).collect::<Vec<_>>().join(",")
}

/// Starts a kube-apiserver whose keys have this prefix.
pub fn start_apiserver(endpoints: &[SocketAddr], files: &CertificateFiles, prefix: &str) -> Kubernetes {
    let [authority, certificate, key] = ["ca.crt", "good.crt", "good.key"].map(|file| files.text(file));
    let flags =
        ["--etcd-prefix", prefix, "--etcd-cafile", &authority, "--etcd-certfile", &certificate, "--etcd-keyfile", &key];
    Kubernetes::start(&urls(endpoints), &flags)
}

pub fn create(api: &Kubernetes) -> bool {
    static CREATED: AtomicU64 = AtomicU64::new(0);
    let object = format!(r#"{{"metadata":{{"name":"object-{}"}}}}"#, CREATED.fetch_add(1, Ordering::Relaxed));
    matches!(api.try_request("POST", &format!("{CONFIG_MAPS}?timeout=10s"), &object), Some((201, _)))
}

/// A linearizable read of a missing object.
fn read(api: &Kubernetes) -> bool {
    matches!(api.try_request("GET", &format!("{CONFIG_MAPS}/missing?timeout=10s"), ""), Some((404, _)))
}
