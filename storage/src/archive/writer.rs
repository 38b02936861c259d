//! Keeps an archive up to date. Each step begins with the files that it finds, so it continues after a crash, an error, or a
//! replacement of the archive's disk.
//!
//! - Only synced bytes are archived, so a crash of the member never makes its log differ from the archive.
//! - An archive with another log is at most moved. After a restore, it may be the only copy of the earlier data.
//! - One thread may work on the log and another one on the snapshots, so that a large snapshot doesn't delay the log.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::pieces::{self, Piece};
use super::{ArchiveCopier, Gap, ID_NAME, SET_ASIDE_PREFIX, SourceDir, expiry, remove};
use crate::dir::datadir::LOCK_NAME;
use crate::dir::ownership::{create_file, create_subdirectory};
use crate::ids::{MemberId, RaftIndex, SegmentSeq, UnixNanos};
use crate::io::fs::{FsFile, FsMedium};
use crate::io::medium::{Access, Medium as _, StoredFile as _, read_vec};
use crate::log::format::{Identity, PAGE_BYTES, SegmentHeader, TEMPORARY_SUFFIX, parse_segment_name};
use crate::log::frames::Frames;
use crate::log::log_reader::LogReader;
use crate::log::scan::{OpenError, SegmentReader};
use crate::log::walk::WalkError;

/// Ends the names of pieces whose segment was lost before it was archived.
const ABANDONED_SUFFIX: &str = ".abandoned";

/// Who has written a log that the member doesn't continue.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherLog {
    /// A member with the same IDs.
    SameMember,
    /// Another member of this cluster. It may have been removed, or still write to the archive.
    Peer(MemberId),
    /// A member of another cluster, or the files don't say.
    Unrelated,
}

/// The archive of a member. All methods block.
#[derive(Debug)]
pub struct ArchiveWriter {
    copier: ArchiveCopier,
    identity: Identity,
    wal: PathBuf,
    snap: PathBuf,
}

impl ArchiveWriter {
    /// `wal` and `snap` are the directories of the member.
    #[must_use]
    pub fn new(wal: &Path, snap: &Path, target: &Path, identity: Identity) -> Self {
        Self::of_copier(ArchiveCopier::new(wal, snap, target), identity)
    }

    /// The archive of a running member, which is copied from the directories that the member has open.
    #[doc(hidden)]
    #[must_use]
    pub fn of_member(wal: &FsMedium, snap: &FsMedium, target: &Path, identity: Identity) -> Self {
        Self::of_copier(ArchiveCopier::of_dirs(SourceDir::of_member(wal, snap), target), identity)
    }

    fn of_copier(copier: ArchiveCopier, identity: Identity) -> Self {
        Self { wal: copier.target.join("wal"), snap: copier.target.join("snap"), copier, identity }
    }

    /// The ID of the archive, unless one of its directories is new or was emptied.
    pub fn id(&self) -> io::Result<Option<String>> {
        let read = |directory: &Path| unless_missing(fs::read_to_string(directory.join(ID_NAME)));
        let (of_wal, of_snap) = (read(&self.wal)?, read(&self.snap)?);
        Ok(if of_wal == of_snap { of_wal.map(|id| id.trim_end().to_owned()) } else { None })
    }

    /// Checks that the archive belongs to this log, or creates it. Returns its ID, which is `new_id` if it had none. The other
    /// methods may only change the archive with this ID.
    pub fn claim(&self, new_id: &str) -> io::Result<String> {
        if self.copier.target.join(LOCK_NAME).exists() {
            return Err(io::Error::other("it is a data directory: set --ringd-archive-dir to a new directory"));
        }

        create_subdirectory(&self.wal)?;
        create_subdirectory(&self.snap)?;
        if !self.is_continued_by_member()? {
            return Err(io::Error::other(
                "it has a log that this member doesn't continue, such as that of another member or from before a restore: \
                 move its directory `member` to another place, or set --ringd-archive-dir to a new directory",
            ));
        }

        if let Some(id) = self.id()? {
            return Ok(id);
        }
        for directory in [&self.wal, &self.snap] {
            publish(directory, ID_NAME, |file| writeln!(file, "{new_id}"))?;
        }
        for parent in self.copier.target.ancestors().take(2) {
            File::open(parent)?.sync_all()?;
        }
        Ok(new_id.to_owned())
    }

    /// The log in the archive, if this member doesn't continue it. A data directory is no archive.
    #[doc(hidden)]
    pub fn other_log(&self) -> io::Result<Option<OtherLog>> {
        if !self.wal.exists() || self.copier.target.join(LOCK_NAME).exists() || self.is_continued_by_member()? {
            return Ok(None);
        }

        let owner = LogReader::open(FsMedium::open(&self.wal)?, RaftIndex::ZERO).map(|log| log.identity());
        Ok(Some(match owner {
            Ok(owner) if owner == self.identity => OtherLog::SameMember,
            Ok(owner) if owner.cluster == self.identity.cluster => OtherLog::Peer(owner.member),
            Err(error @ WalkError::Io { .. }) => return Err(io::Error::other(error)),
            Ok(_) | Err(_) => OtherLog::Unrelated,
        }))
    }

