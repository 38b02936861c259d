//! Steps that replace the cluster as the manual describes it. They begin when all members have stopped.

use std::sync::atomic::Ordering::SeqCst;

use ringd_messages::v3::*;
use ringd_testkit::disk::text;
use ringd_testkit::v3::{delete_request, revision};

use super::backups::{Backup, Kind, check_restored, read_all, succeed};
use super::connection::TIMEOUT;
use super::faults::FILL_KEYS;
use super::history::Start;
use super::losses::remove;
use super::model::Model;
use super::operator::Operator;
use super::steps::Step;
use crate::cluster::common::SIGTERM;
use crate::tools::archiving::files;
use crate::tools::common::ringctl;

impl Operator {
    /// Provides what a restore needs, while the old cluster still runs.
    pub fn prepare(&mut self, restore: Step) {
        self.take_over();
        if restore == Step::RestoreSnapshot && !self.backups.iter().any(|backup| backup.kind == Kind::Snapshot) {
            self.save_snapshot();
        }

        // After a takeover, a member gets its archive with the next start.
        for member in self.hosts.members().into_iter().filter(|_| restore == Step::RestoreArchive) {
            if self.archive_of(member).is_none() {
                self.take_down(member, SIGTERM);
            }
        }
    }

    /// Restores any earlier snapshot on all members.
    pub fn restore_snapshot(&mut self) -> Option<()> {
        let snapshots: Vec<&Backup> = self.backups.iter().filter(|backup| backup.kind == Kind::Snapshot).collect();
        let backup = self.random.pick(&snapshots).clone();
        let bump: &[&str] = self.random.pick(&[&[], &["--bump-revision=1000000000", "--mark-compacted"]]);
        let initial = format!("--initial-cluster={}", self.hosts.cluster.initial(&self.hosts.members()));
        let token = format!("--initial-cluster-token=restore-{}", self.position);

        self.discard_cluster(None);
        self.hosts.cluster.all().into_iter().for_each(|host| self.discard_archive(host));
        for member in self.hosts.members() {
            let node = &self.hosts.cluster.nodes[member];
            let mut args = vec!["snapshot", "restore", text(&backup.path), &initial, &token, "--name", &node.name];
            args.extend(["--data-dir", text(&node.data_dir), "--initial-advertise-peer-urls", &node.peer_url]);
            args.extend(self.hosts.hosts[member].wal_dir.iter().flat_map(|dir| ["--wal-dir", text(dir)]));
            succeed(ringctl("3", &[&args, bump].concat()));
            self.hosts.start(member, &[]);
        }
        self.restored = Some(backup);
        Some(())
    }

    /// Starts all members without their data, and with `--ringd-restore-from`.
    pub fn restore_archive(&mut self) -> Option<()> {
        let initial = self.hosts.cluster.initial(&self.hosts.members());
        self.discard_cluster(None);
        let free_hosts = self.hosts.cluster.all().into_iter().filter(|&host| !self.hosts.hosts[host].is_member);
        free_hosts.for_each(|host| self.discard_archive(host));

        for member in self.hosts.members() {
            let path = self.archive_of(member).expect("an archive");
            // Later starts have neither flag, because they could found a second cluster.
            self.hosts.hosts[member].founders = Some(initial.clone());
            self.hosts.start(member, &[format!("--ringd-restore-from={}", path.display())]);
            self.hosts.hosts[member].founders = None;
            self.restored = Some(Backup { kind: Kind::Directory, path, revision: self.last_revision });
        }
        Some(())
    }

    /// Continues with one member. Later steps add the others.
    pub fn force_new_cluster(&mut self) -> Option<()> {
        let member = self.choose(&self.hosts.members())?;
        self.discard_cluster(Some(member));
        self.others(member).into_iter().for_each(|other| self.hosts.hosts[other].is_member = false);

        self.hosts.start(member, &["--force-new-cluster".to_owned()]);
        let path = self.hosts.data_dir(member).to_owned();
        self.restored = Some(Backup { kind: Kind::Directory, path, revision: self.last_revision });
        Some(())
    }

    /// A member only replaces the archive of another cluster if it is restored from an archive. A restore doesn't choose between
    /// unrelated clusters, so the archives that were set aside go as well.
    fn discard_archive(&self, host: usize) {
        self.archive_of(host).iter().flat_map(|archive| files(archive)).for_each(|inner| remove(&inner));
    }

    /// Deletes the data of all hosts but `survivor`.
    fn discard_cluster(&mut self, survivor: Option<usize>) {
        for host in self.hosts.cluster.all() {
            self.hosts.hosts[host].founders = None;
            self.discard_old_data(host);
            if survivor != Some(host) {
                self.discard_data(host);
            }
        }
        self.backups.clear();
        self.users.clear();
    }

    /// Compares the restored cluster with the `model` of the old one. Returns the state from which the clients continue.
    pub fn check_restore(&mut self, model: &Model) -> Start {
        self.hosts.clients.has_auth.store(self.hosts.plan.has_auth, SeqCst);
        self.recover();
        let backup = self.restored.take().expect("a restore");
        check_restored(&backup, &self.request("the restored keys", |_, connection| read_all(connection)), model);

        // Without leases, the keys stay the same until the clients begin. The snapshot may be from a time with a full quota.
        self.request("the start of a history", |operator, connection| {
            let leases: LeaseLeasesResponse = connection.call_method(Method::LeaseLeases, &(), TIMEOUT)?.ok()?;
            for lease in &leases.leases {
                connection.call(&LeaseRevokeRequest { id: lease.id })?.ok();
            }
            let revision = revision(&connection.call(&delete_request(FILL_KEYS.0, FILL_KEYS.1))?.ok()?.header);
            connection.call(&CompactionRequest { revision, physical: false })?.ok();
            for directory in ["register", "created"] {
                let path = format!("/v2/keys/{directory}?recursive=true");
                operator
                    .hosts
                    .cluster
                    .try_request(connection.member, "DELETE", &path, "")
                    .filter(|response| response.status < 500)?;
            }

            let keys = read_all(connection)?.kvs;
            let status: StatusResponse = connection.call_method(Method::Status, &(), TIMEOUT)?.ok()?;
            leases.leases.is_empty().then_some(Start { index: status.raft_applied_index, revision, keys })
        })
    }
}
