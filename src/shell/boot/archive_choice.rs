//! Chooses the archive that `--ringd-restore-from` restores. All functions block.
//!
//! Archives that a member has set aside are candidates, too: its later log may belong to a cluster that was founded by mistake.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use ringd_storage::archive::SET_ASIDE_PREFIX;
use ringd_storage::dir::datadir::LOCK_NAME;

use super::archived_log::{ArchivedLog, Period};

/// Archives are sought this far below the given directory. Uploads have one level for the member, and one for the archive's ID.
const DEPTH_MAX: usize = 2;

/// A directory with the log of an archive.
struct Candidate {
    path: PathBuf,
    /// A later archive has taken its place.
    is_set_aside: bool,
}

/// The newest archive in `given`. `own` is the directory to which this member archives.
pub fn newest(given: &Path, own: Option<&Path>) -> Result<ArchivedLog, String> {
    let chosen = newest_in(given)?;

    // The flag may be left from an earlier restore, whose cluster has archived to another directory.
    let Some(own) = own.filter(|own| *own != given) else { return Ok(chosen) };
    let others = find(own, 0).unwrap_or_default().into_iter().filter(|other| other.path != chosen.path);
    let open =
        |other: Candidate| ArchivedLog::open(&other.path).inspect_err(|why| tracing::warn!("ignoring {why}")).ok();
    let successors: Vec<_> = others.filter_map(open).filter(|other| other.succeeds(&chosen)).collect();
    if successors.is_empty() { Ok(chosen) } else { choose(own, successors) }
}

fn newest_in(given: &Path) -> Result<ArchivedLog, String> {
    let (mut usable, mut unusable) = (Vec::new(), Vec::new());
    for Candidate { path, is_set_aside } in
        find(given, DEPTH_MAX).map_err(|error| format!("{}: {error}", given.display()))?
    {
        match ArchivedLog::open(&path) {
            Ok(log) => usable.push(log),
            // Damage is a usual reason why a member has begun another log.
            Err(why) if is_set_aside => unusable.push((Period::of(&path)?, why)),
            // A damaged archive may be the newest one, so only the operator can decide to do without it.
            Err(why) => return Err(why),
        }
    }

    let newest = choose(given, usable)?;
    for (period, why) in unusable {
        if newest.period.starts_over(&period) {
            return Err(format!("{} belongs to a cluster that was founded after that of {why}", newest.summary()));
        }
        tracing::warn!("ignoring {why}");
    }
    Ok(newest)
}

/// The archive that continues all others in `directory`.
fn choose(directory: &Path, mut all: Vec<ArchivedLog>) -> Result<ArchivedLog, String> {
    let shown = directory.display();
    let Some(cluster) = all.iter().max_by_key(|log| log.end.index).map(|log| log.cluster) else {
        return Err(format!(
            "{shown}: it contains no archive. Check that its disk is mounted, and that it was the --ringd-archive-dir of a \
             member. To start an empty cluster, omit --ringd-restore-from"
        ));
    };

    // As in an election, the term comes first: a former leader may have many entries that were never committed.
    all.sort_by_key(|log| (log.cluster == cluster, log.end.term, log.end.index));
    let newest = all.pop().expect("one archive has this cluster");
    let is_rival = |other: &&ArchivedLog| match other.cluster == cluster {
        true => newest.period.starts_over(&other.period) || other.period.starts_over(&newest.period),
        false => !newest.succeeds(other),
    };

    let rivals: Vec<_> = all.iter().filter(is_rival).map(ArchivedLog::summary).collect();
    if rivals.is_empty() {
        return Ok(newest);
    }
    Err(format!(
        "{shown}: {} and {} are archives of different clusters. Set --ringd-restore-from to one of these paths. A cluster \
         that was founded after the loss lacks the earlier data: `ringwal ls PATH` lists the keys",
        newest.summary(),
        rivals.join(" and ")
    ))
}

/// The archives in a directory, or else in those up to `depth` levels below it.
fn find(directory: &Path, depth: usize) -> io::Result<Vec<Candidate>> {
    let inner = list(directory)?;
    let current = [directory.join("member"), directory.to_owned()];
    let set_aside = inner.iter().rev().filter(|path| name(path).starts_with(SET_ASIDE_PREFIX));

    let mut found = Vec::new();
    for path in current.into_iter().chain(set_aside.map(|path| path.join("member"))) {
        if list(&path.join("wal"))?.iter().any(|file| [".wal", ".piece"].iter().any(|end| name(file).ends_with(end))) {
            // A cluster may be lost after it has set an archive aside, and before it has begun its own.
            found.push(Candidate { path, is_set_aside: !found.is_empty() });
        }
    }
    if !found.is_empty() {
        return Ok(found);
    }

    for path in inner.iter().filter(|path| depth > 0 && name(path) != "lost+found") {
        // Data directories and backups only count if they are named.
        found.extend(find(path, depth - 1)?.into_iter().filter(|member| !member.path.join(LOCK_NAME).exists()));
    }
    Ok(found)
}

/// The sorted paths in a directory. Empty if it is missing or a file.
fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = match fs::read_dir(directory) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?,
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Vec::new(),
        Err(error) => return Err(io::Error::other(format!("cannot list {}: {error}", directory.display()))),
    };
    paths.sort();
    Ok(paths)
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}