    /// Moves the archive of an [`OtherLog`], so that [`Self::claim`] can begin the one with `new_id`. Returns the new path.
    #[doc(hidden)]
    pub fn set_aside(&self, new_id: &str) -> io::Result<PathBuf> {
        let member = &self.copier.target;
        let aside = member.with_file_name(format!("{SET_ASIDE_PREFIX}{new_id}"));
        create_subdirectory(&aside)?;
        fs::rename(member, aside.join("member")).inspect_err(|_| drop(fs::remove_dir(&aside)))?;
        File::open(&aside)?.sync_all()?;
        Ok(aside)
    }

    /// Compares the end of the archive with the member's log. Their IDs aren't enough, because a cluster that is founded again
    /// with the same settings has the same ones, and so has an older copy of the data directory.
    fn is_continued_by_member(&self) -> io::Result<bool> {
        let archive = FsMedium::open(&self.wal)?;
        let names = archive.list()?;
        let Some((name, (seq, _))) = names.iter().rev().find_map(|name| Some((name, parse_segment_name(name)?))) else {
            return Ok(true);
        };
        let read = |name: &str, offset| read_vec(&archive.open(name, Access::Read)?, offset, PAGE_BYTES as usize);

        let is_sealed = self.wal.join(name).exists();
        let pieces = if is_sealed { Vec::new() } else { pieces::needed(&names, name) };
        let mut samples = Vec::new();
        if pieces.first().is_none_or(|first| first.from == 0) {
            let page = read(&pieces.first().map_or_else(|| name.clone(), Piece::name), 0)?;
            if SegmentHeader::decode(&page).is_ok_and(|(header, _)| header.identity != self.identity) {
                return Ok(false);
            }
            samples.push((0, page));
        }
        if let Some(last) = pieces.last() {
            let offset = (last.to - last.from).saturating_sub(PAGE_BYTES);
            samples.push((last.from + offset, read(&last.name(), offset)?));
        }

        let source = &self.copier.dirs[0];
        let newest = source.names(&source.own()?)?.last().and_then(|name| parse_segment_name(name));
        if newest.is_some_and(|(newest, _)| newest < seq || (newest == seq && is_sealed)) {
            return Ok(false);
        }

        let Some((directory, segment, file)) = self.open_segment(seq)? else { return Ok(true) };
        for (offset, bytes) in samples {
            let own = read_vec(&file, offset, bytes.len())?;
            if own == bytes {
                continue;
            }

            // Recovery skips damage in old entries, and such bytes say nothing about the log.
            let holes = self.holes(&file, seq)?;
            let is_in_hole = |at: usize| holes.iter().any(|hole| hole.contains(&(offset + at as u64)));
            let differs = (0..bytes.len()).any(|at| own.get(at) != Some(&bytes[at]) && !is_in_hole(at));
            // A file that has lost its name may have become another segment.
            if differs && directory.contains(&segment) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The damaged parts of the member's segment `seq`, behind which its log continues.
    fn holes(&self, file: &FsFile, seq: SegmentSeq) -> io::Result<Vec<Range<u64>>> {
        let open = |file| match SegmentReader::open(file) {
            Ok(segment) => Ok(Some(segment)),
            Err(OpenError::Header(_)) => Ok(None),
            Err(OpenError::Io(error)) => Err(error),
        };
        let Some(mut frames) = open(file.clone())?.map(Frames::new) else { return Ok(Vec::from([0..u64::MAX; 1])) };

        let mut holes = Vec::new();
        loop {
            frames.try_for_each(|frame| frame.map(drop))?;
            let Some(frame) = frames.after_damage()? else { break };
            holes.push(frames.offset()..frame.offset);
            frames.pass(&frame);
        }

        if let Some((_, _, successor)) = self.open_segment(seq.next())? {
            holes.extend(open(successor)?.map(|next| frames.offset()..next.header().prev_end));
        }
        Ok(holes)
    }

    /// Opens a segment that the member has, or that waits for the archive. Also returns its directory and its name.
    fn open_segment(&self, seq: SegmentSeq) -> io::Result<Option<(FsMedium, String, FsFile)>> {
        let source = &self.copier.dirs[0];
        for directory in [source.own(), source.held()] {
            let directory = directory?;
            if let Some(name) = source.names(&directory)?.into_iter().find(|name| is_segment(name, seq))
                && let Some(file) = unless_missing(directory.open(&name, Access::Read))?
            {
                return Ok(Some((directory, name, file)));
            }
        }
        Ok(None)
    }

    /// Archives the waiting segments, and the log up to [`crate::log::wal::Wal::synced_end`], which must have been read before the
    /// last [`super::ArchiveQueue::hold`]. Returns false if the member has retired that segment in the meantime.
    pub fn copy_log(&self, (seq, end): (SegmentSeq, u64), report: &mut dyn FnMut(Gap)) -> io::Result<bool> {
        while let Some(gap) = self.copier.copy_from(&self.copier.dirs[..1])? {
            report(gap);
        }

        let archive = FsMedium::open(&self.wal)?;
        let sealed = self.copier.dirs[0].names(&archive)?.pop();
        if sealed.as_deref().and_then(parse_segment_name).is_some_and(|(sealed, _)| sealed >= seq) {
            return Ok(true);
        }
        let Some((directory, segment, file)) = self.open_segment(seq)? else { return Ok(false) };

        let names = archive.list()?;
        if let Some(piece) = pieces::next(&names, &segment, end) {
            let bytes = piece.to - piece.from;
            file.forget_cache_from(piece.from);
            let copied = publish(&self.wal, &piece.name(), |copy| {
                // `io::copy` could let the copy share blocks to which the log still writes.
                let is_whole = pieces::copy_range(&file, piece.from..piece.to, copy, 0)? == bytes;
                if is_whole && directory.contains(&segment) { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
            });
            if unless_missing(copied)?.is_none() {
                return Ok(false);
            }
        }

        let is_first_piece = !names.iter().any(|name| name.starts_with(&segment));
        let newest = sealed.as_deref().and_then(parse_segment_name).map_or(SegmentSeq::ZERO, |(seq, _)| seq);
        if is_first_piece && newest.next() < seq && names.iter().any(|name| parse_segment_name(name).is_some()) {
            report(Gap(newest, seq));
        }

        // Readers would take the pieces of a lost segment for the end of the log.
        let is_lost = |piece: &Piece| piece.segment < segment && Some(&piece.segment) > sealed.as_ref();
        for name in names.iter().filter(|name| Piece::parse(name).as_ref().is_some_and(is_lost)) {
            archive.rename(name, &format!("{name}{ABANDONED_SUFFIX}"))?;
        }
        Ok(true)
    }

    /// Removes the `outdated` pieces, and replaces the set by those that other files include now. The time between two calls lets
    /// a program that lists the directory find either a piece or its replacement.
    pub fn remove_outdated(&self, outdated: &mut BTreeSet<String>) -> io::Result<()> {
        let archive = FsMedium::open(&self.wal)?;
        let names = archive.list()?;
        let pieces: Vec<_> = names.iter().filter_map(|name| Piece::parse(name)).collect();
        let segments: BTreeSet<_> = pieces.iter().map(|piece| &piece.segment).collect();
        let unsealed = segments.into_iter().filter(|segment| !self.wal.join(segment).exists());
        let needed: Vec<_> = unsealed.flat_map(|segment| pieces::needed(&names, segment)).collect();

        let found = pieces.iter().filter(|piece| !needed.contains(piece)).map(Piece::name).collect();
        let earlier = std::mem::replace(outdated, found);
        earlier.intersection(outdated).try_for_each(|name| remove(&archive, name))
    }

    /// Whether the archive is on the disk of the member's log, and on that of its snapshots.
    #[doc(hidden)]
    pub fn shared_disks(&self) -> io::Result<[bool; 2]> {
        let archive = FsMedium::open(&self.wal)?;
        let [wal, snap] = self.copier.dirs.each_ref().map(|dir| archive.shares_disk(&dir.own()?));
        Ok([wal?, snap?])
    }

    /// Archives the waiting snapshots.
    pub fn copy_snapshots(&self) -> io::Result<()> {
        self.copier.copy_from(&self.copier.dirs[1..]).map(drop)
    }

    /// Removes files that aren't needed to restore the states from `since` on.
    pub fn expire(&self, since: UnixNanos) -> io::Result<()> {
        expiry::expire(&FsMedium::open(&self.wal)?, &FsMedium::open(&self.snap)?, since)
    }
}

fn is_segment(name: &str, seq: SegmentSeq) -> bool {
    parse_segment_name(name).is_some_and(|(found, _)| found == seq)
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Creates a file that gets its name when it is durable. The temporary name is always the same, so crashes leave at most one.
fn publish(directory: &Path, name: &str, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let partial = directory.join(format!("next{TEMPORARY_SUFFIX}"));
    let mut file = create_file(&partial)?;
    write(&mut file).and_then(|()| file.sync_all()).inspect_err(|_| drop(fs::remove_file(&partial)))?;

    fs::rename(&partial, directory.join(name))?;
    File::open(directory)?.sync_all()
}
