//! Large responses of the v2 API, which are created in parts, so that other connections are served in between.
//!
//! 1. The response to a GET shows the store at one moment.
//! 2. The number of responses to GETs is limited by [`LargeSlots`], the changes that the store keeps for one of them by
//!    [`CHANGES_BYTES_MAX`], and their size by the limit for all responses (`memory/limits.rs`). At the last limit, all
//!    but the oldest response fail. The oldest one fails if it lists a directory and alone exceeds that limit.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use ringd_storage::ids::EtcdIndex;

use crate::api::browse::{RawValue, TreePage};
use crate::api::v2::listing::{EventBody, GetBody, Insertion, MissingValue};
use crate::core::step::Step;
use crate::core::v2::{Event, NodeId, NodeRef, StateId, StoreError};
use crate::core::v3::KeyValue;
use crate::shell::clients::connection::table::Conn;
use crate::shell::member::client_outbox::raft_position;
use crate::shell::member::driver::LocalMember;

/// Maximum number of responses to GETs that are created at the same time.
const SLOTS: usize = 4;
/// Maximum size of the changes that the store keeps for a response. If there are more, the request fails.
const CHANGES_BYTES_MAX: u64 = 64 << 20;
/// Size of the part that is created at once.
const PART_BYTES: usize = 32 << 10;
/// A response consists of pieces of this size, so that memory is freed while the response is sent.
const PIECE_BYTES: usize = 256 << 10;

/// See [`SLOTS`].
#[derive(Default)]
pub struct LargeSlots {
    /// The numbers of the responses that are being created, oldest first.
    taken: RefCell<VecDeque<u64>>,
    next: Cell<u64>,
    /// Connections that wait for a slot, each of them once.
    waiting: RefCell<VecDeque<Weak<Conn>>>,
}

/// A response that is being created. Dropping this value frees the slot.
struct LargeSlot {
    slots: &'static LargeSlots,
    number: u64,
}

impl LargeSlots {
    /// Takes a slot. If there is none, the connection is notified when one is free.
    fn take(&'static self, conn: &Rc<Conn>) -> Option<LargeSlot> {
        let mut taken = self.taken.borrow_mut();
        if taken.len() >= SLOTS {
            if !conn.waits_for_slot.replace(true) {
                self.waiting.borrow_mut().push_back(Rc::downgrade(conn));
            }
            return None;
        }
        let number = self.next.replace(self.next.get() + 1);
        taken.push_back(number);
        Some(LargeSlot { slots: self, number })
    }
}

impl LargeSlot {
    fn is_oldest(&self) -> bool {
        self.slots.taken.borrow().front() == Some(&self.number)
    }
}

impl Drop for LargeSlot {
    fn drop(&mut self) {
        self.slots.taken.borrow_mut().retain(|number| *number != self.number);
        while let Some(next) = self.slots.waiting.borrow_mut().pop_front() {
            if let Some(conn) = next.upgrade() {
                conn.waits_for_slot.set(false);
                conn.wake();
                break;
            }
        }
    }
}

/// A state of the store that can be read until this value is dropped.
struct FrozenState {
    member: Rc<LocalMember>,
    id: StateId,
}

impl Drop for FrozenState {
    fn drop(&mut self) {
        self.member.node.borrow_mut().store_mut().thaw(self.id);
    }
}

/// A body that shows the store at one moment.
pub enum TreeBody {
    Get(GetBody),
    Page(Box<TreePage>),
    Value(RawValue),
}

impl TreeBody {
    fn write_part(&mut self, out: &mut Vec<u8>, any: &NodeRef<'_>, budget: usize) -> Step {
        match self {
            Self::Get(body) => body.write_part(out, any, budget),
            Self::Page(page) => page.write_part(out, any, budget),
            Self::Value(value) => value.write_part(out, any, budget),
        }
    }

    /// The values that the last part lacks, because they are in files.
    fn take_missing(&mut self) -> Vec<MissingValue> {
        match self {
            Self::Get(body) => body.take_missing(),
            Self::Page(_) => Vec::new(),
            Self::Value(value) => value.take_missing(),
        }
    }
}

/// The source of the parts that are still missing.
enum Source {
    Tree { slot: LargeSlot, state: FrozenState, body: TreeBody },
    Event(EventBody),
    Complete,
}

/// The values for the head of the response.
pub enum LargeHead {
    /// The index and the raft position of the state.
    Get(EtcdIndex, (u64, u64)),
    /// A response for the web console, with this content type.
    Console(&'static str),
    Write(Rc<Event>),
}

/// Why a response can't be created.
pub enum TooLarge {
    /// Other responses use the memory, or the store has changed too much.
    Now,
    /// The response alone exceeds the limit.
    Always,
}

pub struct LargeResponse {
    source: Source,
    /// Whether the source has no further parts.
    is_read: bool,
    /// The values that the last part lacks.
    missing: Vec<MissingValue>,
    /// Adds these values to the last part.
    insertion: Option<Insertion>,
    pieces: VecDeque<Vec<u8>>,
    pub head: LargeHead,
    is_dir: bool,
    /// The share in the memory limit for responses.
    pub held: usize,
}

impl LargeResponse {
    /// Starts the response to a GET. `body` creates its body from the node at `path`. Returns `None` if there is no slot.
    pub fn get(
        member: &Rc<LocalMember>,
        slots: &'static LargeSlots,
        conn: &Rc<Conn>,
        path: &[u8],
        body: impl FnOnce(NodeId) -> TreeBody,
    ) -> Result<Option<Self>, StoreError> {
        let Some(slot) = slots.take(conn) else { return Ok(None) };
        let mut node = member.node.borrow_mut();
        let (found, is_dir) = node.store().lookup(path).map(|found| (found.id(), found.is_dir()))?;
        let head = LargeHead::Get(node.store().index(), raft_position(&node));
        let state = FrozenState { member: Rc::clone(member), id: node.store_mut().freeze(CHANGES_BYTES_MAX) };
        let source = Source::Tree { slot, state, body: body(found) };
        Ok(Some(Self::new(source, head, is_dir)))
    }

