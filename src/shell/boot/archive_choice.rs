//! Chooses the archive that `--ringd-restore-from` restores. All functions block.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use ringd_storage::archive::SET_ASIDE_PREFIX;
use ringd_storage::dir::datadir::LOCK_NAME;

use super::archived_log::ArchivedLog;

/// Archives are sought this far below the given directory. Uploads have one level for the member, and one for the archive's ID.
const DEPTH_MAX: usize = 2;

/// The newest archive in `given`. `own` is the directory to which this member archives.
pub fn newest(given: &Path, own: Option<&Path>) -> Result<ArchivedLog, String> {
    let chosen = newest_in(given)?;

    // The flag may be left from an earlier restore, whose cluster has archived to another directory.
    let own = own.and_then(|own| find(own, 0).ok()?.pop()).filter(|own| *own != chosen.path);
    let own = own.and_then(|own| ArchivedLog::open(&own).inspect_err(|why| tracing::warn!("ignoring {why}")).ok());
    Ok(own.filter(|own| own.succeeds(&chosen)).unwrap_or(chosen))
}

fn newest_in(given: &Path) -> Result<ArchivedLog, String> {
    let shown = given.display();
    let paths = find(given, DEPTH_MAX).map_err(|error| format!("{shown}: {error}"))?;
    // A damaged archive may be the newest one, so only the operator can decide to do without it.
    let mut all = paths.iter().map(|path| ArchivedLog::open(path)).collect::<Result<Vec<_>, _>>()?;
    let Some(cluster) = all.iter().max_by_key(|log| log.end.index).map(|log| log.cluster) else {
        return Err(format!(
            "{shown}: it contains no archive. Check that its disk is mounted, and that it was the --ringd-archive-dir of a \
             member. To start an empty cluster, omit --ringd-restore-from"
        ));
    };

    // As in an election, the term comes first: a former leader may have many entries that were never committed.
    all.sort_by_key(|log| (log.cluster == cluster, log.end.term, log.end.index));
    let newest = all.pop().expect("one archive has this cluster");
    match all.iter().find(|other| other.cluster != cluster && !newest.succeeds(other)) {
        None => Ok(newest),
        Some(other) => Err(format!(
            "{shown}: {} and {} are archives of different clusters. Set --ringd-restore-from to one archive",
            newest.path.display(),
            other.path.display()
        )),
    }
}

/// The directories with the log of an archive.
fn find(directory: &Path, depth: usize) -> io::Result<Vec<PathBuf>> {
    let inner = list(directory)?;
    // A cluster may be lost after it has set an archive aside, and before it has begun its own.
    let set_aside =
        inner.iter().rev().filter(|path| name(path).starts_with(SET_ASIDE_PREFIX)).map(|path| path.join("member"));
    for member in [directory.join("member"), directory.to_owned()].into_iter().chain(set_aside) {
        if list(&member.join("wal"))?.iter().any(|file| [".wal", ".piece"].iter().any(|end| name(file).ends_with(end)))
        {
            return Ok(vec![member]);
        }
    }

    let mut found = Vec::new();
    for path in inner.iter().filter(|path| depth > 0 && name(path) != "lost+found") {
        // Data directories and backups only count if they are named.
        found.extend(find(path, depth - 1)?.into_iter().filter(|member| !member.join(LOCK_NAME).exists()));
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
