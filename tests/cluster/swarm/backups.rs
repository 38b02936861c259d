//! Steps that make backups, and the check that each backup and archive restores what it claims.

use std::path::PathBuf;
use std::process::Output;

use ringd_messages::v3::*;
use ringd_testkit::disk::text;
use ringd_testkit::v3::{put_request, range_request, revision};
use ringd_testkit::{Instance, PATIENCE, Server, wait_for};

use super::connection::{Connection, ROOT, TIMEOUT};
use super::history::Request;
use super::hosts::Program;
use super::model::Model;
use super::operator::Operator;
use crate::tools::common::{all_text, ringctl};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A file from `snapshot save`.
    Snapshot,
    /// A directory from `ringctl backup`, an archive, or the data directory of a stopped member.
    Directory,
}

#[derive(Clone, Debug)]
pub struct Backup {
    pub kind: Kind,
    pub path: PathBuf,
    /// The backup must have all writes up to this revision.
    pub revision: i64,
}

impl Operator {
    /// Runs `ringctl snapshot save` at any member.
    pub fn save_snapshot(&mut self) -> Option<()> {
        let path = self.hosts.dir().join(format!("snapshot-{}-{}", self.position, self.backups.len()));
        let revision = self.request("a snapshot", |operator, connection| {
            let revision = operator.write_at(connection)?;
            let endpoint = operator.hosts.cluster.nodes[connection.member].client_url();
            let user = operator.hosts.plan.has_auth.then(|| format!("--user={ROOT}:{ROOT}"));
            let args: Vec<&str> = user
                .as_deref()
                .into_iter()
                .chain(["--endpoints", &endpoint, "snapshot", "save", text(&path)])
                .collect();

            let output = ringctl("3", &args);
            operator.note(&format!("  at m{}: {}", connection.member, all_text(&output).trim_end()));
            output.status.success().then_some(revision)
        });
        self.backups.push(Backup { kind: Kind::Snapshot, path, revision });
        Some(())
    }

    /// Runs `ringctl backup` for a running member.
    pub fn copy_directory(&mut self) -> Option<()> {
        // The command doesn't read etcd's files.
        if self.hosts.is_trial {
            return None;
        }
        let (member, revision) =
            self.request("a write", |operator, connection| Some((connection.member, operator.write_at(connection)?)));

        let path = self.hosts.dir().join(format!("backup-{}", self.position));
        let mut args = vec!["backup", "--data-dir", text(self.hosts.data_dir(member)), "--backup-dir", text(&path)];
        args.extend(self.hosts.hosts[member].wal_dir.iter().flat_map(|dir| ["--wal-dir", text(dir)]));
        self.note(&format!("  at m{member}"));
        succeed(ringctl("2", &args));

        self.backups.push(Backup { kind: Kind::Directory, path, revision });
        Some(())
    }

    /// Returns a revision that the member has acknowledged.
    fn write_at(&self, connection: &Connection) -> Option<i64> {
        let put = Request::Put(put_request("backup", &self.position.to_string()));
        Some(self.hosts.clients.call(connection, put, TIMEOUT)?.ok()?.revision)
    }

    /// The archive of a member, if its last process had one.
    pub fn archive_of(&self, member: usize) -> Option<PathBuf> {
        self.hosts.flag(member, "--ringd-archive-dir").map(PathBuf::from)
    }

    /// Restores a backup as a single member, and compares its keys with the model.
    pub fn check_backup(&mut self, backup: &Backup, model: &Model) {
        self.note(&format!("restoring {backup:?}"));
        let mut instance = Instance::with_flags(&["--force-new-cluster", "--enable-v2=true", "--logger=text"]);
        instance.flags.push("--quota-backend-bytes=-1".to_owned());
        let (from, to) = (text(&backup.path), text(&instance.data_dir));
        succeed(match backup.kind {
            Kind::Snapshot => ringctl("3", &["snapshot", "restore", from, "--data-dir", to]),
            Kind::Directory => ringctl("2", &["backup", "--data-dir", from, "--backup-dir", to]),
        });

        let mut command = std::process::Command::new(Program::Ringd.path());
        command.args(instance.command().get_args());
        let output = self.hosts.record.new_output("restored");
        let server = instance.started(Server::spawn_with_log(&mut command, &output).expect("a process"));
        let found = wait_for("the restored keys", || {
            let mut connection = Connection::open(0, instance.address())?;
            if self.hosts.plan.has_auth {
                connection.log_in_as_root()?;
            }
            read_all(&connection)
        });

        server.kill();
        self.hosts.record.check_output(None, &output);
        check_restored(backup, &found, model);
    }
}

pub fn succeed(output: Output) {
    assert!(output.status.success(), "ringctl has failed: {}", all_text(&output));
}

pub fn read_all(connection: &Connection) -> Option<RangeResponse> {
    connection.call_method(Method::Range, &range_request("\0", "\0"), PATIENCE)?.ok()
}

/// Checks that a restored cluster has the keys of one revision that the backup may have. Leases may have ended since the restore.
pub fn check_restored(backup: &Backup, found: &RangeResponse, model: &Model) {
    let has_keys_of = |revision: i64| {
        let mut found = found.kvs.iter().peekable();
        model.all_keys(revision).all(|kv| found.next_if_eq(&kv).is_some() || kv.lease != 0) && found.next().is_none()
    };

    let current = revision(&found.header);
    let newest_key = found.kvs.iter().map(|kv| kv.mod_revision).max().unwrap_or(0);
    let is_right = (backup.revision.max(newest_key)..=current.min(model.revision())).any(has_keys_of);
    assert!(
        is_right,
        "{backup:?} has restored the revision {current} with a key of revision {newest_key}, which the cluster never had"
    );
}
