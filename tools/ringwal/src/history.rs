//! Reads the history of ringd's or etcd's files entry by entry, also while a member runs on them.
//!
//! A running member may remove files that are being read. Reading then starts again, without repeating an entry. If an entry is
//! lost that way, reading fails. If the log replaces entries that were already returned, reading continues with the
//! replacements, so raft indexes can repeat.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;

use clap::Args;
use ringd_cli::etcd::EtcdPath;
use ringd_core::history::replay::etcd::{EtcdHistory, EtcdSource, Wanted};
use ringd_core::history::replay::{
    History, HistoryError, HistoryStart, LogHistory, PointInTime, Replay, ReplayedEntry,
};
use ringd_core::history::select::KeySelection;
use ringd_core::history::text::seconds;
use ringd_core::state::machine::Machine;
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::{RaftIndex, Revision, UnixNanos};
use ringd_storage::io::damage::DamageList;
use ringd_storage::io::fs::FsMedium;

use crate::source::InspectedPath;
use crate::{CommandError, DirArgs, point};

/// Maximum number of retries after a running member has removed a file, or after entries were replaced. A member
/// removes segments only once in thousands of writes, so a few retries are enough.
const TRIES: u32 = 20;

/// The part of the history to read.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct TimeSpan {
    /// Start at this moment: a v2 index (4711), rev:N, raft:N, a UTC time (17:48 or 2026-12-17T17:48), or a time ago
    /// (2h) [default: the beginning of the log]
    #[arg(long, value_name = "MOMENT", value_parser = point::parse, allow_hyphen_values = true)]
    pub since: Option<PointInTime>,
    /// End at this moment, in the same formats [default: the end of the log]
    #[arg(long, value_name = "MOMENT", value_parser = point::parse_end, allow_hyphen_values = true)]
    pub until: Option<PointInTime>,
}

enum Source {
    Ringd(RingdFiles, Box<LogHistory<FsMedium>>),
    Etcd(Box<EtcdHistory>),
}

pub struct HistoryReader {
    source: Source,
    span: TimeSpan,
    /// An entry at or after `since` was read.
    has_begun: bool,
    /// Whether [`HistoryReader::next`] only returns entries that are known to be committed.
    pub holds_back: bool,
    /// The last entry that was returned. When `history` is opened again, the entries up to this one are skipped.
    shown: RaftIndex,
    /// The time of the first returned entry that has one.
    first_at: Option<UnixNanos>,
}

impl From<HistoryError> for CommandError {
    fn from(error: HistoryError) -> Self {
        match error {
            HistoryError::Log(_) | HistoryError::Snapshot(_) => Self::Damage(error.to_string()),
            _ => Self::Message(error.to_string()),
        }
    }
}

/// The v3 keys that begin with `key`. `/` selects all.
pub fn keys_below(key: &str) -> Wanted {
    let prefix = if key == "/" { "" } else { key }.to_owned();
    Rc::new(move |version| version.key.starts_with(prefix.as_bytes()))
}

/// For commands that read only changes.
pub fn no_keys() -> Wanted {
    Rc::new(|_| false)
}

/// `None` if the files aren't etcd's.
pub fn find_etcd(common: &DirArgs) -> Result<Option<EtcdPath>, CommandError> {
    let found = EtcdPath::find(&common.path, common.wal_dir.as_deref(), &common.damage)?;
    if found.is_some() && common.archive.is_some() {
        return Err(CommandError::Message(
            "--archive needs the data directory of ringd, but these files are etcd's".to_owned(),
        ));
    }
    Ok(found)
}

impl HistoryReader {
    /// Opens the history at a snapshot before `since`, or at the beginning. So the first entries may precede the span:
    /// [`HistoryReader::has_begun`] returns whether an entry is in the span. The states may lack v3 keys that aren't `wanted`.
    pub fn open(common: &DirArgs, span: TimeSpan, wanted: &Wanted) -> Result<Self, CommandError> {
        if let Some(mut files) = find_etcd(common)? {
            let history = files.read(|source| {
                let times = span.since.filter(|since| matches!(since, PointInTime::Time(_)));
                times.into_iter().chain(span.until).try_for_each(|point| source.check_moment(point))?;
                EtcdHistory::open(source, span.since, Rc::clone(wanted))
            });
            return Ok(Self::new(Source::Etcd(history??.into()), span));
        }

        let files = RingdFiles::find(common)?;
        let history = files.retry(|| files.open(span.since))?;
        Ok(Self::new(Source::Ringd(files, history.into()), span))
    }

