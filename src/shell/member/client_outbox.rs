//! Results of the node's turns (`driver.rs`) for clients, until `clients/call/deliver.rs` delivers them.
//!
//! A turn with results wakes only one task, regardless of the number of recipients.

use std::cell::{Cell, RefCell};

use crate::core::effects::Effects;
use crate::core::event::{ClientToken, LostWatcher, WatchEvent};
use crate::core::node::Node;
use crate::core::outcome::ProposalResponse;
use crate::shell::host::notify::Notify;

/// The results of one or more turns, in their order.
#[derive(Default)]
pub struct Deliveries {
    pub responses: Vec<ProposalResponse>,
    pub fired: Vec<WatchEvent>,
    /// Linearizable reads, and whether this member may answer them.
    pub reads: Vec<(ClientToken, bool)>,
    /// Watchers whose events are lost.
    pub ended: Vec<LostWatcher>,
    /// Connections whose waiting writes can be compared with the quota again: slot and generation.
    pub recheck: Vec<(u32, u32)>,
    /// Whether all connections must check again whether their waiting requests can continue.
    pub recheck_all: bool,
}

impl Deliveries {
    fn is_empty(&self) -> bool {
        self.responses.is_empty()
            && self.fired.is_empty()
            && self.reads.is_empty()
            && self.ended.is_empty()
            && self.recheck.is_empty()
            && !self.recheck_all
    }
}

/// The results that have yet to be delivered to clients.
pub struct ClientOutbox {
    pending: RefCell<Deliveries>,
    /// Connections with writes that wait for their admission. May contain closed connections and duplicates.
    waiting: RefCell<Vec<(u32, u32)>>,
    /// There are results to deliver.
    pub due: Notify,
    /// Number of v2 events that were taken from this outbox, but not delivered yet. Updated by `clients/fan_out.rs`.
    pub events_waiting: Cell<usize>,
    /// The headers `X-Raft-Index` and `X-Raft-Term` after the last turn.
    pub raft_position: Cell<(u64, u64)>,
    /// The linearizable reads of the member itself that aren't ready.
    pub(super) own_reads: RefCell<Vec<ClientToken>>,
    pub(super) last_own_read: Cell<u32>,
    auth_version: Cell<u64>,
}

/// The values of `X-Raft-Index` and `X-Raft-Term`.
#[must_use]
pub fn raft_position(node: &Node) -> (u64, u64) {
    (node.committed().get(), node.term().get())
}

impl ClientOutbox {
    #[must_use]
    pub fn new(node: &Node) -> Self {
        Self {
            pending: RefCell::default(),
            waiting: RefCell::default(),
            due: Notify::default(),
            events_waiting: Cell::default(),
            raft_position: Cell::new(raft_position(node)),
            own_reads: RefCell::default(),
            last_own_read: Cell::default(),
            auth_version: Cell::default(),
        }
    }

    /// Updates the values that depend on the node after a turn.
    pub fn update(&self, node: &Node) {
        self.raft_position.set(raft_position(node));
        let auth_version = node.auth().version();
        if self.auth_version.replace(auth_version) != auth_version {
            self.wake_all();
        }

        let mut waiting = self.waiting.borrow_mut();
        if !waiting.is_empty() && node.can_recheck_writes() {
            self.pending.borrow_mut().recheck.append(&mut waiting);
        }
    }

    /// Adds a connection to [`Deliveries::recheck`] after a later turn.
    pub(super) fn recheck_later(&self, connection: (u32, u32)) {
        self.waiting.borrow_mut().push(connection);
    }

    /// Number of events that are not delivered yet. Events of the v3 API don't count, because watchers read them from
    /// the key space.
    pub fn events(&self) -> usize {
        self.events_waiting.get() + self.pending.borrow().fired.iter().filter(|one| one.is_kept()).count()
    }

    /// Adds the results of a turn.
    pub fn add(&self, effects: &mut Effects) {
        self.own_reads.borrow_mut().retain(|token| !effects.reads_ready.contains(token));

        let mut pending = self.pending.borrow_mut();
        pending.responses.append(&mut effects.answers);
        pending.fired.append(&mut effects.watch_events);
        pending.reads.extend(effects.reads_ready.drain(..).map(|token| (token, true)));
        pending.reads.extend(effects.reads_failed.drain(..).map(|token| (token, false)));
        pending.ended.append(&mut effects.lost_watchers);
        if !pending.is_empty() {
            self.due.notify();
        }
    }

    /// Makes all connections check again whether their waiting requests can continue, because there may be space, or
    /// permissions have changed.
    pub fn wake_all(&self) {
        self.pending.borrow_mut().recheck_all = true;
        self.due.notify();
    }

    /// Takes all results since the last call.
    pub fn take(&self) -> Deliveries {
        self.pending.take()
    }

    /// Takes back the emptied vector of answers, so that the next turn can reuse its memory.
    pub fn reuse(&self, responses: Vec<ProposalResponse>) {
        let mut pending = self.pending.borrow_mut();
        if pending.responses.is_empty() {
            pending.responses = responses;
        }
    }
}
