//! `Hash` and `HashKV`. As in etcd, the hash is that of this member's keys.

use super::kv::origin;
use super::maintenance::are_too_many;
use crate::api::v3::rpc::Method;
use crate::api::v3::{maintenance, status};
use crate::core::v3::HashReader;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next};
use crate::shell::clients::call::long::{Flow, LongCall, Wakeup};

pub fn serve(calls: &mut Calls, id: CallId, method: Method, message: &[u8]) -> CallResult {
    let is_kv = method == Method::HashKv;
    let revision = if is_kv { maintenance::hash_kv(message)? } else { 0 };
    if are_too_many::<Hashing>(calls) {
        return Err(status::TOO_MANY_REQUESTS);
    }

    let reader = calls.front.member.node.borrow().mvcc().begin_hash(revision)?;
    calls.begin_long_later(id, Box::new(Hashing { reader, is_kv }));
    Ok(Next::Served)
}

struct Hashing {
    reader: HashReader,
    /// `HashKV` instead of `Hash`.
    is_kv: bool,
}

impl LongCall for Hashing {
    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Turn => self.step(calls, id, out),
            other => Flow::by_default(self, other),
        }
    }
}

impl Hashing {
    fn step(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        let hashed = self.reader.slice(calls.front.member.node.borrow().mvcc());
        match hashed {
            Ok(None) => {
                let values = calls.provide_values(id, self.reader.needed());
                Flow::after_values(self, values)
            }
            Ok(Some(found)) => {
                let origin = origin(calls.front);
                calls.respond(id, out, |out| maintenance::push_hash(out, origin, &found, self.is_kv));
                Flow::Done
            }
            Err(rejection) => Flow::Reject(self, rejection.into()),
        }
    }
}
