//! `ringwal rescue`: writes a snapshot of etcd from a damaged directory, and lists what is lost or uncertain.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use ringd_cli::shell_word;
use ringd_core::history::change::put_text;
use ringd_core::history::replay::rescue::{Doubt, Rescue, Rescued};
use ringd_core::history::text::escape;
use ringd_input::terminal::item;
use ringd_storage::etcd::output::Hashed;
use ringd_storage::etcd::rescue::Spool;
use serde_json::{Map, Value, json};
use tempfile::NamedTempFile;

use crate::source::InspectedPath;
use crate::{CommandError, ExitStatus, PathArgs, progress, temporary};

/// More revisions than a client can have seen after those in the files.
const BUMP: u64 = 1_000_000_000;

#[derive(Debug, Args)]
pub struct RescueArgs {
    #[command(flatten)]
    pub common: PathArgs,
    /// New file for the snapshot, outside of PATH. Its disk needs room for twice the data
    #[arg(value_name = "OUT")]
    out: PathBuf,
    /// Also write the keys that are listed as unconfirmed. Some of them may have been deleted
    #[arg(long)]
    include_unconfirmed: bool,
    /// Raise the revision by this number and compact the history, for an etcdctl whose restore lacks this flag
    #[arg(long, value_name = "NUMBER", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..1 << 60))]
    bump_revision: u64,
}

/// The word in the list, and its meaning.
const fn describe(doubt: Doubt, includes_unconfirmed: bool) -> (&'static str, &'static str) {
    match doubt {
        Doubt::Outdated => ("uncertain", "written, but a later change or a deletion may be lost"),
        Doubt::Requested => ("from-log", "written as a request in the log has it, with a new revision"),
        Doubt::Deleted => ("deleted", "left out, because a request in the log deletes it"),
        Doubt::Unrequested => ("not-in-log", "written, but no request in the log has this key with this value"),
        Doubt::Uncommitted => ("uncommitted", "changed by an entry that isn't known to be committed"),
        Doubt::Unconfirmed if includes_unconfirmed => ("unconfirmed", "written, but may have been deleted or refused"),
        Doubt::Unconfirmed => {
            ("unconfirmed", "left out, because it may have been deleted or refused. --include-unconfirmed writes it")
        }
        Doubt::LostLease => ("lost-lease", "written, but doesn't expire"),
        Doubt::Damaged => ("damaged", "left out, because its value is damaged"),
    }
}

pub fn run(args: &RescueArgs, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    let source = InspectedPath::find(&args.common.path, args.common.wal_dir.as_deref())?;
    let failed = |error: io::Error| CommandError::Message(format!("{}: {error}", args.out.display()));
    let directory = temporary::directory_in(&check(args, &source)?).map_err(failed)?;
    let mut file = Hashed::new(NamedTempFile::new_in(&directory).map_err(failed)?);

    // A reader that closes the output must not end the rescue.
    let (mut counts, mut printed) = (BTreeMap::<Doubt, u64>::new(), Ok(()));
    let mut list = |key: &[u8], doubt| {
        *counts.entry(doubt).or_default() += 1;
        if printed.is_ok() {
            printed = print_key(args, key, doubt, out);
        }
    };
    let mut rescue = Rescue {
        writes_unconfirmed: args.include_unconfirmed,
        bump_revision: args.bump_revision,
        progress: &progress::lines(),
        list: &mut list,
    };

    let rescued = match &source {
        InspectedPath::Etcd(files) => {
            rescue.of_etcd(files, Spool::new(tempfile::tempfile_in(&directory).map_err(failed)?), &mut file)
        }
        InspectedPath::Directory(dirs) => {
            rescue.of_ringd(&dirs.wal, dirs.snap.as_ref().unwrap_or(&dirs.wal), &mut file)
        }
        InspectedPath::Segment(..) | InspectedPath::Snapshot(..) => unreachable!("single files were refused"),
    };
    let rescued = rescued.map_err(|error| CommandError::Message(format!("no snapshot was written: {error}")))?;

    let is_useful = rescued.keys > 0 || rescued.losses.is_empty() && counts.is_empty();
    if is_useful {
        let file = file.finish().map_err(failed)?;
        file.as_file().sync_all().map_err(failed)?;
        file.persist_noclobber(&args.out).map_err(|refused| failed(refused.error))?;
        std::fs::File::open(directory.join("..")).and_then(|parent| parent.sync_all()).map_err(failed)?;
    }

    let printed = printed.and_then(|()| print_summary(args, &rescued, &counts, is_useful, out));
    match is_useful {
        true => Ok(printed.map(|()| ExitStatus::Fine)?),
        false => Err(CommandError::Damage("no key can be rescued, so no snapshot was written".to_owned())),
    }
}