    /// Replays the history up to a moment, or up to its end.
    pub fn at(common: &DirArgs, point: Option<PointInTime>, wanted: &Wanted) -> Result<Self, CommandError> {
        if let Some(mut files) = find_etcd(common)? {
            return Ok(Self::of_etcd(files.read(|source| EtcdHistory::at(source, point, Rc::clone(wanted)))??));
        }

        let files = RingdFiles::find(common)?;
        let history = files.retry(|| files.at(point))?;
        Ok(Self::new(Source::Ringd(files, history.into()), TimeSpan::default()))
    }

    /// Like [`HistoryReader::at`], but also accepts a revision that precedes the log if the oldest state still has it. The
    /// state's v3 keys must then be read at the returned revision.
    pub fn at_or_after(
        common: &DirArgs,
        point: Option<PointInTime>,
        wanted: &Wanted,
    ) -> Result<(Self, Option<Revision>), CommandError> {
        if find_etcd(common)?.is_some() {
            return Ok((Self::at(common, point, wanted)?, None));
        }

        let (files, kept) = (RingdFiles::find(common)?, Cell::new(None));
        let history = files.retry(|| match (files.at(point), point) {
            (Err(error @ HistoryError::Before(_)), Some(point @ PointInTime::Revision(_))) => {
                let mut oldest = files.open(None)?;
                kept.set(Some(oldest.replay().kept_revision(point).ok_or(error)?));
                Ok(oldest)
            }
            (history, _) => history,
        })?;
        Ok((Self::new(Source::Ringd(files, history.into()), TimeSpan::default()), kept.get()))
    }

    /// The last state of a ringd member, whose long values stay in the snapshot files.
    pub fn without_values(common: &DirArgs) -> Result<Self, CommandError> {
        let files = RingdFiles { loads_values: false, ..RingdFiles::find(common)? };
        let history = files.retry(|| files.at(None))?;
        Ok(Self::new(Source::Ringd(files, history.into()), TimeSpan::default()))
    }

    pub fn of_etcd(history: EtcdHistory) -> Self {
        Self::new(Source::Etcd(history.into()), TimeSpan::default())
    }

    const fn new(source: Source, span: TimeSpan) -> Self {
        let holds_back = matches!(source, Source::Etcd(_));
        Self { source, span, has_begun: false, holds_back, shown: RaftIndex::ZERO, first_at: None }
    }

    /// `None` for the files of ringd.
    pub fn etcd(&self) -> Option<Rc<EtcdSource>> {
        if let Source::Etcd(history) = &self.source { Some(Rc::clone(&history.source)) } else { None }
    }

    /// Lets the reader find entries that were written since it was opened.
    pub fn follow(&mut self) -> Result<(), CommandError> {
        if let Source::Etcd(history) = &mut self.source { Ok(history.follow()?) } else { Ok(()) }
    }

