//! Open connections, and the state through which other tasks reach them.
//!
//! A connection has a slot in the table, and results refer to it by slot and generation. Results for an earlier
//! connection in the same slot are dropped.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use ringd_storage::payload::client::TraceId;

use crate::config::LogClients;
use crate::core::event::ClientToken;
use crate::shell::auth::credentials::Caller;
use crate::shell::clients::call::results::Results;
use crate::shell::host::notify::Notify;
use crate::shell::member::signature::{Sender, Signature};
use crate::shell::memory::limits::MemoryLimits;
use crate::shell::memory::pool::Share;
use crate::shell::memory::requests::RequestAccount;
use crate::shell::memory::responses::ResponseAccount;
use crate::shell::memory::watches::WatchAccount;
use crate::shell::net::deadlines::Deadline;
use crate::shell::net::listen::Audience;
use crate::shell::net::turns::ClientNetwork;

/// The part of a connection that other tasks use.
pub struct ConnectionHandle {
    slot: u32,
    generation: u32,
    pub(crate) audience: Audience,
    pub(crate) results: Results,
    pub(crate) requests: Rc<RequestAccount>,
    pub(crate) responses: Rc<ResponseAccount>,
    pub(crate) watches: Rc<WatchAccount>,
    /// The connection is in the list of those that wait to create a large response (`LargeSlots` in `large.rs`).
    pub(crate) waits_for_slot: Cell<bool>,
    pub(crate) caller: Caller,
    pub(crate) address: Cell<Option<IpAddr>>,
    pub(crate) is_secure: Cell<bool>,
    /// The client has closed its side of the connection.
    pub(crate) has_sent_all: Cell<bool>,
    signature: Signature,
    /// Wakes the task that serves another member on this connection.
    pub wake: Notify,
    pub deadline: Deadline,
}

impl ConnectionHandle {
    fn new(
        slot: u32,
        generation: u32,
        audience: Audience,
        memory: &MemoryLimits,
        network: ClientNetwork,
        message_bytes_max: usize,
    ) -> Self {
        let results = Results::new(slot);
        let share = |pool| Share::new(pool, network, Arc::clone(&results.signal).into());
        Self {
            slot,
            generation,
            audience,
            requests: RequestAccount::new(share(&memory.bodies), message_bytes_max),
            responses: ResponseAccount::new(share(&memory.responses)),
            watches: WatchAccount::new(&memory.watches, memory.watches_bytes_max),
            results,
            waits_for_slot: Cell::new(false),
            caller: Caller::default(),
            address: Cell::new(None),
            is_secure: Cell::new(false),
            has_sent_all: Cell::new(false),
            signature: Signature::default(),
            wake: Notify::default(),
            deadline: Deadline::default(),
        }
    }

    /// Whether the connection was accepted at a peer URL.
    pub fn is_peer(&self) -> bool {
        self.audience == Audience::Members
    }

    /// The slot and the generation, which identify the connection.
    pub fn id(&self) -> (u32, u32) {
        (self.slot, self.generation)
    }

    /// The token of a write or a linearizable read with this number.
    pub(crate) fn token(&self, seq: u32) -> ClientToken {
        ClientToken { slot: self.slot, generation: self.generation, seq }
    }

    /// The token of all watchers of this connection.
    pub(crate) fn watch_token(&self) -> u64 {
        u64::from(self.slot) | u64::from(self.generation) << 32
    }

    /// The description of the client that is stored with its raft log entries. The user is the given one, or the one in
    /// the client's certificate.
    #[inline]
    pub(crate) fn sign(
        &self,
        user: Option<&str>,
        agent: Option<&[u8]>,
        trace: Option<TraceId>,
        kept: LogClients,
    ) -> Bytes {
        let user = user.or_else(|| self.caller.certificate_user().map(|user| &**user));
        let sender = Sender { user, address: self.address.get(), agent: agent.unwrap_or_default(), trace };
        self.signature.of(&sender, kept)
    }

    /// Reports that the buffers of the socket are gone. Tasks can keep the accounts alive.
    pub(super) fn release_memory(&self) {
        self.requests.count_input(0);
        self.requests.share.close();
        self.responses.close();
    }

    /// Makes the connection check again what it waits for.
    pub fn wake(&self) {
        self.results.signal.set();
        self.wake.notify();
    }
}

