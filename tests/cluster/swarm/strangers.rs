//! Steps in which hosts run with another history than that of the cluster, or nearly do.
//!
//! Such a *stranger* has the peer URL and the settings of its host's member, but its own directory and client port. The clients of
//! the round therefore only notice it if a member takes over its data, or stops because of it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use ringd_storage::ids::{Generation, MemberId, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::rejoin_notes::store_generations;
use ringd_storage::payload::members::member_id;
use ringd_testkit::{Client, Server, wait_until};

use super::faults::Fault;
use super::hosts::Program;
use super::losses::remove;
use super::operator::Operator;
use crate::cluster::common::{SIGSTOP, SIGTERM};

/// Long enough for a founder to listen, and for an election.
const FOUNDING_TIME: Duration = Duration::from_secs(4);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The process ends when this value is dropped.
struct Stranger {
    server: Server,
    address: SocketAddr,
}

impl Stranger {
    fn is_ready(&self) -> bool {
        let response =
            Client::connect(self.address, PROBE_TIMEOUT).and_then(|mut it| it.try_request("GET", "/readyz", ""));
        response.is_ok_and(|response| response.status == 200)
    }
}

impl Operator {
    /// Starts a majority with empty disks, while the other members accept connections but don't answer.
    pub fn slow_start(&mut self) -> Option<()> {
        let (majority, minority) = self.split()?;
        majority.iter().for_each(|&member| self.shut_down(member));
        for member in minority {
            self.hosts.signal(member, SIGSTOP);
            self.add(Fault::Paused(member));
        }

        let strangers = self.start_strangers(&majority);
        sleep(FOUNDING_TIME);
        assert!(!strangers.iter().any(Stranger::is_ready), "members with empty disks have founded a cluster");
        Some(())
    }

    /// Lets a majority with empty disks found the cluster again, and starts the other members beside them.
    pub fn wipe_majority(&mut self) -> Option<()> {
        let (majority, minority) = self.split()?;
        self.hosts.members().into_iter().for_each(|member| self.shut_down(member));

        let strangers = self.start_strangers(&majority);
        wait_until("the second cluster", || strangers.iter().all(Stranger::is_ready));
        self.resume(&minority);
        sleep(FOUNDING_TIME);
        assert!(!minority.iter().any(|&member| self.hosts.probe(member)), "a member serves in the second cluster");
        Some(())
    }

    /// Boots hosts with their disks from an earlier cluster, in which all other members had rejoined.
    pub fn earlier_host(&mut self) -> Option<()> {
        let (majority, minority) = self.split()?;
        let all = self.hosts.members();
        all.iter().for_each(|&member| self.shut_down(member));

        let earlier = self.start_strangers(&all);
        wait_until("the earlier cluster", || earlier.iter().all(Stranger::is_ready));
        // Only a stop or a later entry, such as that of a rejoin, records that the history ID is committed.
        for mut stranger in earlier {
            stranger.server.signal(SIGTERM);
            stranger.server.wait_for_exit();
        }

        let generation = Generation { rejoins: 99, at: UnixNanos::ZERO };
        let generations = majority.iter().map(|&member| (self.founding_id(member), generation)).collect();
        let initial = self.hosts.cluster.initial(&all);
        let mut strangers = Vec::new();
        for host in minority {
            let wal_dir = FsMedium::open(&self.stranger_dir(host).join("member/wal")).expect("a log");
            store_generations(&wal_dir, &generations).expect("notes");
            strangers.push(self.start_stranger(host, &initial, &[]));
        }

        self.resume(&majority);
        sleep(FOUNDING_TIME);
        assert!(
            !majority.iter().any(|&member| self.hosts.cluster.log(member).contains("the process restarts")),
            "a member has given up its log"
        );
        Some(())
    }

    /// Starts a member without its data but with `--ringd-restore-from`: first alone and with flags that name no other member, and
    /// then beside its cluster.
    pub fn leftover_restore(&mut self) -> Option<()> {
        let (majority, _) = self.split()?;
        let member = self.choose(&majority).filter(|&member| self.hosts.rejoins(member))?;
        let flags = [format!("--ringd-restore-from={}", self.archive_of(member)?.display())];
        for member in self.hosts.members() {
            self.take_down(member, SIGTERM);
            self.wait_for_exit(member);
        }

        remove(&self.stranger_dir(member));
        let stranger = self.start_stranger(member, &self.hosts.cluster.initial(&[member]), &flags);
        wait_until("the restored cluster", || stranger.is_ready());
        self.resume(&self.others(member));
        stranger.server.wait_for_log("has a second cluster beside an existing one");
        drop(stranger);

        self.recover();
        self.wipe(member);
        self.cancel_start(member);
        self.hosts.start(member, &flags);
        Some(())
    }

    /// Ends all faults, and divides the members into a majority and the rest.
    fn split(&mut self) -> Option<(Vec<usize>, Vec<usize>)> {
        let mut members = self.hosts.members();
        let has_history_id =
            !self.hosts.is_trial && members.iter().all(|&it| self.hosts.hosts[it].program == Program::Ringd);
        if members.len() < 3 || !has_history_id {
            return None;
        }

        self.recover();
        for host in self.hosts.cluster.all().into_iter().filter(|host| !members.contains(host)) {
            self.wait_for_removed(host);
        }

        let first = self.random.below(members.len() as u64) as usize;
        members.rotate_left(first);
        let minority = members.split_off(members.len() / 2 + 1);
        Some((members, minority))
    }

    /// Starts members that are down.
    fn resume(&mut self, members: &[usize]) {
        self.end(|fault| matches!(fault, Fault::Down(member) if members.contains(member)));
    }

    fn founding_id(&self, member: usize) -> MemberId {
        member_id(&[self.hosts.cluster.nodes[member].peer_url.clone()], "etcd-cluster")
    }

    fn stranger_dir(&self, host: usize) -> PathBuf {
        self.hosts.dir().join(format!("stranger-m{host}"))
    }

    /// Starts founders with empty disks.
    fn start_strangers(&mut self, hosts: &[usize]) -> Vec<Stranger> {
        let initial = self.hosts.cluster.initial(&self.hosts.members());
        hosts.iter().for_each(|&host| remove(&self.stranger_dir(host)));
        hosts.iter().map(|&host| self.start_stranger(host, &initial, &[])).collect()
    }

    fn start_stranger(&mut self, host: usize, initial: &str, extra: &[String]) -> Stranger {
        let mut address = self.hosts.cluster.nodes[host].address();
        address.set_port(address.port() ^ 1 << 10);

        let mut command = self.hosts.command_of_stranger(host, initial);
        command.arg("--data-dir").arg(self.stranger_dir(host)).args(extra);
        command
            .args(["--listen-client-urls", "--advertise-client-urls"].map(|flag| format!("{flag}=http://{address}")));

        self.note(&format!("  a stranger starts on m{host} with {initial} {}", extra.join(" ")));
        let output = self.hosts.record.new_output(&format!("stranger-m{host}"));
        Stranger { server: Server::spawn_with_log(&mut command, &output).expect("a process"), address }
    }
}
