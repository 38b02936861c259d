//! Sends a response of the key space. A long one is measured and then sent in parts, because its length precedes it.
//!
//! A response that waits refers to keys in the store instead of copying them.

use super::kv::{KEYS_AT_ONCE, origin};
use crate::api::v3::response::{ResponsePieces, fits, push_response};
use crate::api::v3::status;
use crate::core::v3::Response;
use crate::metrics;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::Calls;
use crate::shell::clients::call::long::{Flow, Lifetime, LongCall, Wakeup};
use crate::shell::memory::responses::ResponseMemory;

/// Longer responses are sent in parts of about this size.
pub const PART_BYTES: usize = 32 << 10;
/// Size of the values that are read from the disk at the same time for a long response.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// The kind of request that has caused a response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Read,
    /// The write was already applied, so its response isn't rejected for lack of memory.
    Write,
}

/// Responds to a call that has no state yet.
#[inline]
pub fn respond(calls: &mut Calls, id: CallId, response: Response, source: Source, out: &mut Vec<u8>) {
    if let Some(long) = try_respond(calls, id, response, source, out) {
        calls.begin_long_now(id, long, out);
    }
}

/// Responds in the last step of a long read.
pub fn respond_to_read(calls: &mut Calls, id: CallId, response: Response, out: &mut Vec<u8>) -> Flow {
    try_respond(calls, id, response, Source::Read, out).map_or(Flow::Done, |long| long.step(calls, id, out))
}

/// Sends a response at once if it is short and the client can receive it. Otherwise, returns the state for the next steps.
fn try_respond(
    calls: &mut Calls,
    id: CallId,
    mut response: Response,
    source: Source,
    out: &mut Vec<u8>,
) -> Option<Box<Measuring>> {
    let origin = origin(calls.front);
    if fits(&response, PART_BYTES.min(calls.room(id, out)))
        && calls.read_values(id, response.versions_on_disk()).is_done()
    {
        calls.respond(id, out, |out| push_response(out, origin, &response));
        return None;
    }
    Some(Box::new(Measuring { pieces: ResponsePieces::new(origin, response), source }))
}

fn free_later(calls: &mut Calls, mut pieces: ResponsePieces) {
    calls.free_later(move |_| pieces.drop_part(KEYS_AT_ONCE));
}

/// A long response whose length is being determined.
struct Measuring {
    pieces: ResponsePieces,
    source: Source,
}

impl LongCall for Measuring {
    fn lifetime(&self) -> Lifetime {
        Lifetime::Bounded
    }

    fn memory(&self) -> usize {
        0
    }

    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Turn | Wakeup::Values(Ok(())) => self.step(calls, id, out),
            Wakeup::Values(Err(status)) | Wakeup::Interrupt(status) => Flow::Reject(self, status),
            Wakeup::Room
            | Wakeup::Confirmed
            | Wakeup::Written(..)
            | Wakeup::Watcher(_)
            | Wakeup::Task
            | Wakeup::Mailbox
            | Wakeup::Permissions => Flow::Wait(self),
        }
    }

    fn end(self: Box<Self>, calls: &mut Calls) {
        free_later(calls, self.pieces);
    }
}

impl Measuring {
    fn step(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        if self.pieces.count_step(KEYS_AT_ONCE).is_more() {
            return Flow::Yield(self);
        }

        let (length, length_max) = (self.pieces.length(), calls.front.member.memory.response_bytes_max());
        if (self.source == Source::Read && length > length_max) || u32::try_from(length).is_err() {
            metrics::add(&calls.front.member.metrics.answers_refused, 1);
            return Flow::Reject(self, status::TOO_MANY_REQUESTS);
        }
        send_last_message(calls, id, self.pieces, out)
    }
}

/// Starts to send a message whose length is known, and ends the call after it.
pub fn send_last_message(calls: &mut Calls, id: CallId, pieces: ResponsePieces, out: &mut Vec<u8>) -> Flow {
    let memory = calls.reserve_response(pieces.length());
    Box::new(Sending { pieces, is_begun: false, _memory: memory }).step(calls, id, out)
}

/// A long response that is being sent.
struct Sending {
    pieces: ResponsePieces,
    /// The length prefix of the message was sent.
    is_begun: bool,
    _memory: ResponseMemory,
}

impl LongCall for Sending {
    fn lifetime(&self) -> Lifetime {
        Lifetime::Bounded
    }

    fn memory(&self) -> usize {
        0
    }

    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Room | Wakeup::Values(Ok(())) => self.step(calls, id, out),
            Wakeup::Values(Err(_)) if self.is_begun => {
                calls.abort(id, out);
                Flow::End(self)
            }
            Wakeup::Values(Err(status)) | Wakeup::Interrupt(status) => Flow::Reject(self, status),
            Wakeup::Turn
            | Wakeup::Confirmed
            | Wakeup::Written(..)
            | Wakeup::Watcher(_)
            | Wakeup::Task
            | Wakeup::Mailbox
            | Wakeup::Permissions => Flow::Wait(self),
        }
    }

    fn end(self: Box<Self>, calls: &mut Calls) {
        free_later(calls, self.pieces);
    }
}

impl Sending {
    fn step(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        if calls.is_reading(id) || calls.read_values(id, self.pieces.versions_on_disk(READ_AHEAD_BYTES)).is_more() {
            return Flow::Wait(self);
        }

        if !std::mem::replace(&mut self.is_begun, true) {
            calls.begin_message(id, out, self.pieces.length());
        }
        if calls.send_pieces(id, out, &mut self.pieces, PART_BYTES).is_more() {
            return Flow::WaitForRoom(self);
        }

        calls.finish(id, out);
        Flow::Done
    }
}
