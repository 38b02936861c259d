//! Results for the calls of a connection, until its session processes them (`session.rs`).
//!
//! Their number is limited by what the connection has requested: one result for each write, task and round (a request
//! for ReadIndex). Events aren't stored here, but in the key space or
//! in mailboxes.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use super::mailbox::Mailboxes;
use crate::api::v3::rpc::Method;
use crate::api::v3::status::Status;
use crate::core::outcome::ProposalOutcome;
use crate::core::v2::{Event, PathWatcherId};
use crate::core::v3::{KeyValue, WatcherId};
use crate::shell::auth::passwords::PasswordResult;
use crate::shell::clients::CallId;
use crate::shell::clients::connection::ready::ReadySignal;
use crate::shell::memory::requests::RequestMemory;

/// What a call does about a damaged value.
#[derive(Clone, Copy)]
pub enum OnDamage {
    Fail,
    /// The version stays without its value. The text tells the operator what follows from this.
    Skip(&'static str),
}

/// Values that were read from the disk: pairs of a version of a key without its value, and the same version with it.
pub type FoundValues = Vec<(KeyValue, KeyValue)>;

/// The result of a task that ran for a call.
pub enum WorkResult {
    Password(PasswordResult),
    /// A client that may have left has waited too long for the turn of its password.
    TooManyWaiting,
    /// The token of a login, which is valid when its log entry is applied.
    Token(String),
    /// The request can be served again: a password of the v2 API was verified or hashed.
    Prepared,
    /// The v3 messages of a JSON body, with their length prefixes.
    Messages(Method, Result<Vec<u8>, Status>),
    /// A message that was compressed, with its length prefix.
    Unpacked(Result<(Vec<u8>, RequestMemory), Status>),
    /// Values from snapshot files.
    Values(Result<FoundValues, Status>),
    /// The [`Task`](super::task::Task) of a long call has stored its result.
    Task,
}

/// The results that a session has yet to process.
pub struct Results {
    /// Makes the connection process the results.
    pub signal: Arc<ReadySignal>,
    /// A result was added since the session has set this to false.
    pub has_news: Cell<bool>,
    /// Results of writes, with the numbers that the writes have in `writers.rs`.
    pub outcomes: RefCell<Vec<(u32, ProposalOutcome)>>,
    /// Rounds that have ended, and whether their ReadIndex has succeeded.
    pub rounds: RefCell<Vec<(u32, bool)>>,
    /// Watchers of the v3 API with new events.
    pub watchers: RefCell<Vec<WatcherId>>,
    pub work: RefCell<Vec<(CallId, WorkResult)>>,
    /// Watches of the v2 API.
    pub mailboxes: RefCell<Mailboxes>,
    /// Calls whose mailboxes have changed.
    pub mailbox_calls: RefCell<Vec<CallId>>,
    /// The second in which the session wants to check its time limits.
    next_check: Cell<Option<u32>>,
    /// The step in which the session wants to send progress notifications.
    pub next_progress: Cell<Option<u32>>,
}

impl Results {
    /// Creates the results of the connection in a slot.
    pub fn new(slot: u32) -> Self {
        Self {
            signal: ReadySignal::new(slot),
            has_news: Cell::default(),
            outcomes: RefCell::default(),
            rounds: RefCell::default(),
            watchers: RefCell::default(),
            work: RefCell::default(),
            mailboxes: RefCell::default(),
            mailbox_calls: RefCell::default(),
            next_check: Cell::default(),
            next_progress: Cell::default(),
        }
    }

    fn announce(&self) {
        self.has_news.set(true);
        self.signal.set();
    }

    pub fn add_outcome(&self, number: u32, outcome: ProposalOutcome) {
        self.outcomes.borrow_mut().push((number, outcome));
        self.announce();
    }

    pub fn end_round(&self, number: u32, is_confirmed: bool) {
        self.rounds.borrow_mut().push((number, is_confirmed));
        self.announce();
    }

    pub fn wake_watcher(&self, watcher: WatcherId) {
        self.watchers.borrow_mut().push(watcher);
        self.announce();
    }

    pub fn add_work(&self, call: CallId, result: WorkResult) {
        self.work.borrow_mut().push((call, result));
        self.announce();
    }

    /// Makes the session send the events in the mailbox of a call.
    pub fn check_mailbox(&self, call: CallId) {
        let mut calls = self.mailbox_calls.borrow_mut();
        if calls.last() != Some(&call) {
            calls.push(call);
        }
        self.announce();
    }

    /// Adds an event for a watcher of the v2 API. Returns false if the watcher must be removed, because its client is
    /// too slow or has left.
    pub fn add_event(&self, watcher: PathWatcherId, event: Rc<Event>, is_last: bool) -> bool {
        let mailboxes = self.mailboxes.borrow();
        let Some(mailbox) = mailboxes.get(&Ok(watcher)) else { return false };
        self.check_mailbox(mailbox.call);
        // Events after the end of the watch are ignored.
        mailbox.is_ended.get() || mailbox.put(event, is_last)
    }

    /// Ends a watch of the v2 API, because its events are lost.
    pub fn end_watch(&self, watcher: PathWatcherId) {
        if let Some(mailbox) = self.mailboxes.borrow().get(&Ok(watcher)) {
            mailbox.is_ended.set(true);
            self.check_mailbox(mailbox.call);
        }
    }

    /// Requests a check of time limits in a certain second.
    pub fn check_at(&self, second: u32) {
        self.next_check.set(Some(second));
    }

    /// Whether it is time for this check.
    pub fn is_check_due(&self, second: u32) -> bool {
        // Seconds may wrap.
        self.next_check.get().is_some_and(|due| second.wrapping_sub(due).cast_signed() >= 0)
    }

    /// Whether a watch of this connection may need a progress notification in this step.
    pub fn is_progress_due(&self, step: u32) -> bool {
        self.next_progress.get().is_some_and(|due| step.wrapping_sub(due).cast_signed() >= 0)
    }
}

#[test]
fn the_second_of_a_check_may_wrap() {
    let results = Results::new(0);
    assert!(!results.is_check_due(0));
    results.check_at(1);
    assert!(!results.is_check_due(u32::MAX) && results.is_check_due(1) && results.is_check_due(2));
}
