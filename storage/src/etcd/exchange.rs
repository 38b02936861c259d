//! Replaces etcd's files by ringd's, and keeps etcd's in `member.etcd`.
//!
//! Files are moved one by one, because their directories may be mount points. The exchange counts from the moment at which the
//! directory of the log has a *guard*: a file that ringd's recovery ignores, and that etcd reads first and rejects. Its name shows
//! the next step, so a start can complete an interrupted exchange. The guard stays, because etcd would otherwise take ringd's
//! snapshots for damaged ones of its own, and rename them.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::error::{DirError, failed, sync_directory};
use super::layout::{self, KEPT_NAME, Layout, OWN_NAME, Part};
use super::temporary::{self, TemporaryFile};
use super::wal_format::{Frames, METADATA};
use crate::dir::datadir::{LOCK_NAME, owner_line};
use crate::dir::ownership::{create_subdirectory, parent};
use crate::etcd::foreign::DATABASE_NAME;
use crate::io::fs::FsMedium;
use crate::log::format::{Identity, OWNER_NAME};

/// The guard while etcd's files are moved away.
const MOVING_OUT: &str = "0-2.wal";
/// The guard while ringd's files are moved into their place.
const MOVING_IN: &str = "0-1.wal";
/// The guard after the exchange.
const COMPLETE: &str = "0-0.wal";
const GUARDS: [&str; 3] = [COMPLETE, MOVING_IN, MOVING_OUT];
const GUARD_TEXT: &[u8] =
    b"\nringd has taken over this member. This file keeps etcd from starting with ringd's files.\n";
/// The owner file until ringd's files are in their place.
const NEXT_OWNER_NAME: &str = "owner.next";

/// The guard, if the exchange has begun. If a crash has left it with two names, the later one counts.
pub(super) fn find_guard(layout: &Layout) -> Option<PathBuf> {
    GUARDS.iter().map(|name| layout.wal.path.join(name)).find(|path| path.exists())
}

/// Whether an exchange has begun and isn't complete.
#[must_use]
pub fn is_pending(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    find_guard(&Layout::new(data_dir, wal_dir)).is_some_and(|guard| !guard.ends_with(COMPLETE))
}

/// Completes an interrupted exchange. Returns whether there was one.
pub fn resume(data_dir: &Path, wal_dir: Option<&Path>) -> Result<bool, DirError> {
    if !is_pending(data_dir, wal_dir) {
        return Ok(false);
    }

    let layout = Layout::new(data_dir, wal_dir);
    let _locks = layout.lock()?;
    complete(&layout, None).map(|()| true)
}

/// The directories that still have etcd's files, for a member with these directories of its log and its snapshots.
#[must_use]
pub fn kept_directories(wal: &Path, snap: &Path) -> Vec<PathBuf> {
    let roots = BTreeSet::from([parent(parent(snap)), parent(snap), snap, wal]);
    let kept_in = |root: &Path| -> Vec<_> {
        let names = layout::names(root).unwrap_or_default();
        names.iter().filter(|name| name.starts_with(KEPT_NAME)).map(|name| root.join(name)).collect()
    };
    roots.into_iter().flat_map(kept_in).collect()
}

/// Creates everything that needs space, and then the guard. Returns the directories for etcd's files.
pub(super) fn begin(layout: &Layout, owner: &Identity) -> Result<Vec<PathBuf>, DirError> {
    let mut all = Vec::new();
    for part in layout.parts() {
        let kept = kept_directory(part)?;
        set_aside(&kept)?;
        create_subdirectory(&kept.join(part.name)).map_err(failed("create", &kept))?;
        all.push(kept);
    }
    all.dedup();

    TemporaryFile::with_content(&layout.member, owner_line(owner).as_bytes())?.keep_as(NEXT_OWNER_NAME)?;
    sync_directory(&layout.member)?;

    // The record has a wrong checksum. etcd would repair a wrong length.
    let mut guard = Frames::after(1);
    guard.push_raw(METADATA, GUARD_TEXT);
    TemporaryFile::with_content(&layout.wal.path, &guard.bytes)?.keep_as(MOVING_OUT)?;
    Ok(all)
}