    /// The next entry, or `None` at the end of the span or of the log. Its previous values may still be in their files.
    pub fn next(&mut self) -> Result<Option<ReplayedEntry>, CommandError> {
        let (files, history) = match &mut self.source {
            Source::Ringd(files, history) => (files, history),
            Source::Etcd(history) => {
                history.hold_back(self.holds_back);
                return Ok(history.next(self.span.until)?);
            }
        };

        let mut tries = TRIES;
        loop {
            history.hold_back(self.holds_back);
            match history.next(self.span.until) {
                Ok(Some(step)) if step.index() <= self.shown => {}
                Ok(Some(step)) => {
                    self.shown = step.index();
                    if self.first_at.is_none() {
                        self.first_at = step.asked_at().filter(|at| *at != UnixNanos::ZERO);
                    }
                    return Ok(Some(step));
                }
                Ok(None) => return Ok(None),
                Err(error) if tries > 0 && (files.dirs.live && error.is_retired() || is_replaced(&error)) => {
                    tries -= 1;
                    if let HistoryError::Replaced(index) = error {
                        self.shown = RaftIndex::new(index.get() - 1);
                    }
                    **history = files.retry(|| files.open(self.span.since))?;
                    if history.beginnings()[0].after > self.shown && self.shown != RaftIndex::ZERO {
                        let gone = "the member removed the next entries of its log before they were read; try again";
                        return Err(CommandError::Message(gone.to_owned()));
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Fails if a running etcd has removed a value before it was read.
    pub fn check_end(&self) -> Result<(), CommandError> {
        Ok(self.etcd().map_or(Ok(()), |source| source.check())?)
    }

    /// Loads the current values of the selected v2 keys for [`KeySelection::filter`]. Call this before the first entry.
    pub fn load_current(&mut self, selection: &mut KeySelection) -> Result<(), CommandError> {
        selection.load_current(self.replay()).map_err(CommandError::Message)
    }

    /// The state after the last entry that was replayed.
    pub fn replay(&mut self) -> &mut Replay {
        match &mut self.source {
            Source::Ringd(_, history) => history.replay(),
            Source::Etcd(history) => history.replay(),
        }
    }

    pub fn machine(&mut self) -> &mut Machine {
        &mut self.replay().machine
    }

    /// Whether `step`, or an entry that was passed earlier, is at or after the start of the span.
    pub fn has_begun(&mut self, step: &ReplayedEntry) -> bool {
        self.has_begun |= match self.span.since {
            Some(PointInTime::Time(time)) => step.asked_at().is_some_and(|at| at >= time),
            since => since.is_none_or(|since| self.replay().has_reached(since)),
        };
        self.has_begun
    }

    /// Describes from when on the history is complete.
    pub fn note(&self) -> String {
        let history = match &self.source {
            Source::Ringd(_, history) => history,
            Source::Etcd(history) => return history.source.extent(),
        };

        let beginnings = history.beginnings();
        let HistoryStart { after, index, at, .. } = history.oldest();
        let mut text = if after == RaftIndex::ZERO {
            let reads_all = beginnings[0].after == after;
            let at = self.first_at.filter(|_| reads_all).map_or_else(String::new, |at| format!(", {}", seconds(at)));
            format!("the log begins with the cluster{at}")
        } else {
            format!("the log begins after index {index}, raft:{after}, {}", seconds(at))
        };
        for HistoryStart { after, index, .. } in &beginnings[1..] {
            text += &format!(
                "; this member was behind, and received a snapshot instead of the entries up to index {index}, raft:{after}"
            );
        }
        text
    }

    /// Prints [`HistoryReader::note`] after the output, or adds the note to `notes` if the output is JSON.
    pub fn print_note(
        &self,
        json: bool,
        notes: &mut Vec<String>,
        out: &mut dyn std::io::Write,
    ) -> Result<(), CommandError> {
        if json {
            notes.push(self.note());
        } else {
            writeln!(out, "note: {}", self.note())?;
        }
        Ok(())
    }
}

fn is_replaced(error: &HistoryError) -> bool {
    matches!(error, HistoryError::Replaced(_))
}

fn directory(path: &Path, wal_dir: Option<&Path>) -> Result<ReadOnlyDirs, CommandError> {
    let why = match InspectedPath::find(path, wal_dir)? {
        InspectedPath::Directory(dirs) => return Ok(dirs.with_history()),
        InspectedPath::Etcd(_) => "has files of etcd, and is no archive: read it by itself",
        _ => "is a single file: give the data directory, which has the state that a log begins with",
    };
    Err(CommandError::Message(format!("{} {why}", path.display())))
}

struct RingdFiles {
    dirs: ReadOnlyDirs,
    damage: DamageList,
    loads_values: bool,
}

type Opened = Result<LogHistory<FsMedium>, HistoryError>;

impl RingdFiles {
    fn find(common: &DirArgs) -> Result<Self, CommandError> {
        let mut dirs = directory(&common.path, common.wal_dir.as_deref())?;
        if let Some(archive) = &common.archive {
            dirs = dirs
                .with(directory(archive, None)?)
                .map_err(|error| CommandError::Message(format!("{}: {error}", archive.display())))?;
        }
        Ok(Self { dirs, damage: common.damage.clone(), loads_values: true })
    }

    fn open(&self, before: Option<PointInTime>) -> Opened {
        // If there is no directory for snapshots, the directory of the log is used, which contains no snapshots.
        let ReadOnlyDirs { wal, snap, .. } = &self.dirs;
        let in_background = (!self.loads_values).then(|| Rc::new(|| true) as _);
        LogHistory::open_with(wal, snap.as_ref().unwrap_or(wal).clone(), before, in_background, Some(&self.damage))
    }

    fn at(&self, point: Option<PointInTime>) -> Opened {
        self.open(point.or(Some(PointInTime::Time(UnixNanos::MAX))))?.advance_to(point)
    }

    /// Repeats `open` while a running member removes the files that it reads.
    fn retry(&self, open: impl Fn() -> Opened) -> Opened {
        let mut tries = TRIES;
        loop {
            match open() {
                Err(error) if self.dirs.live && tries > 0 && error.is_retired() => tries -= 1,
                result => return result,
            }
        }
    }
}