/// The table of open connections.
#[derive(Default)]
pub struct ConnectionTable {
    slots: Vec<Option<Rc<ConnectionHandle>>>,
    free: Vec<u32>,
    next_generation: u32,
    open: usize,
}

impl ConnectionTable {
    /// `create` gets the slot and the generation.
    fn open(&mut self, create: impl FnOnce(u32, u32) -> ConnectionHandle) -> Rc<ConnectionHandle> {
        self.next_generation = self.next_generation.wrapping_add(1);
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("there are fewer connections than descriptors")
        });
        let conn = Rc::new(create(slot, self.next_generation));
        self.slots[slot as usize] = Some(Rc::clone(&conn));
        self.open += 1;
        conn
    }

    fn close(&mut self, conn: &ConnectionHandle) {
        self.slots[conn.slot as usize] = None;
        self.free.push(conn.slot);
        self.open -= 1;
    }

    /// The connection with this slot and generation, if it is open.
    #[must_use]
    pub fn get(&self, slot: u32, generation: u32) -> Option<&Rc<ConnectionHandle>> {
        self.at(slot as usize).filter(|conn| conn.generation == generation)
    }

    /// The connection in a slot.
    #[must_use]
    pub fn at(&self, slot: usize) -> Option<&Rc<ConnectionHandle>> {
        self.slots.get(slot)?.as_ref()
    }

    /// Number of open connections.
    pub fn len(&self) -> usize {
        self.open
    }

    pub fn is_empty(&self) -> bool {
        self.open == 0
    }

    /// Number of slots, including free ones.
    pub fn slots(&self) -> usize {
        self.slots.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Rc<ConnectionHandle>> {
        self.slots.iter().flatten()
    }
}

/// Keeps a connection in the table. Dropping this value frees the slot and the shares in the memory limits, even after
/// a panic.
pub struct TableEntry<'a> {
    connections: &'a RefCell<ConnectionTable>,
    pub conn: Rc<ConnectionHandle>,
}

impl<'a> TableEntry<'a> {
    /// Adds a connection of a client in `network`.
    pub fn new(
        connections: &'a RefCell<ConnectionTable>,
        memory: &MemoryLimits,
        audience: Audience,
        network: ClientNetwork,
        message_bytes_max: usize,
    ) -> Self {
        let create =
            |slot, generation| ConnectionHandle::new(slot, generation, audience, memory, network, message_bytes_max);
        let conn = connections.borrow_mut().open(create);
        Self { connections, conn }
    }
}

impl Drop for TableEntry<'_> {
    fn drop(&mut self) {
        self.conn.release_memory();
        self.connections.borrow_mut().close(&self.conn);
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::config::Ceilings;
    use crate::shell::memory::size::MemorySize;

    #[test]
    fn a_panic_frees_the_slot_and_the_memory_shares() {
        let connections = RefCell::<ConnectionTable>::default();
        let ceilings = Ceilings { quota: 1, writes_pending: 1, log: 1, bodies: 1 << 20, answers: 1 << 20 };
        let memory = MemoryLimits::new(ceilings, 0, MemorySize::UNLIMITED);
        let mut first = None;
        let ended = catch_unwind(AssertUnwindSafe(|| {
            let open = TableEntry::new(&connections, &memory, Audience::Clients, ClientNetwork::default(), 1 << 20);
            first = Some(open.conn.id());
            open.conn.requests.count_input(900 << 10);
            open.conn.responses.settle(0, 2 << 20);
            assert_eq!((connections.borrow().len(), memory.bodies.bytes()), (1, 900 << 10));
            assert!(memory.responses.bytes() > 1 << 20);
            // Unlike `panic!`, this prints no message.
            std::panic::resume_unwind(Box::new(()));
        }));
        assert!(ended.is_err());
        assert!(connections.borrow().is_empty());
        assert_eq!((memory.bodies.bytes(), memory.responses.bytes()), (0, 0));
        let (slot, generation) = first.expect("the connection was opened");
        let next = TableEntry::new(&connections, &memory, Audience::Clients, ClientNetwork::default(), 1 << 20);
        assert_eq!(next.conn.id().0, slot, "the slot is used again");
        assert!(connections.borrow().get(slot, generation).is_none(), "results for the first connection are dropped");
    }
}
