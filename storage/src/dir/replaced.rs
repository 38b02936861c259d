//! The files that a member has moved aside to begin a new log. All functions block.
//!
//! They are in `member/replaced-N`, which has the layout of the directory `member`. Files can't be renamed to another mount, so a
//! directory of the log or of the snapshots that is on one has its own `replaced-N`.

use std::io;
use std::path::PathBuf;

use super::datadir::DataDir;
use super::history_files::former_name;
use super::ownership::parent;
use super::{incomplete, kept};
use crate::archive::HELD_NAME;
use crate::change_index::DIRECTORY_NAME;
use crate::io::fs::FsMedium;
use crate::io::medium::Medium as _;
use crate::log::format::{OWNER_NAME, parse_spare_name};
use crate::log::rejoin_notes::belongs_to_log;

pub const REPLACED_PREFIX: &str = "replaced-";
/// Takes the place of [`REPLACED_PREFIX`] for files of a removed or unknown member that only the operator may delete.
pub const REMOVED_PREFIX: &str = "removed-";

/// The number in the name of a directory with replaced files. `None` for other names.
#[must_use]
pub fn parse_name(name: &str) -> Option<u64> {
    name.strip_prefix(REPLACED_PREFIX)?.parse().ok()
}

fn number_of(name: &str) -> Option<u64> {
    parse_name(name).or_else(|| name.strip_prefix(REMOVED_PREFIX)?.parse().ok())
}

/// The directories with either prefix, and their numbers.
pub fn list(wal: &FsMedium, snap: &FsMedium) -> io::Result<Vec<(u64, PathBuf)>> {
    list_in([&FsMedium::open(parent(snap.path()))?, wal, snap])
}

fn list_in(roots: [&FsMedium; 3]) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for root in roots {
        found.extend(root.list()?.iter().filter_map(|name| Some((number_of(name)?, root.path().join(name)))));
    }
    Ok(found)
}

/// Moves the log, the snapshots and all that was derived from them. Returns the directories that have got files. Only the open
/// directories change, wherever their paths lead.
///
/// An interruption leaves a part of the files, so the log must have been [marked](crate::log::rejoin_notes::mark_unusable).
pub fn move_aside(directory: &DataDir, prefix: &str) -> io::Result<Vec<PathBuf>> {
    let (member, wal, snap) = (directory.member(), directory.wal(), directory.snap());
    let last = list_in([member, wal, snap])?.into_iter().map(|(number, _)| number).max().unwrap_or(0);
    let name = format!("{prefix}{}", last.saturating_add(1));

    // Spares have no data, and the new log may need their space.
    wal.list()?.iter().filter(|name| parse_spare_name(name).is_some()).try_for_each(|name| wal.remove(name))?;

    let mut targets = Vec::new();
    // The name of the owner moves last, because the next start needs it after an interruption.
    let parts =
        [(snap, Some("snap"), is_data as fn(&str) -> bool), (wal, Some("wal"), is_data), (member, None, is_derived)];
    for (source, part, must_move) in parts {
        let mut names = source.list()?;
        names.retain(|name| must_move(name));
        if names.is_empty() {
            continue;
        }

        let move_below = |root: &FsMedium| {
            let target = root.subdirectory(&name)?;
            move_files(source, &names, &part.map_or_else(|| Ok(target.clone()), |part| target.subdirectory(part))?)?;
            Ok::<_, io::Error>(target.path().to_owned())
        };
        targets.push(match move_below(member) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => move_below(source)?,
            moved => moved?,
        });
    }

    targets.sort();
    targets.dedup();
    Ok(targets)
}

fn is_data(name: &str) -> bool {
    incomplete::is_written(name) || former_name(name).is_some() || belongs_to_log(name) || name == HELD_NAME
}

fn is_derived(name: &str) -> bool {
    name == OWNER_NAME || name == DIRECTORY_NAME || kept::parse_name(name).is_some()
}

fn move_files(from: &FsMedium, names: &[String], to: &FsMedium) -> io::Result<()> {
    names.iter().try_for_each(|name| from.move_into(name, to))?;

    to.sync_dir()?;
    from.sync_dir()
}
