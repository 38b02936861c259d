//! Searches in the history of keys, on two threads that pause while the member is busy.
//!
//! 1. One thread reads the change index, in short turns. It passes a job that needs a past state or missing blocks to the other
//!    thread, which replays the log and passes the job back. So a replay delays only other replays.
//! 2. A search ends when its client has left, and a client that reads slowly delays no one else.

mod index_thread;
mod job;
mod replay_thread;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, thread};

use futures_channel::mpsc::UnboundedReceiver;
use futures_lite::StreamExt as _;
use glommio::timer::Timer;
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fallback;
use ringd_storage::io::fs::FsMedium;

use crate::api::history::HistoryRequest;
use crate::core::history::replay::{HistoryError, HistoryStart, IsWanted, PointInTime};
use crate::history::index::ChangeIndex;
use crate::history::past_keys::{locate, read_past_keys_after};
use crate::history::progress::LogProgress;
use crate::history::search::ChangeSearch;
use crate::history::view::HistoryView;
use crate::shell::host::interval;
use crate::shell::host::pace::pause_for_others;
use crate::shell::host::raw;
use index_thread::IndexThread;
use job::{Job, Output, Task};

/// Maximum number of searches, including those that follow new changes.
const SEARCHES_MAX: usize = 64;
/// Maximum number of searches of one user.
const SEARCHES_PER_USER_MAX: usize = 8;
/// The advice for a search that fails for lack of memory.
const ALTERNATIVES: &str = "ask another member, or read a copy of the data with `ringwal log`";
/// Interval between two checks for gaps in the change index, and the pause after a replay for them has failed.
const GAP_CHECK: Duration = Duration::from_secs(1);
const GAP_PAUSE: Duration = Duration::from_secs(60);
/// The name under which that replay waits for its turn.
const FILLER: &str = "the change index";
const THREAD_ENDED: &str = "a thread for searches has ended: restart this member";

/// The end of the erased history, and the last applied entry.
type Bounds = (HistoryStart, RaftIndex);

/// Returns all lines of a response from a replay. It is called again if the member removes files in the meantime.
pub type ReadPast = Box<dyn Fn(&ReadOnlyDirs, Bounds, &IsWanted) -> Result<Vec<Vec<u8>>, HistoryError> + Send>;

/// The files that contain the history of a member.
pub struct HistoryFiles {
    pub wal: FsMedium,
    pub snap: FsMedium,
    pub archive: Option<PathBuf>,
}

impl HistoryFiles {
    fn open(&self) -> io::Result<ReadOnlyDirs> {
        let rest = |medium: &FsMedium| medium.resting(pause_for_others);
        let own = ReadOnlyDirs { wal: rest(&self.wal)?, snap: Some(rest(&self.snap)?), live: true }.with_history();
        // An archive that isn't available, or has no files yet, only shortens the history.
        match self.archive.as_deref().map(ReadOnlyDirs::find) {
            Some(Ok(archive)) => own.with(ReadOnlyDirs {
                wal: rest(&archive.wal)?,
                snap: archive.snap.as_ref().map(rest).transpose()?,
                live: true,
            }),
            _ => Ok(own),
        }
    }
}

/// A part of the response to a search.
pub enum SearchPart {
    /// Complete lines.
    Lines(Vec<u8>),
    /// The search has failed. Contains the HTTP status, which only applies if nothing was sent before, and the message.
    Failed(u16, String),
}

/// The response to a search.
pub struct SearchParts {
    receiver: UnboundedReceiver<SearchPart>,
    unread: Arc<AtomicUsize>,
}

impl SearchParts {
    /// Waits for the next part. Returns `None` at the end.
    pub async fn next(&mut self) -> Option<SearchPart> {
        let part = self.receiver.next().await;
        if let Some(SearchPart::Lines(lines)) = &part {
            self.unread.fetch_sub(lines.len(), Ordering::Relaxed);
        }
        part
    }
}

/// The client of a search. The search ends when this value is dropped.
#[derive(Debug)]
pub struct SearchClient {
    _is_connected: Arc<()>,
    user: String,
    open: Rc<RefCell<BTreeMap<String, usize>>>,
}

impl Drop for SearchClient {
    fn drop(&mut self) {
        let mut open = self.open.borrow_mut();
        if let Some(count) = open.get_mut(&self.user) {
            *count -= 1;
            if *count == 0 {
                open.remove(&self.user);
            }
        }
    }
}

/// What both threads read.
struct Sources {
    files: HistoryFiles,
    index: Arc<ChangeIndex>,
    applied: Arc<LogProgress>,
    is_memory_short: Arc<AtomicBool>,
}

impl Sources {
    fn bounds(&self) -> Bounds {
        let newest = self.applied.applied();
        (self.applied.erased().into(), newest)
    }

    fn open(&self) -> Result<ReadOnlyDirs, (u16, String)> {
        self.files.open().map_err(|error| (500, format!("cannot open the log: {error}")))
    }
}

/// Starts both threads. They end after the result is dropped.
fn start_threads(sources: &Arc<Sources>) -> io::Result<Arc<Sender<Job>>> {
    let ((to_index, index_jobs), (to_replays, replay_jobs)) = (channel(), channel());
    let index_thread = IndexThread::new(Arc::clone(sources), to_replays);
    spawn("history", move || index_thread.run(&index_jobs))?;

    let to_index = Arc::new(to_index);
    let (sources, back) = (Arc::clone(sources), Arc::downgrade(&to_index));
    spawn("history-replay", move || replay_thread::run(&sources, &replay_jobs, &back))?;
    Ok(to_index)
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let started = thread::Builder::new().name(name.to_owned()).spawn(|| {
        if let Err(error) = raw::run_as_batch() {
            fallback::warn("cannot use SCHED_BATCH", error, "searches in the history can delay other requests");
        }
        run();
    });
    started.map(drop)
}