/// Returns the directory of the new file.
fn check(args: &RescueArgs, source: &InspectedPath) -> Result<PathBuf, CommandError> {
    let (path, out) = (args.common.given().display(), args.out.display());
    let refuse = |why: String| Err(CommandError::Message(why));

    let (is_in_use, mut directories): (_, Vec<&Path>) = match source {
        InspectedPath::Etcd(files) => (files.is_in_use(), files.member.iter().map(PathBuf::as_path).collect()),
        InspectedPath::Directory(dirs) => (dirs.live, dirs.snap.iter().map(|snap| snap.path()).collect()),
        InspectedPath::Segment(..) | InspectedPath::Snapshot(..) => {
            return refuse(format!("{path} is no data directory, and no file of etcd: give the data directory"));
        }
    };
    if is_in_use {
        return refuse(format!(
            "a member is running on {path}: stop it, or save a snapshot with `etcdctl snapshot save`"
        ));
    }
    if args.out.symlink_metadata().is_ok() {
        return refuse(format!("{out} exists already: choose another name"));
    }

    let parent = args.out.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let parent = parent.canonicalize().map_err(|error| CommandError::Message(format!("{out}: {error}")))?;
    directories.extend([&args.common.path].into_iter().chain(&args.common.wal_dir).map(PathBuf::as_path));
    if directories.iter().any(|directory| directory.canonicalize().is_ok_and(|directory| parent.starts_with(directory)))
    {
        return refuse(format!("{out} is among the files to rescue, which stay unchanged: choose another directory"));
    }
    Ok(parent)
}

fn print_key(args: &RescueArgs, key: &[u8], doubt: Doubt, out: &mut dyn Write) -> io::Result<()> {
    let (word, _) = describe(doubt, args.include_unconfirmed);
    if !args.common.json {
        return writeln!(out, "{word:<12} {}", escape(key, false));
    }

    let mut object = Map::new();
    put_text(&mut object, "key", key);
    object.insert("doubt".to_owned(), word.into());
    writeln!(out, "{}", Value::Object(object))
}

fn print_summary(
    args: &RescueArgs,
    Rescued { keys, leases, users, revision, compacted, notes, losses }: &Rescued,
    counts: &BTreeMap<Doubt, u64>,
    is_written: bool,
    out: &mut dyn Write,
) -> io::Result<()> {
    let file = shell_word(args.out.as_os_str().as_encoded_bytes());
    let bump =
        if args.bump_revision == 0 { format!(" --bump-revision {BUMP} --mark-compacted") } else { String::new() };
    let command = format!("etcdutl snapshot restore {file} --data-dir rescued.etcd{bump}");
    let listed = counts.iter().map(|(doubt, count)| (describe(*doubt, args.include_unconfirmed), count));

    if args.common.json {
        let listed = Map::from_iter(listed.map(|((word, _), count)| (word.to_owned(), (*count).into())));
        let summary = json!({
            "written": is_written, "keys": keys, "leases": leases, "users": users, "revision": revision, "compacted": compacted,
            "listed": listed, "losses": losses, "notes": notes, "commands": Vec::from_iter(is_written.then_some(command)),
        });
        return writeln!(out, "{summary}");
    }

    notes.iter().try_for_each(|note| writeln!(out, "note: {}", item(note)))?;
    losses.iter().try_for_each(|loss| writeln!(out, "lost: {}", item(loss)))?;
    for ((word, meaning), count) in listed {
        writeln!(out, "{count} listed as {word}: {meaning}")?;
    }
    if !is_written {
        return Ok(());
    }

    if losses.is_empty() && counts.is_empty() {
        writeln!(out, "nothing is known to be lost")?;
    }
    writeln!(out, "wrote {file} with {keys} keys, {leases} leases and {users} users at rev:{revision}")?;
    writeln!(out, "\nKeep the old files. Stop all members, and restore each with its --name, --initial-cluster and")?;
    writeln!(out, "--initial-advertise-peer-urls. The higher revision makes Kubernetes' caches read all keys again:")?;
    writeln!(out, "\n    {command}")
}
