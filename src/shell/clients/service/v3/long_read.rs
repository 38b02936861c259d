//! A `Range` or a read-only `Txn` with too many keys for one slice.

use super::kv::KEYS_AT_ONCE;
use super::long_response::respond_to_read;
use crate::api::v3::kv;
use crate::api::v3::status::{Code, Status};
use crate::core::step::Step;
use crate::core::v3::{KeyValue, RangeReader, TxnReader};
use crate::metrics;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::Calls;
use crate::shell::clients::call::long::{Flow, LongCall, Wakeup};
use crate::shell::memory::requests::KeptMessage;
use crate::shell::memory::responses::ResponseMemory;

/// The memory of the keys that one slice finds.
pub const SLICE_BYTES: usize = KEYS_AT_ONCE * size_of::<KeyValue>();

/// The response to a read that would need too much memory, because most values are on disk.
pub const SORTS_TOO_MUCH: Status = Status::fixed(
    Code::ResourceExhausted,
    "the values to sort exceed --ringd-answers-bytes: set a limit, or sort the keys in the client",
);

pub struct RangeRead {
    pub reader: RangeReader,
    pub memory: ResponseMemory,
}

impl LongCall for RangeRead {
    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Turn => self.step(calls, id, out),
            other => Flow::by_default(self, other),
        }
    }

    fn end(self: Box<Self>, calls: &mut Calls) {
        let mut reader = self.reader;
        calls.free_later(move |_| reader.free_step(KEYS_AT_ONCE));
    }
}

impl RangeRead {
    fn step(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        if !self.memory.grow_to(self.reader.memory() + SLICE_BYTES) {
            return Flow::WaitForMemory(self);
        }

        let member = &calls.front.member;
        let step = self.reader.step(member.node.borrow().mvcc(), KEYS_AT_ONCE);
        self.memory.resize(self.reader.memory());
        match step {
            Ok(Step::More) if member.memory.is_too_large(self.reader.copied_bytes() as u64) => {
                metrics::add(&member.metrics.answers_refused, 1);
                Flow::Reject(self, SORTS_TOO_MUCH)
            }
            Ok(Step::More) => {
                let values = calls.provide_values(id, self.reader.needed());
                Flow::after_values(self, values)
            }
            Ok(Step::Done) => {
                let response = self.reader.finish(member.node.borrow().mvcc());
                respond_to_read(calls, id, response, self.memory, out)
            }
            Err(rejection) => Flow::Reject(self, rejection.into()),
        }
    }
}

pub struct TxnRead {
    /// The request, which each step parses again, because a parsed transaction borrows from it.
    pub message: KeptMessage,
    pub reader: TxnReader,
}

impl LongCall for TxnRead {
    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Turn => self.step(calls, id, out),
            other => Flow::by_default(self, other),
        }
    }

    fn end(self: Box<Self>, calls: &mut Calls) {
        let mut reader = self.reader;
        calls.free_later(move |_| reader.free_step(KEYS_AT_ONCE));
    }
}

impl TxnRead {
    fn step(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        let member = &calls.front.member;
        let read = kv::txn(&self.message, calls.front.limits.v3.txn_ops_max).and_then(|txn| {
            let mut node = member.node.borrow_mut();
            let read = member.poison.during(|| node.mvcc_mut().read_txn(&txn, &mut self.reader, KEYS_AT_ONCE));
            read.transpose().map_err(Status::from)
        });

        match read {
            Ok(None) => {
                let values = calls.provide_values(id, self.reader.needed());
                Flow::after_values(self, values)
            }
            Ok(Some(response)) => {
                self.end(calls);
                let memory = calls.reserve_response(0);
                respond_to_read(calls, id, response, memory, out)
            }
            Err(status) => Flow::Reject(self, status),
        }
    }
}