/// Runs searches in the history.
pub struct Searches {
    sources: Arc<Sources>,
    /// The first search starts the threads.
    jobs: RefCell<Option<Arc<Sender<Job>>>>,
    /// The number of searches of each user.
    open: Rc<RefCell<BTreeMap<String, usize>>>,
}

impl Searches {
    /// `applied` has the entries that searches may read. All searches fail while `is_memory_short` is set.
    #[must_use]
    pub fn new(
        files: HistoryFiles,
        index: Arc<ChangeIndex>,
        applied: Arc<LogProgress>,
        is_memory_short: Arc<AtomicBool>,
    ) -> Self {
        let sources = Arc::new(Sources { files, index, applied, is_memory_short });
        Self { sources, jobs: RefCell::default(), open: Rc::default() }
    }

    /// Starts a search. `state_bytes` is the memory that a past state may need.
    ///
    /// # Errors
    /// The HTTP status and a message, if there are too many searches, or a thread can't be started or has ended.
    pub fn begin(
        &self,
        request: HistoryRequest,
        view: HistoryView,
        user: &str,
        state_bytes: u64,
    ) -> Result<(SearchParts, SearchClient), (u16, String)> {
        match request {
            HistoryRequest::Changes { query, follow } => {
                let search = Box::new(ChangeSearch::new(*query).with_view(view));
                self.begin_task(Task::Changes { search, follow, begun_at: None }, user, state_bytes)
            }
            HistoryRequest::PastKeys(query) => {
                let read: ReadPast =
                    Box::new(move |dirs, bounds, is_wanted| read_past_keys_after(dirs, bounds, &query, is_wanted));
                self.begin_replay(read, user, state_bytes)
            }
        }
    }

    /// Starts a search that reads a past state.
    ///
    /// # Errors
    /// See [`Searches::begin`].
    pub fn begin_replay(
        &self,
        read: ReadPast,
        user: &str,
        state_bytes: u64,
    ) -> Result<(SearchParts, SearchClient), (u16, String)> {
        self.begin_task(Task::Replay(read), user, state_bytes)
    }

    /// Finds a moment in all notations.
    ///
    /// # Errors
    /// The HTTP status and a message, if the log doesn't contain the moment, or the search fails.
    pub async fn locate(&self, at: PointInTime, user: &str, state_bytes: u64) -> Result<HistoryStart, (u16, String)> {
        let found = Arc::new(OnceLock::new());
        let result = Arc::clone(&found);
        let read: ReadPast = Box::new(move |dirs, bounds, is_wanted| {
            let position = locate(dirs, bounds, at, is_wanted)?;
            result.get_or_init(|| position);
            Ok(Vec::new())
        });

        self.wait_for(read, user, state_bytes).await?;
        found.get().copied().ok_or_else(|| (500, "the search has ended without a result".to_owned()))
    }

    /// Fills the gaps of the change index, one section at a time, in turns with the replays of clients. Never ends.
    pub async fn fill_gaps(&self, state_bytes: impl Fn() -> u64) {
        loop {
            if !self.sources.index.has_gap() {
                interval::next(GAP_CHECK).await;
                continue;
            }

            let index = Arc::clone(&self.sources.index);
            let read: ReadPast =
                Box::new(move |dirs, _, is_wanted| index.fill_gap(dirs, is_wanted).map(|()| Vec::new()));
            if let Err((_, why)) = self.wait_for(read, FILLER, state_bytes()).await {
                tracing::debug!("cannot fill a gap in the change index: {why}");
                Timer::new(GAP_PAUSE).await;
            }
        }
    }

    /// Runs a replay that has no lines.
    async fn wait_for(&self, read: ReadPast, user: &str, state_bytes: u64) -> Result<(), (u16, String)> {
        let (mut parts, _client) = self.begin_replay(read, user, state_bytes)?;
        match parts.next().await {
            Some(SearchPart::Failed(status, message)) => Err((status, message)),
            _ => Ok(()),
        }
    }

    fn begin_task(
        &self,
        task: Task,
        user: &str,
        state_bytes: u64,
    ) -> Result<(SearchParts, SearchClient), (u16, String)> {
        let mut open = self.open.borrow_mut();
        if open.get(user).is_some_and(|count| *count >= SEARCHES_PER_USER_MAX) {
            let message = format!("{user} already has {SEARCHES_PER_USER_MAX} searches: cancel one of them first");
            return Err((429, message));
        }
        if open.values().sum::<usize>() >= SEARCHES_MAX {
            return Err((429, format!("this member already has {SEARCHES_MAX} searches: try again later")));
        }

        let mut jobs = self.jobs.borrow_mut();
        if jobs.is_none() {
            let started = start_threads(&self.sources);
            *jobs = Some(started.map_err(|error| (503, format!("cannot start a thread for searches: {error}")))?);
        }

        let is_connected = Arc::new(());
        let (output, parts) = Output::new(Arc::downgrade(&is_connected));
        let job = Job { task, user: user.to_owned(), state_bytes, output };
        let sent = jobs.as_ref().is_some_and(|jobs| jobs.send(job).is_ok());
        if !sent {
            return Err((503, THREAD_ENDED.to_owned()));
        }

        *open.entry(user.to_owned()).or_default() += 1;
        let client = SearchClient { _is_connected: is_connected, user: user.to_owned(), open: Rc::clone(&self.open) };
        Ok((parts, client))
    }
}