    fn new(source: Source, head: LargeHead, is_dir: bool) -> Self {
        let (is_read, missing, insertion, pieces) = Default::default();
        Self { source, is_read, missing, insertion, pieces, head, is_dir, held: 0 }
    }

    /// Starts the response to a write.
    pub fn write(event: Rc<Event>, no_value: bool) -> Self {
        let source = Source::Event(EventBody::new(Rc::clone(&event), no_value));
        Self::new(source, LargeHead::Write(event), false)
    }

    /// The versions whose values the last part lacks. [`LargeResponse::provide`] must get these values before the next part.
    pub fn missing(&self) -> Vec<KeyValue> {
        self.missing.iter().map(|missing| missing.version.clone()).collect()
    }

    /// Adds the values of [`LargeResponse::missing`].
    pub fn provide(&mut self, values: Vec<KeyValue>) {
        let piece = self.pieces.back_mut().expect("the last part is in a piece");
        self.insertion = Some(Insertion::new(piece, std::mem::take(&mut self.missing), values));
    }

    pub fn is_complete(&self) -> bool {
        matches!(self.source, Source::Complete)
    }

    /// Size of the pieces that were created and not yet removed.
    pub fn len(&self) -> usize {
        self.pieces.iter().map(Vec::len).sum()
    }

    /// Creates the next part.
    pub fn create_part(&mut self, member: &LocalMember) -> Result<(), TooLarge> {
        if self.pieces.back().is_none_or(|last| last.len() + PART_BYTES > PIECE_BYTES) {
            self.pieces.push_back(Vec::with_capacity(PIECE_BYTES + PART_BYTES));
        }
        let piece = self.pieces.back_mut().expect("a piece was added");
        match (&mut self.insertion, &mut self.source) {
            (Some(insertion), _) => {
                if insertion.write_part(piece, PART_BYTES).is_done() {
                    self.insertion = None;
                }
            }
            (None, Source::Tree { state, body, .. }) => {
                let node = member.node.borrow();
                let root = node.store().frozen(state.id).ok_or(TooLarge::Now)?;
                self.is_read = body.write_part(piece, &root, PART_BYTES).is_done();
                self.missing = body.take_missing();
            }
            (None, Source::Event(body)) => self.is_read = body.write_part(piece, PART_BYTES).is_done(),
            (None, Source::Complete) => {}
        }
        if let Source::Tree { slot, .. } = &self.source {
            let length = self.len();
            if !slot.is_oldest() && member.memory.response_bytes_max() < length {
                return Err(TooLarge::Now);
            }
            if self.is_dir && member.memory.is_too_large(length as u64) {
                return Err(TooLarge::Always);
            }
        }
        if self.is_read && self.missing.is_empty() && self.insertion.is_none() {
            self.source = Source::Complete;
        }
        Ok(())
    }

    /// Removes the next piece of a complete response.
    pub fn next_piece(&mut self) -> Option<Vec<u8>> {
        self.pieces.pop_front()
    }

    /// Drops one piece of a response that won't be completed. Returns true if no piece was left.
    pub fn drop_part(&mut self) -> bool {
        self.source = Source::Complete;
        self.next_piece().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Ceilings;
    use crate::shell::clients::connection::table::{Connections, OpenConnection};
    use crate::shell::memory::limits::MemoryLimits;
    use crate::shell::memory::thresholds::MemoryThresholds;
    use crate::shell::net::listen::Audience;
    use crate::shell::net::turns::ClientNetwork;

    #[test]
    fn a_connection_waits_once_for_a_slot() {
        let slots: &'static LargeSlots = Box::leak(Box::<LargeSlots>::default());
        let connections = RefCell::<Connections>::default();
        let ceilings = Ceilings { quota: 1, writes_pending: 1, log: 1, bodies: 1, answers: 1 };
        let memory = MemoryLimits::new(ceilings, MemoryThresholds::NONE);
        let open = OpenConnection::new(&connections, &memory, Audience::Clients, ClientNetwork::default());
        let mut taken: Vec<LargeSlot> = (0..SLOTS).filter_map(|_| slots.take(&open.conn)).collect();
        assert_eq!(taken.len(), SLOTS);
        for _ in 0..2 {
            assert!((0..10).all(|_| slots.take(&open.conn).is_none()));
            assert_eq!(slots.waiting.borrow().len(), 1);
            taken.pop();
            assert!(slots.waiting.borrow().is_empty(), "the connection was notified");
            taken.extend(slots.take(&open.conn));
        }
    }
}
