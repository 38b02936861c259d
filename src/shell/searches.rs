//! Searches in the history of keys, on a thread with the lowest priority (`SCHED_IDLE`).
//!
//! 1. The thread has at most one past state of the member in memory.
//! 2. Each user runs one search at a time. Searches of different users share the reading of a section of the log, which
//!    is the part from one snapshot to the next.
//! 3. A search ends when its client has left, and a client that reads slowly delays no one else.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use std::{io, thread};

use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures_lite::StreamExt as _;
use ringd_storage::datadir::ReadOnlyDirs;
use ringd_storage::fs::FsMedium;
use ringd_storage::ids::RaftIndex;

use crate::api::history::HistoryRequest;
use crate::core::replay::{HistoryError, HistoryStart, IsWanted, LogHistory, PointInTime};
use crate::history::past_keys::{PastKeysQuery, locate, read_past_keys_after};
use crate::history::progress::LogProgress;
use crate::history::search::{ChangeFollower, ChangeSearch, RESPONSE_BYTES_MAX, open_before, read_section};
use crate::shell::host::pace::pause_for_others;
use crate::shell::host::{memory, raw};

/// The lowest priority for the scheduler.
const NICENESS: i32 = 19;
/// Maximum number of searches, including those that follow new changes.
const SEARCHES_MAX: usize = 64;
/// Maximum number of searches of one user. All but one of them wait, or follow new changes.
const SEARCHES_PER_USER_MAX: usize = 8;
/// Size of the parts in which a response is passed on. The event loop copies each part without yielding.
const PART_BYTES: usize = 32 << 10;
/// A client that follows new changes is disconnected if more than this number of bytes wait for it.
const UNREAD_BYTES_MAX: usize = 2 * RESPONSE_BYTES_MAX;
/// How often new changes are read while no search is queued. Queued searches delay the clients that follow changes.
const POLL: Duration = Duration::from_millis(200);
/// Maximum number of attempts to read files, which fail if the member removes the files in the meantime. The member removes
/// files only once in thousands of writes.
const ATTEMPTS: u32 = 10;
/// A search only begins if the process then uses at most this share of the memory, in percent. A larger share would stop writes.
const MEMORY_PERCENT: u64 = 75;
/// The advice for a search that fails for lack of memory.
const ALTERNATIVES: &str = "ask another member, or read a copy of the data with `ringwal log`";

/// The files that contain the history of a member.
pub struct HistoryFiles {
    pub wal: FsMedium,
    pub snap: FsMedium,
    pub archive: Option<PathBuf>,
}

