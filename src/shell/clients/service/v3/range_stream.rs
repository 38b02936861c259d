//! `RangeStream`: the keys of one revision in several messages. Keys are only read while the client can receive them.
//!
//! As in etcd, the message with the last key has the header and the count. Kubernetes reads no further when its page is full.

use std::collections::VecDeque;

use super::kv::{KEYS_AT_ONCE, can_read, origin};
use super::long_read::{SLICE_BYTES, SORTS_TOO_MUCH};
use super::long_response::{PART_BYTES, send_last_message};
use crate::api::v3::kv;
use crate::api::v3::response::{ResponsePieces, range_key_bytes};
use crate::api::v3::status::{Code, Status};
use crate::core::step::Step;
use crate::core::v3::{KeyValue, RangeReader};
use crate::metrics;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next};
use crate::shell::clients::call::long::{Flow, LongCall, Wakeup};
use crate::shell::memory::responses::ResponseMemory;

/// Maximum size of a message of `RangeStream`, unless a single key is larger. Most clients accept 4 MiB.
const STREAM_PART_BYTES: usize = 512 << 10;

/// The end of a stream of the current state whose revision is lost. Its keys can't be combined with those of a later one.
const STREAM_OUTDATED: Status = Status::fixed(
    Code::Unavailable,
    "the revision of this stream is no longer available, because the client or the member fell too far behind: try again",
);

pub fn serve(calls: &mut Calls, id: CallId, message: &[u8], is_current: bool) -> CallResult {
    let request = kv::range_stream(message)?;
    if !can_read(calls, id, &request, is_current)? {
        return Ok(Next::AfterRound(None));
    }

    if !calls.admits_read(SLICE_BYTES) {
        return Ok(Next::AfterRoom);
    }

    let stream = RangeStream {
        reader: calls.front.member.node.borrow().mvcc().begin_stream(&request.range)?,
        found: VecDeque::new(),
        part: None,
        memory: calls.reserve_response(0),
        keys_only: request.range.keys_only,
        has_revision: request.range.revision > 0,
        is_complete: false,
    };
    calls.begin_long_later(id, Box::new(stream));
    Ok(Next::Served)
}

struct RangeStream {
    reader: RangeReader,
    /// Keys that were read and don't belong to a message yet: those of one slice, and one of the slices before.
    found: VecDeque<KeyValue>,
    /// The message that is being sent.
    part: Option<ResponsePieces>,
    /// The keys that the reader sorts, and the message, whose values may have been read from the disk.
    memory: ResponseMemory,
    keys_only: bool,
    /// Whether the request names a revision.
    has_revision: bool,
    /// The reader has found all keys.
    is_complete: bool,
}

impl LongCall for RangeStream {
    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Turn => self.step(calls, id, out),
            Wakeup::Room => Flow::Yield(self),
            other => Flow::by_default(self, other),
        }
    }

    fn end(self: Box<Self>, calls: &mut Calls) {
        let mut reader = self.reader;
        calls.free_later(move |_| reader.free_step(KEYS_AT_ONCE));
    }
}

impl RangeStream {
    /// Sends a part of the current message, or prepares the next one.
    fn step(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        if calls.room(id, out) == 0 {
            return Flow::WaitForRoom(self);
        }
        if let Some(part) = &mut self.part {
            if calls.send_pieces(id, out, part, PART_BYTES).is_done() {
                self.part = None;
                calls.count_responses();
                self.memory.resize(self.reader.sorting_bytes());
            }
            return Flow::Yield(self);
        }

        if self.sendable_keys() == 0 && !self.is_complete {
            if !self.memory.grow_to(self.reader.sorting_bytes() + SLICE_BYTES) {
                return Flow::WaitForMemory(self);
            }
            if let Err(status) = self.find_keys(calls) {
                return Flow::Reject(self, status);
            }
            if calls.provide_values(id, self.reader.needed()).is_more() {
                return Flow::Wait(self);
            }
        }

        let (count, bytes) = self.next_message();
        if !self.memory.grow_to(self.reader.sorting_bytes() + bytes) {
            return Flow::WaitForMemory(self);
        }

        if !self.keys_only && calls.read_values(id, self.found.iter_mut().take(count)).is_more() {
            return Flow::Wait(self);
        }

        let kvs: Vec<KeyValue> = self.found.drain(..count).collect();
        if self.is_complete && self.found.is_empty() {
            let response = self.reader.finish(calls.front.member.node.borrow().mvcc());
            let last = ResponsePieces::range_part(kvs, self.keys_only, Some((origin(calls.front), &response)));
            return send_last_message(calls, id, last, self.memory, out);
        }

        if !kvs.is_empty() {
            let part = ResponsePieces::range_part(kvs, self.keys_only, None);
            calls.begin_message(id, out, part.length());
            self.part = Some(part);
        }
        Flow::Yield(self)
    }

    /// Reads the next keys.
    fn find_keys(&mut self, calls: &Calls) -> Result<(), Status> {
        let member = &calls.front.member;
        let step = self.reader.step(member.node.borrow().mvcc(), KEYS_AT_ONCE);
        self.is_complete =
            step.map_err(|rejection| if self.has_revision { rejection.into() } else { STREAM_OUTDATED })? == Step::Done;
        self.found.extend(self.reader.take_found());

        // Sorted keys stay in memory until the client has read them.
        let bytes = self.reader.sorting_bytes();
        if bytes > SLICE_BYTES && member.memory.is_too_large(bytes as u64) {
            metrics::add(&member.metrics.answers_refused, 1);
            return Err(SORTS_TOO_MUCH);
        }
        self.memory.resize(bytes);
        Ok(())
    }

    /// The key that was found last may belong to the last message, so it waits for the reader.
    fn sendable_keys(&self) -> usize {
        self.found.len().saturating_sub(usize::from(!self.is_complete))
    }

    /// The number of keys for the next message, and an upper bound for their size.
    fn next_message(&self) -> (usize, usize) {
        let mut bytes = 0;
        let fits = |kv: &&KeyValue| {
            let is_first = bytes == 0;
            bytes += range_key_bytes(kv, self.keys_only);
            is_first || bytes <= STREAM_PART_BYTES
        };
        (self.found.iter().take(self.sendable_keys()).take_while(fits).count(), bytes)
    }
}
