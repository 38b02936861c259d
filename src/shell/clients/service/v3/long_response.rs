//! Sends a response of the key space. A long one is measured and then sent in parts, because its length precedes it.
//!
//! A response that waits refers to keys in the store instead of copying them, and reads pinned ranges only as fast as its client
//! receives them. It waits for the pool for responses only for what it buffers: large values, values from the disk, and keys to sort.

use super::kv::{KEYS_AT_ONCE, origin};
use super::long_read::{SLICE_BYTES, SORTS_TOO_MUCH};
use crate::api::v3::response::{ResponsePieces, fits, push_response};
use crate::api::v3::status::{Code, Status};
use crate::core::step::Step;
use crate::core::v3::Response;
use crate::metrics;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::Calls;
use crate::shell::clients::call::long::{Flow, LongCall, Wakeup};
use crate::shell::memory::responses::ResponseMemory;

/// Longer responses are sent in parts of about this size.
pub const PART_BYTES: usize = 32 << 10;
/// Size of the values that are read from the disk at the same time for a long response.
const READ_AHEAD_BYTES: usize = 256 << 10;

const TOO_LONG: Status = Status::fixed(
    Code::ResourceExhausted,
    "the response would exceed 4 GiB, the maximum of gRPC: read fewer keys at once",
);
const REVISION_LOST: Status = Status::fixed(
    Code::Unavailable,
    "the revision of this response is no longer available, because the client or the member fell too far behind: read again",
);

/// The kind of request that has caused a response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Read,
    /// The write was already applied, which an error has to tell.
    Write,
}

impl Source {
    fn explain(self, status: Status) -> Status {
        match self {
            Self::Read => status,
            Self::Write => Status::new(status.code, format!("the write was successful, but {}", status.message)),
        }
    }
}

/// Responds to a call that has no state yet.
#[inline]
pub fn respond(calls: &mut Calls, id: CallId, response: Response, source: Source, out: &mut Vec<u8>) {
    if let Some(pieces) = try_respond(calls, id, response, out) {
        let memory = calls.reserve_response(0);
        calls.begin_long_now(id, Box::new(Measuring(LongResponse::new(pieces, source, memory))), out);
    }
}

/// Responds in the last step of a long read. `memory` counts what the read has kept for the response.
pub fn respond_to_read(
    calls: &mut Calls,
    id: CallId,
    response: Response,
    memory: ResponseMemory,
    out: &mut Vec<u8>,
) -> Flow {
    let Some(pieces) = try_respond(calls, id, response, out) else { return Flow::Done };
    Box::new(Measuring(LongResponse::new(pieces, Source::Read, memory))).step(calls, id, out)
}

/// Sends a response at once if it is short and the client can receive it. Otherwise, returns its pieces.
#[inline]
fn try_respond(calls: &mut Calls, id: CallId, mut response: Response, out: &mut Vec<u8>) -> Option<ResponsePieces> {
    let origin = origin(calls.front);
    if fits(&response, PART_BYTES.min(calls.room(id, out)))
        && calls.read_values(id, response.versions_on_disk()).is_done()
    {
        calls.respond(id, out, |out| push_response(out, origin, &response));
        return None;
    }
    Some(ResponsePieces::new(origin, response))
}

/// What measuring and sending have in common.
struct LongResponse {
    pieces: ResponsePieces,
    source: Source,
    memory: ResponseMemory,
    /// The part of `memory` that is necessary until the end.
    kept_bytes: usize,
}

impl LongResponse {
    fn new(pieces: ResponsePieces, source: Source, mut memory: ResponseMemory) -> Self {
        let kept_bytes = pieces.memory().max(memory.bytes());
        memory.resize(kept_bytes);
        Self { pieces, source, memory, kept_bytes }
    }

    /// Reserves the memory for the next step, in which `value_bytes` may be read from the disk. Returns false if the call has to
    /// wait for it.
    fn reserve(&mut self, value_bytes: usize) -> bool {
        let reading = self.pieces.reader().map_or(0, |reader| reader.progress().sorting_bytes() + SLICE_BYTES);
        self.memory.grow_to(self.kept_bytes + reading + value_bytes)
    }

    /// Provides the values by which a pinned range is sorted.
    fn provide_values(&mut self, calls: &mut Calls, id: CallId) -> Result<Step, Status> {
        let Some(reader) = self.pieces.reader() else { return Ok(Step::Done) };
        if calls.front.member.memory.is_too_large(reader.progress().copied_bytes() as u64) {
            metrics::add(&calls.front.member.metrics.answers_refused, 1);
            return Err(SORTS_TOO_MUCH);
        }
        Ok(calls.provide_values(id, reader.needed()))
    }

    fn free_later(self, calls: &mut Calls) {
        let mut pieces = self.pieces;
        calls.free_later(move |_| pieces.drop_part(KEYS_AT_ONCE));
    }
}