impl HistoryFiles {
    fn open(&self) -> io::Result<ReadOnlyDirs> {
        let rest = |medium: &FsMedium| medium.resting(pause_for_others);
        let own = ReadOnlyDirs { wal: rest(&self.wal)?, snap: Some(rest(&self.snap)?), live: true };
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

/// Runs searches in the history.
pub struct Searches {
    files: RefCell<Option<HistoryFiles>>,
    jobs: RefCell<Option<Sender<Job>>>,
    /// The number of searches of each user.
    open: Rc<RefCell<BTreeMap<String, usize>>>,
    applied: Arc<LogProgress>,
    is_memory_short: Arc<AtomicBool>,
}

impl Searches {
    /// `applied` has the entries that searches may read. All searches fail while `is_memory_short` is set.
    #[must_use]
    pub fn new(files: HistoryFiles, applied: Arc<LogProgress>, is_memory_short: Arc<AtomicBool>) -> Self {
        Self {
            files: RefCell::new(Some(files)),
            jobs: RefCell::default(),
            open: Rc::default(),
            applied,
            is_memory_short,
        }
    }

    /// Starts a search. `state_bytes` is the memory that a past state may need.
    ///
    /// # Errors
    /// The HTTP status and a message, if there are too many searches, or the thread can't be started or has ended.
    pub fn begin(
        &self,
        request: HistoryRequest,
        user: &str,
        state_bytes: u64,
    ) -> Result<(SearchParts, SearchClient), (u16, String)> {
        self.begin_task(Task::new(request), user, state_bytes)
    }

    /// Finds a moment in all notations.
    ///
    /// # Errors
    /// The HTTP status and a message, if the log doesn't contain the moment, or the search fails.
    pub async fn locate(&self, at: PointInTime, user: &str, state_bytes: u64) -> Result<HistoryStart, (u16, String)> {
        let found = Arc::new(OnceLock::new());
        let (mut parts, _client) = self.begin_task(Task::Locate(at, Arc::clone(&found)), user, state_bytes)?;
        if let Some(SearchPart::Failed(status, message)) = parts.next().await {
            return Err((status, message));
        }
        found.get().copied().ok_or_else(|| (500, "the search has ended without a result".to_owned()))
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
        if let Some(files) = self.files.take() {
            let (sender, receiver) = channel();
            let (applied, is_memory_short) = (Arc::clone(&self.applied), Arc::clone(&self.is_memory_short));
            let worker = Worker { files, applied, is_memory_short, queue: Vec::new(), followers: Vec::new() };
            let started = thread::Builder::new().name("history".to_owned()).spawn(move || worker.run(&receiver));
            started.map_err(|error| (503, format!("cannot start a thread for searches: {error}")))?;
            *jobs = Some(sender);
        }

        let (sender, receiver) = unbounded();
        let (is_connected, unread) = (Arc::new(()), Arc::new(AtomicUsize::new(0)));
        let output = Output {
            parts: sender,
            client: Arc::downgrade(&is_connected),
            unread: Arc::clone(&unread),
            buffer: Vec::new(),
        };
        let job = Job { task, user: user.to_owned(), state_bytes, output, begun_at: None };
        let sent = jobs.as_ref().is_some_and(|jobs| jobs.send(job).is_ok());
        if !sent {
            return Err((503, "the thread for searches has ended: restart this member".to_owned()));
        }

        *open.entry(user.to_owned()).or_default() += 1;
        let client = SearchClient { _is_connected: is_connected, user: user.to_owned(), open: Rc::clone(&self.open) };
        Ok((SearchParts { receiver, unread }, client))
    }
}

/// Passes lines to the client of a search.
struct Output {
    parts: UnboundedSender<SearchPart>,
    client: Weak<()>,
    /// The size of the parts that the client hasn't received.
    unread: Arc<AtomicUsize>,
    buffer: Vec<u8>,
}

impl Output {
    fn is_wanted(&self) -> bool {
        self.client.strong_count() > 0
    }

    fn push(&mut self, line: &[u8]) {
        self.buffer.extend_from_slice(line);
        if self.buffer.len() >= PART_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if !self.buffer.is_empty() {
            let lines = std::mem::take(&mut self.buffer);
            self.unread.fetch_add(lines.len(), Ordering::Relaxed);
            // Sending fails only if the client has left.
            let _ = self.parts.unbounded_send(SearchPart::Lines(lines));
        }
    }

    fn fail(&mut self, status: u16, message: String) {
        self.flush();
        let _ = self.parts.unbounded_send(SearchPart::Failed(status, message));
    }
}

enum Task {
    Changes {
        search: Box<ChangeSearch>,
        follow: bool,
    },
    PastKeys(PastKeysQuery),
    /// See [`Searches::locate`].
    Locate(PointInTime, Arc<OnceLock<HistoryStart>>),
}

impl Task {
    fn new(request: HistoryRequest) -> Self {
        match request {
            HistoryRequest::Changes { query, follow } => {
                Self::Changes { search: Box::new(ChangeSearch::new(*query)), follow }
            }
            HistoryRequest::PastKeys(query) => Self::PastKeys(query),
        }
    }
}

struct Job {
    task: Task,
    user: String,
    state_bytes: u64,
    output: Output,
    /// The newest entry when the first section was read.
    begun_at: Option<RaftIndex>,
}

/// A client that receives new changes.
struct FollowingClient {
    follower: ChangeFollower,
    output: Output,
}

/// The state of the thread.
struct Worker {
    files: HistoryFiles,
    applied: Arc<LogProgress>,
    is_memory_short: Arc<AtomicBool>,
    /// Searches in the order of their turns. After each section, an unfinished search moves behind those of other users.
    queue: Vec<Job>,
    followers: Vec<FollowingClient>,
}

/// Whether any of the clients is still connected, and the process has memory for their search.
fn any_wanted<'o>(outputs: impl Iterator<Item = &'o Output>, is_memory_short: &Arc<AtomicBool>) -> IsWanted {
    let is_memory_short = Arc::clone(is_memory_short);
    let clients: Vec<Weak<()>> = outputs.map(|output| Weak::clone(&output.client)).collect();
    Rc::new(move || !is_memory_short.load(Ordering::Relaxed) && clients.iter().any(|client| client.strong_count() > 0))
}

/// The HTTP status and the message for an error.
fn describe(error: &HistoryError) -> (u16, String) {
    let status = match error {
        // The other reason for this error is that all clients have left.
        HistoryError::Unwanted => return (503, format!("this member is short of memory: {ALTERNATIVES}")),
        HistoryError::Missed(_) | HistoryError::Before(_) | HistoryError::NotYet(..) => 400,
        error if error.is_retired() => 503,
        _ => 500,
    };
    (status, error.to_string())
}

/// Repeats `read` while the member removes the files that are being read.
fn retry<T>(mut read: impl FnMut() -> Result<T, HistoryError>) -> Result<T, HistoryError> {
    let mut attempt = 1;
    loop {
        match read() {
            Err(error) if error.is_retired() && attempt < ATTEMPTS => attempt += 1,
            result => return result,
        }
    }
}

impl Worker {
    fn run(mut self, jobs: &Receiver<Job>) {
        // A sandbox may forbid both calls. Then the thread runs at normal priority.
        let _ = rustix::process::nice(NICENESS);
        let _ = raw::run_when_idle();

        // The newest state, for the clients that follow changes.
        let (mut tail, mut erasure_version) = (None, 0);
        loop {
            if self.queue.is_empty() {
                let next = if self.followers.is_empty() {
                    jobs.recv().map_err(|_| RecvTimeoutError::Disconnected)
                } else {
                    jobs.recv_timeout(POLL)
                };
                match next {
                    Ok(job) => self.queue.push(job),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }

            self.queue.extend(jobs.try_iter());
            self.queue.retain(|job| job.output.is_wanted());
            self.followers.retain(|client| client.output.is_wanted());

            let version = self.applied.erasure_version();
            if std::mem::replace(&mut erasure_version, version) != version {
                tail = None;
            }

            if !self.queue.is_empty() {
                // Frees the newest state before the search loads another one.
                tail = None;
                self.search();
            } else if self.followers.is_empty() {
                tail = None;
            } else {
                self.follow(&mut tail);
            }
        }
    }

    /// The end of the erased history, and the last applied entry.
    fn bounds(&self) -> (HistoryStart, RaftIndex) {
        let newest = self.applied.applied();
        (self.applied.erased().into(), newest)
    }

    /// Takes the search that has waited longest, and those that can share its next section. Only the first search of each
    /// user may run.
    fn take_group(&mut self) -> Vec<Job> {
        let (mut group, mut rest, mut users) = (Vec::<Job>::new(), Vec::new(), Vec::new());
        for job in self.queue.drain(..) {
            let is_first = !users.contains(&job.user);
            let is_shared = match (group.first().map(|first| &first.task), &job.task) {
                (None, _) => true,
                (Some(Task::Changes { search: first, .. }), Task::Changes { search, .. }) => {
                    first.next_section() == search.next_section()
                }
                _ => false,
            };
            if is_first {
                users.push(job.user.clone());
            }
            if is_first && is_shared { group.push(job) } else { rest.push(job) }
        }
        self.queue = rest;
        group
    }

    /// Executes the next step of some searches.
    fn search(&mut self) {
        let mut group = self.take_group();
        let needed = group.iter().map(|job| job.state_bytes).max().unwrap_or(0);
        let used = memory::used().unwrap_or(0);
        if let Some(total) = memory::available().filter(|total| used + needed > total / 100 * MEMORY_PERCENT) {
            let message = format!(
                "the search needs up to {} MiB of memory, but this member uses {} of {} MiB: {ALTERNATIVES}",
                needed >> 20,
                used >> 20,
                total >> 20
            );
            group.iter_mut().for_each(|job| job.output.fail(503, message.clone()));
            return;
        }

        let is_wanted = any_wanted(group.iter().map(|job| &job.output), &self.is_memory_short);
        let bounds @ (erased, newest) = self.bounds();
        for job in &mut group {
            job.begun_at.get_or_insert(newest);
        }

        let dirs = match self.files.open() {
            Ok(dirs) => dirs,
            Err(error) => {
                let message = format!("cannot open the log: {error}");
                return group.iter_mut().for_each(|job| job.output.fail(500, message.clone()));
            }
        };
        let result = if let Some(Job { task: Task::PastKeys(query), output, .. }) = group.first_mut() {
            retry(|| read_past_keys_after(&dirs, bounds, query, &is_wanted)).map(|lines| {
                lines.iter().for_each(|line| output.push(line));
                output.flush();
            })
        } else if let Some(Job { task: Task::Locate(at, found), .. }) = group.first() {
            retry(|| locate(&dirs, bounds, *at, &is_wanted)).map(|position| {
                found.get_or_init(|| position);
            })
        } else {
            let mut searches: Vec<&mut ChangeSearch> = group
                .iter_mut()
                .filter_map(
                    |job| if let Task::Changes { search, .. } = &mut job.task { Some(&mut **search) } else { None },
                )
                .collect();
            searches.iter_mut().for_each(|search| search.hide_until(erased));
            retry(|| read_section(&dirs, newest, &mut searches, &is_wanted))
        };

        match result {
            Err(error) => {
                let (status, message) = describe(&error);
                group.iter_mut().for_each(|job| job.output.fail(status, message.clone()));
            }
            Ok(()) => self.deliver(group),
        }
    }

    /// Passes on what was found in a section.
    fn deliver(&mut self, group: Vec<Job>) {
        let mut unfinished = Vec::new();
        for mut job in group {
            let Job { task: Task::Changes { mut search, follow }, .. } = job else { continue };
            search.take_lines().iter().for_each(|line| job.output.push(line));
            if !search.is_complete() {
                job.output.flush();
                unfinished.push(Job { task: Task::Changes { search, follow }, ..job });
                continue;
            }
            job.output.push(&search.summary());
            job.output.flush();
            if follow {
                self.followers.push(FollowingClient {
                    follower: search.follow(job.begun_at.unwrap_or_default()),
                    output: job.output,
                });
            }
        }
        // Searches of other users come first. The unfinished search of a user stays ahead of this user's waiting searches.
        let (own, others): (Vec<Job>, Vec<Job>) = std::mem::take(&mut self.queue)
            .into_iter()
            .partition(|job| unfinished.iter().any(|running| running.user == job.user));
        self.queue = others.into_iter().chain(unfinished).chain(own).collect();
    }

    /// Reads the entries that were applied since the last call.
    fn follow(&mut self, tail: &mut Option<LogHistory<FsMedium>>) {
        let is_wanted = any_wanted(self.followers.iter().map(|client| &client.output), &self.is_memory_short);
        let result = self.read_new_entries(tail, &is_wanted);
        for client in &mut self.followers {
            client.output.flush();
        }
        match result {
            Ok(()) => {}
            // The next call opens the history again.
            Err(HistoryError::Replaced(_) | HistoryError::Missed(_)) => *tail = None,
            Err(error) if error.is_retired() => *tail = None,
            Err(error) => {
                let (status, message) = describe(&error);
                self.followers.drain(..).for_each(|mut client| client.output.fail(status, message.clone()));
            }
        }
        self.followers.retain_mut(|client| {
            let is_slow = client.output.unread.load(Ordering::Relaxed) > UNREAD_BYTES_MAX;
            if is_slow {
                client.output.fail(503, "the client reads more slowly than keys change".to_owned());
            }
            !is_slow
        });
    }

    fn read_new_entries(
        &mut self,
        tail: &mut Option<LogHistory<FsMedium>>,
        is_wanted: &IsWanted,
    ) -> Result<(), HistoryError> {
        let (erased, newest) = self.bounds();
        let newest = PointInTime::Raft(newest);
        self.followers.iter_mut().for_each(|client| client.follower.hide_until(erased));
        let history = match tail {
            Some(history) => history,
            None => {
                let shown = self.followers.iter().map(|client| client.follower.shown()).min().unwrap_or_default();
                let dirs = self.files.open().map_err(|error| HistoryError::State(error.to_string()))?;
                let mut history = retry(|| open_before(&dirs, PointInTime::Raft(shown.next()), is_wanted))?;
                self.followers.iter_mut().try_for_each(|client| client.follower.begin(&mut history))?;
                tail.insert(history)
            }
        };
        while !history.has_reached(newest)
            && let Some(mut step) = history.next(Some(newest))?
        {
            for client in &mut self.followers {
                client.follower.read(history, &mut step, &mut |line| client.output.push(line))?;
            }
            if !is_wanted() {
                return Err(HistoryError::Unwanted);
            }
        }
        Ok(())
    }
}
