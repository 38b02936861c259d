//! `ringwal verify` for etcd's files: their damage, whether etcd would start, and whether the log and the database agree.

use std::io;
use std::path::Path;

use ringd_cli::shell_word;
use ringd_core::history::replay::etcd::EtcdSource;
use ringd_storage::etcd::inspect::{EtcdFiles, Start};
use ringd_storage::etcd::rescue::Transaction;
use ringd_storage::io::damage::{Damage, DamageList};

use crate::verify::{Finding, Report};
use crate::{CommandError, PathArgs, progress};

const NO_CHECKSUMS: &str =
    "the pages of a database have no checksums: only the log, or the hash of a snapshot file, reveals a changed value";

pub fn check(args: &PathArgs) -> Result<Report, CommandError> {
    let (damage, progress) = (DamageList::default(), progress::lines());
    let (source, disagreements) = crate::etcd::read(args, &damage, |source| source.disagreements(&progress))?;
    let (files, head) = (&source.files, source.database.as_ref().map(|database| &database.head));

    let start = files.start(head.map(|head| head.version).unwrap_or_default())?;
    let mut refusals = broken_pages(&source)?;
    let mut faults = damage.take();
    match start.clone() {
        Some(Start::Fails(refusal)) => refusals.push(refusal),
        Some(Start::SkipsEntries(fault)) => faults.push(fault),
        Some(Start::Succeeds) | None => {}
    }

    let mut report = Report { notes: vec![source.extent()], ..Report::default() };
    report.notes.extend(head.map(|_| NO_CHECKSUMS.to_owned()));
    let is_refused = !refusals.is_empty();

    refusals.retain(|one| !faults.iter().any(|other| (&other.file, other.offset) == (&one.file, one.offset)));
    faults.extend(refusals);
    if let Some(database) = &source.database {
        let file = || database.path.display().to_string();
        faults.extend(disagreements?.iter().map(|what| Damage { file: file(), offset: 0, what: what.to_string() }));
    }

    let (starts, note) = match start {
        Some(_) if is_refused => (Some(false), "etcd would not start on these files, unless it overlooks the damage"),
        Some(_) if faults.is_empty() => (Some(true), "etcd would start on these files"),
        Some(_) => (None, "etcd may start on these files, but can hang, or have wrong data"),
        None if files.is_in_use() => (None, "a member is running on these files"),
        None => (None, "only a whole data directory shows whether etcd would start"),
    };
    report.starts = starts;
    report.notes.push(note.to_owned());

    let remedy = remedy(args, &source);
    let finding = |Damage { file, offset, what }| Finding { file, offset, verdict: what, remedy: remedy.clone() };
    report.findings = faults.into_iter().map(finding).collect();
    Ok(report)
}

/// The pages at which bbolt fails when it opens the database.
fn broken_pages(source: &EtcdSource) -> Result<Vec<Damage>, CommandError> {
    let chosen = source.database.as_ref().map(|database| &database.path).or(source.files.database.as_ref());
    let Some(path) = chosen.filter(|_| !source.files.is_in_use()) else { return Ok(Vec::new()) };

    let check =
        || -> io::Result<_> { Transaction::newest(path)?.map_or(Ok(Vec::new()), |newest| newest.check_pages()) };
    check().map_err(|error| CommandError::Message(format!("{}: {error}", path.display())))
}

fn remedy(args: &PathArgs, source: &EtcdSource) -> String {
    let word = |path: &Path| shell_word(path.as_os_str().as_encoded_bytes());
    let wal_dir = args.wal_dir.as_ref().map(|path| format!(" --wal-dir {}", word(path))).unwrap_or_default();
    let rescue = format!("ringwal rescue {} rescued.db{wal_dir}", word(args.given()));

    let newest_snapshot = || {
        let mut newest_first = source.files.snapshots.iter().rev();
        newest_first.find_map(|(_, path)| EtcdFiles::read_snapshot(path, &DamageList::default()).ok()?)
    };
    let stored = source.database.as_ref().map(|database| database.head.members.len()).filter(|count| *count > 0);
    let members = stored.or_else(|| newest_snapshot().map(|snapshot| snapshot.voters.len() + snapshot.learners.len()));

    // Commands in backticks are listed as the steps to take, which a rescue isn't while other members have the data.
    let replace = "replace this member (etcdctl member remove, move its directory aside, etcdctl member add)";
    match (&source.files.member, members) {
        (None, _) => format!("keep the file, and use another backup. Without one, `{rescue}` saves what is left"),
        (Some(_), Some(1)) => {
            format!("keep the files, and run `{rescue}`, which writes a snapshot and lists what is lost")
        }
        (Some(_), _) => format!("keep the files. If the cluster is healthy, {replace}. Otherwise: {rescue}"),
    }
}
