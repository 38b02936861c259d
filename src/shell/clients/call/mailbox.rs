//! Events of the v2 API for one watcher, until its session sends them.
//!
//! A mailbox has limits for the number and the size of its events. An empty mailbox accepts an event of any size. If a client is
//! too slow, its watch ends. Mailboxes share their events and have no common limit, so a watch doesn't depend on other clients.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use crate::core::node::Node;
use crate::core::v2::{Event, PathWatcherId};
use crate::shell::auth::access::{AccessControl, PermissionGrant};
use crate::shell::clients::CallId;
use crate::shell::memory::reservation::{Reservation, Total};

/// Maximum number of events. etcd allows 100, but its goroutine can read them on another core at any time. A session
/// that isn't served for some milliseconds must keep its watch, and thousands of small events can arrive in this time.
pub const MAILBOX_MAX: usize = 4096;
/// Maximum size of the events in one mailbox, unless it has only one. A slice of `fan_out.rs` is smaller.
pub const MAILBOX_BYTES_MAX: u64 = 16 << 20;

/// The unsent events of one watcher.
pub struct Mailbox {
    pub call: CallId,
    /// The watcher in the store, if there is one.
    pub watcher: Option<PathWatcherId>,
    events: RefCell<VecDeque<Rc<Event>>>,
    memory: RefCell<Reservation<Total>>,
    /// No further events follow those in the mailbox.
    pub is_ended: Cell<bool>,
    grant: PermissionGrant,
    /// The version of users and roles with which the permission was checked.
    checked_in: Cell<u64>,
}

impl Mailbox {
    pub fn new(
        call: CallId,
        watcher: Option<PathWatcherId>,
        grant: PermissionGrant,
        auth_version: u64,
        pool: &Rc<Total>,
    ) -> Self {
        let memory = RefCell::new(Reservation::empty(pool));
        let (events, is_ended) = Default::default();
        let checked_in = Cell::new(auth_version);
        Self { call, watcher, events, memory, is_ended, grant, checked_in }
    }

    /// The watcher, or the call if the store has no watcher for it.
    pub fn key(&self) -> Result<PathWatcherId, CallId> {
        self.watcher.ok_or(self.call)
    }

    /// Removes the next event.
    pub fn take(&self) -> Option<Rc<Event>> {
        let event = self.events.borrow_mut().pop_front()?;
        let mut memory = self.memory.borrow_mut();
        let bytes = memory.bytes() - event.weight();
        memory.resize(bytes);
        Some(event)
    }

    /// Drops all events and ends the watch if the client has lost its permission.
    pub fn end_if_denied(&self, access: &AccessControl, node: &Node) {
        let version = node.auth().version();
        if self.checked_in.replace(version) != version && !self.grant.is_valid(access, node) {
            self.events.take();
            self.memory.borrow_mut().resize(0);
            self.is_ended.set(true);
        }
    }

    /// Adds an event. Returns false if the client is too slow, so that the watcher must be removed.
    pub fn put(&self, event: Rc<Event>, is_last: bool) -> bool {
        let mut events = self.events.borrow_mut();
        let mut memory = self.memory.borrow_mut();
        let bytes = memory.bytes() + event.weight();

        let is_added = events.is_empty() || (events.len() < MAILBOX_MAX && bytes as u64 <= MAILBOX_BYTES_MAX);
        if is_added {
            events.push_back(event);
            memory.resize(bytes);
        }
        self.is_ended.set(is_last || !is_added);
        is_added
    }

    /// Approximate memory of the events, and of the path here and in the store.
    pub fn memory(&self) -> usize {
        self.memory.borrow().bytes() + 2 * self.grant.path().len()
    }

    pub fn is_empty(&self) -> bool {
        self.events.borrow().is_empty()
    }
}

/// The mailboxes of a connection, by [`Mailbox::key`]. With HTTP/2, there can be thousands.
pub type Mailboxes = HashMap<Result<PathWatcherId, CallId>, Rc<Mailbox>, FixedState>;
