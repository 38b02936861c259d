//! The servers that run the cases.

use std::path::Path;
use std::thread;
use std::time::Duration;

use ringd_testkit::cluster::Cluster;
use ringd_testkit::transport::{Transport, certificate};
use ringd_testkit::{free_port, ringd_program, wait_for, wait_until};

use super::context::Target;
use super::is_named;
use super::steps::{current_index, member_count};

pub const MEMBERS: usize = 3;
/// The origins in the cases that need `cors`.
const CORS_FLAG: &str = "--cors=http://a.example:8080,http://b.example:8080";
/// The default, with which the cases were recorded. It sets the shortest TTL of leases.
const DEFAULT_TIMEOUT_FLAG: &str = "--election-timeout=1000";
/// The features that are off by default, except for the archive and those that need other requests, such as TLS. The intervals are so
/// long that no entry changes the revisions of a case.
const FEATURE_FLAGS: [&str; 7] = [
    "--ringd-archive-retention=1h",
    "--ringd-strict-permissions",
    "--auto-compaction-retention=1h",
    "--corrupt-check-time=1h",
    "--enable-pprof",
    "--metrics=extensive",
    "--log-level=debug",
];
/// A new server writes a few entries of its own. It is ready when its index hasn't changed for this time.
const INDEX_PAUSE: Duration = Duration::from_millis(200);

/// The kind of servers that run a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Profile {
    /// One member with default settings, for many cases.
    Plain,
    /// One member with a list of allowed origins.
    Cors,
    /// One member with the features that are off by default.
    Featured,
    /// One member for a single case.
    Disposable,
    /// Three members without elections. A follower receives the requests. No lease is shorter than 15 s.
    Follower,
    /// Three members with default settings. The one with this number receives the requests, and the first one leads.
    Member(usize),
    /// Like `Member`, after ringd has replaced the last ones of three etcd members in a trial.
    Trial { etcd: &'static Path, replaced: usize, member: usize },
}

pub struct Servers {
    pub target: Target,
    cluster: Cluster,
}

impl Servers {
    /// `server` and `ctl` are the programs under test.
    pub fn start(server: &Path, ctl: &Path, profile: Profile) -> Self {
        let (mut cluster, member) = match profile {
            Profile::Plain | Profile::Cors | Profile::Featured | Profile::Disposable => {
                let mut single = Cluster::new(1, &[DEFAULT_TIMEOUT_FLAG]);
                single.nodes[0].name = "default".to_owned();
                (single, 0)
            }
            Profile::Follower => (Cluster::new(MEMBERS, &[]), 1),
            Profile::Member(member) | Profile::Trial { member, .. } => {
                (Cluster::new(MEMBERS, &[DEFAULT_TIMEOUT_FLAG]), member)
            }
        };
        cluster.nodes.iter_mut().for_each(|node| server.clone_into(&mut node.program));
        cluster.flags.push("--strict-reconfig-check=true".to_owned());
        cluster.flags.extend(is_named(server, "etcd").then(|| "--enable-v2".to_owned()));
        cluster.flags.extend((profile == Profile::Cors).then(|| CORS_FLAG.to_owned()));
        if profile == Profile::Featured {
            cluster.flags.push(format!("--ringd-archive-dir={}", cluster.scratch.path().join("archive").display()));
            cluster.flags.extend(FEATURE_FLAGS.map(str::to_owned));
        }
        let cluster = match profile {
            Profile::Trial { etcd, replaced, .. } => start_trial(cluster, etcd, replaced),
            _ => cluster.started(),
        };
        cluster.move_leader(0);
        if cluster.nodes.len() > 1 {
            wait_until_changeable(&cluster, member);
        }

        let instance = &cluster.nodes[member];
        let host_port = instance.address().to_string();
        wait_until("the version of the cluster, and an index that doesn't change", || {
            let is_decided = instance.request("GET", "/version", "").json()["etcdcluster"] != "not_decided";
            let before = current_index(&host_port);
            thread::sleep(INDEX_PAUSE);
            is_decided && before.is_ok() && before == current_index(&host_port)
        });

        let target = Target {
            base_url: instance.server_url(),
            authority: Transport::selected().has_tls.then(|| certificate().to_owned()),
            data_dir: instance.data_dir.clone(),
            ctl: ctl.to_owned(),
            members: member_count(&host_port),
            always_responds: profile != Profile::Disposable,
            host_port,
        };
        Self { target, cluster }
    }

    pub fn has_exited(&self) -> bool {
        self.cluster.all().into_iter().any(|member| self.cluster.server(member).has_exited())
    }
}

fn start_trial(mut cluster: Cluster, etcd: &Path, replaced: usize) -> Cluster {
    cluster.nodes.iter_mut().for_each(|node| etcd.clone_into(&mut node.program));
    cluster.flags.push("--enable-v2".to_owned());
    let mut cluster = cluster.started();

    for member in MEMBERS - replaced..MEMBERS {
        wait_until("the version of the cluster", || {
            let version = cluster.request(member, "GET", "/version", "").json();
            !matches!(version["etcdcluster"].as_str(), Some("not_decided" | "3.0.0"))
        });
        cluster.stop(member);
        cluster.nodes[member].program = ringd_program();
        cluster.nodes[member].flags.push("--ringd-takeover=manual".to_owned());
        cluster.restart(member);
        cluster.wait_until_served(member);
    }
    cluster
}

/// Members refuse to add or remove a member until they have been connected for five seconds.
fn wait_until_changeable(cluster: &Cluster, asked: usize) {
    let body = format!(r#"{{"peerURLs":["http://127.0.0.1:{}"]}}"#, free_port());
    let added = wait_for("a change of the members", || {
        cluster.post_json(asked, "/v2/members", &body).filter(|response| response.status == 201)
    });

    let path = format!("/v2/members/{}", added.json()["id"].as_str().expect("an ID"));
    wait_until("the removal", || matches!(cluster.request(asked, "DELETE", &path, "").status, 204 | 410));
}
