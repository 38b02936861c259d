//! Large responses of the v2 API, which are created in parts, so that other connections are served in between.
//!
//! 1. The response to a GET shows the store at one moment.
//! 2. The number of responses to GETs is limited by [`LargeSlots`], the changes that the store keeps for one of them by
//!    [`CHANGES_BYTES_MAX`], and the size of a directory by the limit for all responses.
//! 3. The head contains the length, so the whole body is buffered. Each part waits for the pool for responses.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use ringd_storage::ids::EtcdIndex;

use super::keys::event_head;
use crate::api::browse::{RawValue, TreePage};
use crate::api::v2::listing::{EventBody, GetBody, Insertion, MissingValue};
use crate::core::step::Step;
use crate::core::v2::{Event, NodeId, NodeRef, StateId, StoreError};
use crate::core::v3::KeyValue;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::Calls;
use crate::shell::clients::call::long::{Flow, LongCall, Wakeup};
use crate::shell::clients::call::responder::ResponseContext;
use crate::shell::clients::connection::table::ConnectionHandle;
use crate::shell::clients::frontend::Frontend;
use crate::shell::host::clock;
use crate::shell::member::client_outbox::raft_position;
use crate::shell::member::driver::LocalMember;
use crate::shell::memory::responses::ResponseMemory;
use crate::wire::http_response::append_head;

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
    /// Number of responses that are being created.
    taken: Cell<usize>,
    /// Connections that wait for a slot, each of them once.
    waiting: RefCell<VecDeque<Weak<ConnectionHandle>>>,
}

/// A response that is being created. Dropping this value frees the slot.
struct LargeSlot {
    slots: &'static LargeSlots,
}

impl LargeSlots {
    /// Takes a slot. If there is none, the connection is notified when one is free.
    fn take(&'static self, conn: &Rc<ConnectionHandle>) -> Option<LargeSlot> {
        if self.taken.get() >= SLOTS {
            if !conn.waits_for_slot.replace(true) {
                self.waiting.borrow_mut().push_back(Rc::downgrade(conn));
            }
            return None;
        }
        self.taken.set(self.taken.get() + 1);
        Some(LargeSlot { slots: self })
    }
}

