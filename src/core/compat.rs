//! Paths and names of earlier releases, so that programs that use them still compile.

use ringd_storage::ids::RaftIndex;

use crate::event::SnapshotSummary;
use crate::node::Node;
use crate::replica::Replica;
use crate::step::Step;
use crate::v2::Store;
use crate::v3::{Export, Mvcc, RangeReader, Refusal, Replaced, Response, TxnReader};

pub use super::v2 as store;

impl Node {
    #[deprecated = "use `capture_step`"]
    pub fn capture_slice(&mut self, out: &mut Vec<u8>, budget_bytes: usize) -> Option<SnapshotSummary> {
        self.capture_step(out, budget_bytes)
    }

    #[deprecated = "use `discard_step`"]
    pub fn discard_slice(&mut self) -> bool {
        self.discard_step().is_more()
    }
}

impl Replica {
    #[deprecated = "use `compact_step`"]
    pub fn compact(&mut self, index: RaftIndex, limit: u64) -> bool {
        self.compact_step(index, limit).is_more()
    }
}

impl Store {
    #[deprecated = "use `capture_step`"]
    pub fn capture_slice(&mut self, out: &mut Vec<u8>, budget_bytes: usize) -> bool {
        self.capture_step(out, budget_bytes).is_more()
    }

    #[deprecated = "use `free_step`"]
    pub fn drop_slice(&mut self) -> bool {
        self.free_step().is_more()
    }
}

impl Mvcc {
    #[deprecated = "use `capture_step`"]
    pub fn capture_slice(&mut self, out: &mut Vec<u8>, budget_bytes: usize) -> bool {
        self.capture_step(out, budget_bytes).is_more()
    }

    #[deprecated = "use `free_step`"]
    pub fn drop_slice(&mut self) -> bool {
        self.free_step().is_more()
    }
}

impl RangeReader {
    #[deprecated = "use `step`"]
    pub fn slice(&mut self, store: &Mvcc, keys_max: usize) -> Result<bool, Refusal> {
        self.step(store, keys_max).map(Step::is_more)
    }

    #[deprecated = "use `free_step`"]
    pub fn let_go(&mut self, keys_max: usize) -> bool {
        self.free_step(keys_max).is_done()
    }
}

impl TxnReader {
    #[deprecated = "use `free_step`"]
    pub fn let_go(&mut self, keys_max: usize) -> bool {
        self.free_step(keys_max).is_done()
    }
}

impl Response {
    #[deprecated = "use `free_step`"]
    pub fn let_go(&mut self, left: &mut usize) -> bool {
        self.free_step(left).is_done()
    }
}

impl Export {
    #[deprecated = "use `step`"]
    pub fn slice(&mut self, store: &Mvcc, out: &mut Vec<u8>) -> Result<bool, Replaced> {
        self.step(store, out).map(Step::is_more)
    }
}
