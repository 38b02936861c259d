//! The work for one client, which moves between the threads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use futures_channel::mpsc::{UnboundedSender, unbounded};
use ringd_storage::ids::RaftIndex;

use super::{ALTERNATIVES, ReadPast, SearchPart, SearchParts};
use crate::core::history::replay::{HistoryError, HistoryStart};
use crate::history::search::{ChangeFollower, ChangeSearch, RESPONSE_BYTES_MAX};

/// Size of the parts in which a response is passed on. The event loop copies each part without yielding.
const PART_BYTES: usize = 32 << 10;
/// A follower gets no further changes while this number of bytes wait for its client.
const UNREAD_BYTES_MAX: usize = RESPONSE_BYTES_MAX;

pub(super) enum Task {
    Changes {
        search: Box<ChangeSearch>,
        follow: bool,
        /// The newest entry in the first turn.
        begun_at: Option<RaftIndex>,
    },
    Follow(Box<ChangeFollower>),
    Replay(ReadPast),
}

pub(super) struct Job {
    pub task: Task,
    pub user: String,
    /// The memory that a past state may need.
    pub state_bytes: u64,
    pub output: Output,
}

impl Job {
    pub fn hide_until(&mut self, erased: HistoryStart) {
        match &mut self.task {
            Task::Changes { search, .. } => search.hide_until(erased),
            Task::Follow(follower) => follower.hide_until(erased),
            Task::Replay(_) => {}
        }
    }

    /// Passes on what was found. Returns the job unless its response has ended.
    pub fn deliver(mut self) -> Option<Self> {
        let task = match self.task {
            Task::Changes { mut search, follow, begun_at } => {
                search.take_lines().iter().for_each(|line| self.output.push(line));
                if search.is_complete() {
                    self.output.push(&search.summary());
                    follow.then(|| Task::Follow(Box::new(search.follow(begun_at.unwrap_or_default()))))
                } else {
                    Some(Task::Changes { search, follow, begun_at })
                }
            }
            Task::Follow(follower) => Some(Task::Follow(follower)),
            Task::Replay(_) => None,
        };

        self.output.flush();
        Some(Self { task: task?, ..self })
    }

    pub fn fail_all(jobs: Vec<Self>, (status, message): &(u16, String)) {
        jobs.into_iter().for_each(|mut job| job.output.fail(*status, message.clone()));
    }
}

/// The HTTP status and the message for an error.
pub(super) fn describe(error: &HistoryError) -> (u16, String) {
    let status = match error {
        // The other reason for this error is that all clients have left.
        HistoryError::Unwanted => return (503, format!("this member is short of memory: {ALTERNATIVES}")),
        HistoryError::Missed(_) | HistoryError::Before(_) | HistoryError::NotYet(..) => 400,
        error if error.is_retired() => 503,
        _ => 500,
    };
    (status, error.to_string())
}

/// Passes lines to the client of a search.
pub(super) struct Output {
    parts: UnboundedSender<SearchPart>,
    pub client: Weak<()>,
    /// The size of the parts that the client hasn't received.
    unread: Arc<AtomicUsize>,
    buffer: Vec<u8>,
}

impl Output {
    pub fn new(client: Weak<()>) -> (Self, SearchParts) {
        let ((parts, receiver), unread) = (unbounded(), Arc::default());
        (Self { parts, client, unread: Arc::clone(&unread), buffer: Vec::new() }, SearchParts { receiver, unread })
    }

    pub fn has_room(&self) -> bool {
        self.unread.load(Ordering::Relaxed) < UNREAD_BYTES_MAX
    }

    /// Takes the lines of a follower, and returns whether there is room for more.
    pub fn sink(&mut self) -> impl FnMut(&[u8]) -> bool {
        |line| {
            self.push(line);
            self.has_room()
        }
    }

    pub fn is_wanted(&self) -> bool {
        self.client.strong_count() > 0
    }

    pub fn push(&mut self, line: &[u8]) {
        self.buffer.extend_from_slice(line);
        if self.buffer.len() >= PART_BYTES {
            self.flush();
        }
    }

    pub fn flush(&mut self) {
        if !self.buffer.is_empty() {
            let lines = std::mem::take(&mut self.buffer);
            self.unread.fetch_add(lines.len(), Ordering::Relaxed);
            // Sending fails only if the client has left.
            let _ = self.parts.unbounded_send(SearchPart::Lines(lines));
        }
    }

    pub fn fail(&mut self, status: u16, message: String) {
        self.flush();
        let _ = self.parts.unbounded_send(SearchPart::Failed(status, message));
    }
}