impl Drop for LargeSlot {
    fn drop(&mut self) {
        self.slots.taken.set(self.slots.taken.get() - 1);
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
    Tree { _slot: LargeSlot, state: FrozenState, body: TreeBody },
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
enum TooLarge {
    /// The store has changed too much.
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
    context: ResponseContext,
    memory: ResponseMemory,
}

impl LargeResponse {
    /// Starts the response to a GET. `body` creates its body from the node at `path`. Returns `None` if the request
    /// has to wait for memory or a slot.
    pub fn get(
        calls: &Calls,
        path: &[u8],
        context: ResponseContext,
        body: impl FnOnce(NodeId) -> TreeBody,
    ) -> Result<Option<Self>, StoreError> {
        let member = &calls.front.member;
        // Waiting later costs more, because the store keeps its changes for a response that has begun.
        let mut memory = calls.reserve_response(0);
        if !memory.grow_to(PIECE_BYTES) {
            return Ok(None);
        }
        let Some(slot) = calls.front.large_gets.take(&calls.conn) else { return Ok(None) };

        let mut node = member.node.borrow_mut();
        let (found, is_dir) = node.store().lookup(path).map(|found| (found.id(), found.is_dir()))?;
        let head = LargeHead::Get(node.store().index(), raft_position(&node));
        let state = FrozenState { member: Rc::clone(member), id: node.store_mut().freeze(CHANGES_BYTES_MAX) };
        let source = Source::Tree { _slot: slot, state, body: body(found) };
        Ok(Some(Self::new(memory, source, head, is_dir, context)))
    }

    fn new(memory: ResponseMemory, source: Source, head: LargeHead, is_dir: bool, context: ResponseContext) -> Self {
        let (is_read, missing, insertion, pieces) = Default::default();
        Self { source, is_read, missing, insertion, pieces, head, is_dir, context, memory }
    }

    /// Starts the response to a write.
    pub fn write(calls: &Calls, event: Rc<Event>, no_value: bool, context: ResponseContext) -> Self {
        let source = Source::Event(EventBody::new(Rc::clone(&event), no_value));
        Self::new(calls.reserve_response(0), source, LargeHead::Write(event), false, context)
    }

    /// Makes this response the state of a call.
    pub fn begin(self, calls: &mut Calls, id: CallId) {
        calls.begin_http(id, Box::new(self));
        calls.runnable.push_back(id);
    }

    /// Creates the next part. When the body is complete, sends the head, and then a piece in each step.
    fn step(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        let (front, context) = (calls.front, self.context);
        if !self.is_complete() && !self.memory.grow_to(self.len() + PART_BYTES) {
            return Flow::WaitForMemory(self);
        }
        if !self.missing.is_empty() {
            let mut values: Vec<KeyValue> = self.missing.iter().map(|missing| missing.version.clone()).collect();
            if calls.read_values(id, &mut values).is_more() {
                return Flow::Wait(self);
            }
            let piece = self.pieces.back_mut().expect("the last part is in a piece");
            self.insertion = Some(Insertion::new(piece, std::mem::take(&mut self.missing), values));
        }

        if self.is_complete() {
            if calls.room(id, out) == 0 {
                return Flow::WaitForRoom(self);
            }
            let Some(piece) = self.pieces.pop_front() else {
                calls.end_text(id, context.keep_alive, out);
                return Flow::Done;
            };
            calls.write_text(id, out, |out| if out.is_empty() { *out = piece } else { out.extend_from_slice(&piece) });
        } else if let Err(too_large) = self.create_part(&front.member) {
            calls.write_text(id, out, |out| match too_large {
                TooLarge::Now => front.responder.reject_response(out, context),
                TooLarge::Always => front.responder.reject_listing(out, context),
            });
            calls.end_text(id, context.keep_alive, out);
            return Flow::End(self);
        } else if self.is_complete() {
            calls.write_text(id, out, |out| self.write_head(front, out));
        }

        let bytes = self.len();
        calls.count_responses();
        self.memory.resize(bytes);
        Flow::Yield(self)
    }

    fn write_head(&self, front: &Frontend, out: &mut Vec<u8>) {
        let (length, context, date) = (self.len(), self.context, front.responder.date(clock::now()));
        match &self.head {
            LargeHead::Get(index, position) => front.responder.large_get(out, *index, *position, length, context),
            LargeHead::Console(content_type) => {
                append_head(out, &front.responder.console_head(200, content_type, context, &date), Some(length))
            }
            LargeHead::Write(event) => append_head(out, &event_head(front, event, context, &date), Some(length)),
        }
    }

    fn is_complete(&self) -> bool {
        matches!(self.source, Source::Complete)
    }

    /// Size of the pieces that were created and not yet removed.
    fn len(&self) -> usize {
        self.pieces.iter().map(Vec::len).sum()
    }

    /// Creates the next part.
    fn create_part(&mut self, member: &LocalMember) -> Result<(), TooLarge> {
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

        if self.is_dir && member.memory.is_too_large(self.len() as u64) {
            return Err(TooLarge::Always);
        }

        if self.is_read && self.missing.is_empty() && self.insertion.is_none() {
            self.source = Source::Complete;
        }
        Ok(())
    }
}

impl LongCall for LargeResponse {
    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Turn => self.step(calls, id, out),
            Wakeup::Room | Wakeup::Values(Ok(())) => Flow::Yield(self),
            Wakeup::Values(Err(status)) => {
                let responder = &calls.front.responder;
                calls.write_text(id, out, |out| responder.value_error(out, &status, self.context));
                calls.end_text(id, self.context.keep_alive, out);
                Flow::End(self)
            }
            Wakeup::Interrupt(_) => {
                calls.abort(id, out);
                Flow::End(self)
            }
            _ => Flow::Wait(self),
        }
    }

    fn end(self: Box<Self>, calls: &mut Calls) {
        // The source thaws the store when it is dropped, which must not happen while the node is borrowed.
        let Self { source, mut pieces, .. } = *self;
        let mut source = Some(source);
        calls.free_later(move |_| {
            drop(source.take());
            Step::done_if(pieces.pop_front().is_none())
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Ceilings;
    use crate::shell::clients::connection::table::{ConnectionTable, TableEntry};
    use crate::shell::memory::limits::MemoryLimits;
    use crate::shell::memory::size::MemorySize;
    use crate::shell::net::listen::Audience;
    use crate::shell::net::turns::ClientNetwork;

    #[test]
    fn a_connection_waits_once_for_a_slot() {
        let slots: &'static LargeSlots = Box::leak(Box::<LargeSlots>::default());
        let connections = RefCell::<ConnectionTable>::default();
        let ceilings = Ceilings { quota: 1, writes_pending: 1, log: 1, bodies: 1, answers: 1 };
        let memory = MemoryLimits::new(ceilings, 0, MemorySize::UNLIMITED);
        let open = TableEntry::new(&connections, &memory, Audience::Clients, ClientNetwork::default(), 1 << 20);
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