fn kept_directory(part: &Part) -> Result<PathBuf, DirError> {
    let missing = || io::Error::other(format!("{OWN_NAME}/{} is missing; is its disk mounted?", part.name));
    let root = part.root().ok_or_else(|| failed("move ringd's files to", &part.path)(missing()))?;
    Ok(root.join(KEPT_NAME))
}

/// Renames the directory with the files of an earlier exchange, after which the operator has returned to etcd.
fn set_aside(kept: &Path) -> Result<(), DirError> {
    let has_files = |name: &&str| layout::names(&kept.join(name)).is_ok_and(|names| !names.is_empty());
    if !["wal", "snap"].iter().any(has_files) {
        return Ok(());
    }

    let mut numbered = (1..u32::MAX).map(|number| kept.with_file_name(format!("{KEPT_NAME}.{number}")));
    rename(kept, &numbered.find(|path| !path.exists()).expect("a directory has fewer files"))
}

/// Performs the remaining steps. `own` has ringd's directories if they are in use.
pub(super) fn complete(layout: &Layout, own: Option<&[FsMedium; 2]>) -> Result<(), DirError> {
    let wal = &layout.wal.path;
    let is_at = |step| find_guard(layout).is_some_and(|guard| guard.ends_with(step));
    let advance = |from, to| rename(&wal.join(from), &wal.join(to)).and_then(|()| sync_directory(wal));

    let steps = || {
        sync_directory(wal)?;
        if is_at(MOVING_OUT) {
            layout.parts().into_iter().try_for_each(move_out)?;
            advance(MOVING_OUT, MOVING_IN)?;
        }
        if !is_at(MOVING_IN) {
            return Ok(());
        }

        let owner = layout.member.join(OWNER_NAME);
        if !owner.exists() {
            for (at, part) in layout.parts().into_iter().enumerate() {
                match own {
                    Some(own) => {
                        own[at].move_to(&part.path, || move_in(part)).map_err(failed("open", &part.path))??
                    }
                    None => move_in(part)?,
                }
            }
            rename(&layout.member.join(NEXT_OWNER_NAME), &owner)?;
        }
        sync_directory(&layout.member)?;

        // Only lock files are left, which NFS can't remove while they are open.
        let _ = layout.remove_own();
        advance(MOVING_IN, COMPLETE)
    };
    steps().map_err(|error| DirError::Interrupted(Box::new(error)))
}

/// Whether etcd creates files with this name. A mount point may have others.
fn is_of_etcd(name: &str) -> bool {
    let has_suffix = [".wal", ".snap", ".snap.db", ".tmp", ".broken"].iter().any(|suffix| name.ends_with(suffix));
    let has_prefix = ["tmp", "db.tmp"].iter().any(|prefix| name.starts_with(prefix));
    (name == DATABASE_NAME || has_suffix || has_prefix) && !GUARDS.contains(&name) && !temporary::is_temporary(name)
}

fn move_out(part: &Part) -> Result<(), DirError> {
    let kept = kept_directory(part)?.join(part.name);
    temporary::remove_all(&part.path)?;
    move_files(&part.path, &kept, |name| is_of_etcd(name) && !part.path.join(name).is_dir())
}

fn move_in(part: &Part) -> Result<(), DirError> {
    let own = kept_directory(part)?.with_file_name(OWN_NAME).join(part.name);
    move_files(&own, &part.path, |name| name != LOCK_NAME)
}

fn move_files(from: &Path, to: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<(), DirError> {
    for name in layout::names(from)?.iter().filter(|name| is_wanted(name)) {
        let (source, target) = (from.join(name), to.join(name));
        // If etcd is started after a crash, it creates an empty database before it finds the guard.
        if name != DATABASE_NAME || !target.exists() {
            rename(&source, &target)?;
        }
        // A rename has no effect if a crash has left the file with both names.
        layout::remove(&source)?;
    }

    sync_directory(to)?;
    sync_directory(from)
}

fn rename(from: &Path, to: &Path) -> Result<(), DirError> {
    fs::rename(from, to).map_err(failed("rename", from))
}
