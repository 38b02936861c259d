//! Paths and names of earlier releases, so that programs that use them still compile.

use crate::log_reader::LogReader;
use crate::medium::{Medium, StoredFile};
use crate::record::Record;
use crate::snapshot::{SnapshotError, SnapshotStream};
use crate::step::Step;
use crate::walk::WalkError;

impl<M: Medium> LogReader<M> {
    #[deprecated = "use `read_frame`"]
    pub fn next(&mut self, visit: &mut dyn FnMut(Record<'_>)) -> Result<bool, WalkError> {
        self.read_frame(visit).map(Step::is_more)
    }
}

impl<F: StoredFile> SnapshotStream<F> {
    #[deprecated = "use `read_piece`"]
    pub fn read(&mut self, out: &mut Vec<u8>) -> Result<bool, SnapshotError> {
        self.read_piece(out).map(Step::is_more)
    }
}
