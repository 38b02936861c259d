//! The servers that run the cases.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use ringd_testkit::transport::{Transport, certificate};
use ringd_testkit::{Instance, Server, wait_for_spare_segment, wait_until};
use rustix::fs::{StatVfs, statvfs};
use tempfile::TempDir;

use super::context::Target;
use super::is_named;
use super::steps::{current_index, member_count};

pub const MEMBERS: usize = 3;
/// Members refuse to add or remove a member until they have been connected for five seconds.
const CLUSTER_AGE: Duration = Duration::from_secs(6);
/// The origins in the cases that need `cors`.
const CORS_FLAG: &str = "--cors=http://a.example:8080,http://b.example:8080";
/// A new server writes a few entries of its own. It is ready when its index hasn't changed for this time.
const INDEX_PAUSE: Duration = Duration::from_millis(200);
const LOG_LINES_SHOWN: usize = 15;
const MEMORY_DIR: &str = "/dev/shm";
/// Enough for the servers of all groups that run at the same time.
const MEMORY_DIR_FREE_BYTES_MIN: u64 = 4 << 30;

/// The directory for the data of the servers. It is in memory if possible.
///
/// The cases test the API, and expect every write to succeed within etcd's timeout. Each new server writes and syncs 20 MiB, so
/// the servers of all tests together can keep a disk busy for longer than that.
fn data_root() -> PathBuf {
    let is_large = |memory: StatVfs| memory.f_bavail * memory.f_frsize >= MEMORY_DIR_FREE_BYTES_MIN;
    if statvfs(MEMORY_DIR).is_ok_and(is_large) { MEMORY_DIR.into() } else { std::env::temp_dir() }
}

/// The kind of servers that a case needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Profile {
    /// One member with default settings, for many cases.
    Plain,
    /// One member with a list of allowed origins.
    Cors,
    /// Three members.
    Cluster,
    /// Three members for cases with long values. An unoptimized leader can need more than the default election timeout for such a
    /// request, and would lose it with its leadership. Other cases depend on the default, which sets the shortest TTL of leases.
    PatientCluster,
    /// One member for a single case.
    Disposable,
}

/// The programs under test.
pub struct Programs {
    pub server: PathBuf,
    /// Empty for cases that use no command line client.
    pub ctl: PathBuf,
}

pub struct Servers {
    pub target: Target,
    processes: Vec<Server>,
    _scratch: TempDir,
}

impl Servers {
    /// Starts the servers of a profile. `member` is the number of the member that receives the requests of the cases.
    pub fn start(programs: &Programs, profile: Profile, member: usize) -> Self {
        let scratch = tempfile::tempdir_in(data_root()).expect("a scratch directory");
        let names = if matches!(profile, Profile::Cluster | Profile::PatientCluster) {
            (0..MEMBERS).map(|i| format!("m{i}")).collect()
        } else {
            vec!["default".into()]
        };
        let instances: Vec<Instance> = names.iter().map(|name| Instance::named(name, scratch.path())).collect();
        let cluster: Vec<String> = instances.iter().map(|i| format!("{}={}", i.name, i.peer_url)).collect();
        let start = |instance: &Instance| {
            let mut command = instance.command_of(&programs.server);
            command.args(["--initial-cluster", &cluster.join(",")]);
            // No response shows the cost of a password hash.
            command.arg("--bcrypt-cost=4");
            if is_named(&programs.server, "etcd") {
                command.arg("--enable-v2");
            }
            if profile == Profile::Cors {
                command.arg(CORS_FLAG);
            }
            if profile == Profile::PatientCluster {
                command.arg("--election-timeout=10000");
            }
            Server::spawn(command)
        };
        let processes: Vec<Server> = instances.iter().map(start).collect();
        instances.iter().zip(&processes).for_each(|(instance, process)| instance.wait_until_served(process));
        if profile == Profile::Cluster {
            thread::sleep(CLUSTER_AGE);
        }
        if is_named(&programs.server, "ringd") {
            // Large writes would wait for it, and time out while all other servers of the tests keep the disk busy.
            instances.iter().for_each(|instance| wait_for_spare_segment(&instance.data_dir));
        }
        let instance = &instances[member];
        let host_port = format!("127.0.0.1:{}", instance.client_port);
        wait_until("an index that doesn't change", || {
            let before = current_index(&host_port);
            thread::sleep(INDEX_PAUSE);
            before.is_ok() && before == current_index(&host_port)
        });
        let target = Target {
            base_url: instance.server_url(),
            authority: Transport::selected().has_tls.then(|| certificate().to_owned()),
            data_dir: instance.data_dir.clone(),
            ctl: programs.ctl.clone(),
            members: member_count(&host_port),
            always_responds: profile != Profile::Disposable,
            host_port,
        };
        Self { target, processes, _scratch: scratch }
    }

    /// The end of the log of a server that has exited.
    pub fn log_of_exited(&self) -> Option<String> {
        let log = self.processes.iter().find(|process| process.has_exited())?.stderr();
        let lines: Vec<&str> = log.lines().collect();
        let shown = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
        Some(shown.iter().map(|line| format!("    | {line}\n")).collect())
    }
}