/// A long response whose length is being determined.
struct Measuring(LongResponse);

impl LongCall for Measuring {
    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Turn | Wakeup::Values(Ok(())) => self.step(calls, id, out),
            other => Flow::by_default(self, other),
        }
    }

    fn end(self: Box<Self>, calls: &mut Calls) {
        self.0.free_later(calls);
    }
}

impl Measuring {
    fn step(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        if !self.0.reserve(0) {
            return Flow::WaitForMemory(self);
        }

        let pieces = &mut self.0.pieces;
        let measured = pieces.measure(calls.front.member.node.borrow().mvcc(), KEYS_AT_ONCE);
        let status = match measured {
            Err(_) => REVISION_LOST,
            Ok(_) if u32::try_from(pieces.length().max(pieces.counted_bytes())).is_err() => {
                metrics::add(&calls.front.member.metrics.answers_refused, 1);
                TOO_LONG
            }
            Ok(Step::Done) => return Box::new(Sending { response: self.0, is_begun: false }).step(calls, id, out),
            Ok(Step::More) => match self.0.provide_values(calls, id) {
                Ok(values) => return Flow::after_values(self, values),
                Err(status) => status,
            },
        };
        let status = self.0.source.explain(status);
        Flow::Reject(self, status)
    }
}

/// Starts to send a message whose length is known, and ends the call after it.
pub fn send_last_message(
    calls: &mut Calls,
    id: CallId,
    pieces: ResponsePieces,
    memory: ResponseMemory,
    out: &mut Vec<u8>,
) -> Flow {
    let response = LongResponse::new(pieces, Source::Read, memory);
    Box::new(Sending { response, is_begun: false }).step(calls, id, out)
}

/// A long response that is being sent.
struct Sending {
    response: LongResponse,
    /// The length prefix of the message was sent.
    is_begun: bool,
}

impl LongCall for Sending {
    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Turn | Wakeup::Room | Wakeup::Values(Ok(())) => self.step(calls, id, out),
            Wakeup::Values(Err(status)) => self.fail(calls, id, status, out),
            other => Flow::by_default(self, other),
        }
    }

    fn end(self: Box<Self>, calls: &mut Calls) {
        self.response.free_later(calls);
    }
}

impl Sending {
    fn step(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        if calls.is_reading(id) {
            return Flow::Wait(self);
        }
        // A client that reads nothing gets no buffers.
        if calls.room(id, out) == 0 {
            return Flow::WaitForRoom(self);
        }

        let refilled = self.response.pieces.refill(calls.front.member.node.borrow().mvcc(), KEYS_AT_ONCE);
        let Ok(refilled) = refilled else {
            let status = self.response.source.explain(REVISION_LOST);
            return self.fail(calls, id, status, out);
        };
        match self.response.provide_values(calls, id) {
            Ok(Step::Done) => {}
            Ok(Step::More) => return Flow::Wait(self),
            Err(status) => return self.fail(calls, id, status, out),
        }

        let (length, largest) = (self.response.pieces.length(), self.response.pieces.largest_key_bytes());
        let value_bytes = if self.response.pieces.is_on_disk() { length.min(READ_AHEAD_BYTES + largest) } else { 0 };
        if !self.response.reserve(value_bytes) {
            return Flow::WaitForMemory(self);
        }
        if refilled.is_more() {
            return Flow::Yield(self);
        }
        // Waiting until the values are used up keeps the reads large.
        let lacks_values = !self.response.pieces.versions_on_disk(PART_BYTES).is_empty();
        if lacks_values && calls.read_values(id, self.response.pieces.versions_on_disk(READ_AHEAD_BYTES)).is_more() {
            return Flow::Wait(self);
        }
        if !self.response.memory.admits(largest) {
            return Flow::WaitForMemory(self);
        }

        if !std::mem::replace(&mut self.is_begun, true) {
            calls.begin_message(id, out, length);
        }
        let sent = calls.send_pieces(id, out, &mut self.response.pieces, PART_BYTES);
        calls.count_responses();
        match sent {
            Step::More => Flow::WaitForRoom(self),
            // The next keys have to be read, which takes a slice of its own.
            Step::Done if !self.response.pieces.is_complete() => Flow::Yield(self),
            Step::Done => {
                calls.finish(id, out);
                Flow::Done
            }
        }
    }

    /// Ends the call with an error. Inside of a message, only a reset can do that.
    fn fail(self: Box<Self>, calls: &mut Calls, id: CallId, status: Status, out: &mut Vec<u8>) -> Flow {
        if !self.is_begun {
            return Flow::Reject(self, status);
        }
        tracing::warn!("a response was cut off: {}", status.message);
        calls.abort(id, out);
        Flow::End(self)
    }
}
