//! `Snapshot`: an etcd snapshot file of this member's keys, which is created while the client receives it.

use aws_lc_rs::digest::{self, SHA256};

use super::maintenance::are_too_many;
use crate::api::v3::maintenance::push_snapshot;
use crate::api::v3::status;
use crate::core::v3::Export;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next};
use crate::shell::clients::call::long::{Flow, LongCall, Wakeup};
use crate::shell::clients::call::results::OnDamage;

/// Size of the parts of a snapshot, as in etcd.
const BLOB_BYTES: usize = 32 << 10;

const ON_DAMAGE: OnDamage = OnDamage::Skip(
    "the snapshot that a client is saving has a deletion of the key instead; if this is the current value, write the key \
     again, and save another snapshot",
);

pub fn serve(calls: &mut Calls, id: CallId) -> CallResult {
    if are_too_many::<Exporting>(calls) {
        return Err(status::TOO_MANY_REQUESTS);
    }

    let export = calls.front.member.node.borrow().begin_download();
    calls.begin_long_later(
        id,
        Box::new(Exporting { export, hash: digest::Context::new(&SHA256), left: 0, blob: Vec::new() }),
    );
    Ok(Next::Served)
}

struct Exporting {
    export: Export,
    /// The hash of everything that was sent.
    hash: digest::Context,
    /// Number of bytes that were not sent yet.
    left: u64,
    /// Data that was created, but not sent.
    blob: Vec<u8>,
}

impl LongCall for Exporting {
    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Turn => self.step(calls, id, out),
            Wakeup::Room => Flow::Yield(self),
            other => Flow::by_default(self, other),
        }
    }
}

impl Exporting {
    /// Creates and sends the next part. The first steps only measure the file.
    fn step(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        let node = &calls.front.member.node;
        let was_measured = self.export.is_measured();
        let Ok(step) = self.export.step(node.borrow().mvcc(), &mut self.blob) else {
            let status = if self.export.is_cancelled() { status::SNAPSHOT_CANCELLED } else { status::STATE_REPLACED };
            return Flow::Reject(self, status);
        };
        if !was_measured {
            self.left = self.export.bytes();
        }

        let version = node.borrow().cluster_version().to_owned();
        let ready = if step.is_done() { self.blob.len() } else { self.blob.len() / BLOB_BYTES * BLOB_BYTES };
        for part in self.blob[..ready].chunks(BLOB_BYTES) {
            self.hash.update(part);
            self.left -= part.len() as u64;
            calls.send(id, out, |out| push_snapshot(out, self.left, part.to_vec(), &version));
        }
        self.blob = self.blob.split_off(ready);

        if step.is_done() {
            let hash = self.hash.finish();
            calls.send(id, out, |out| push_snapshot(out, 0, hash.as_ref().to_vec(), &version));
            calls.finish(id, out);
            return Flow::Done;
        }

        let values = calls.provide_values_or(ON_DAMAGE, id, self.export.needed());
        if self.export.is_measured() && calls.room(id, out) == 0 {
            Flow::WaitForRoom(self)
        } else {
            Flow::after_values(self, values)
        }
    }
}
