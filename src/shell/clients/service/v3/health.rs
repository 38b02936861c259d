//! `grpc.health.v1.Health`, which load balancers and Kubernetes use for probes.
//!
//! As in etcd, the status is that of the whole server (the service without a name), and it is SERVING as soon as
//! clients are served, also while there is no leader. It is NOT_SERVING while other members are known to serve better.
//! `/readyz` checks more.

use crate::api::v3::proto::{push_number, read};
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{Code, Status};
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{CallResult, Calls, Next};
use crate::shell::clients::call::long::{Flow, Lifetime, LongCall, Wakeup};

const SERVING: u64 = 1;
const NOT_SERVING: u64 = 2;
const SERVICE_UNKNOWN: u64 = 3;

/// `Check` and `Watch`.
pub fn serve(calls: &mut Calls, id: CallId, method: Method, message: &[u8], out: &mut Vec<u8>) -> CallResult {
    let mut is_known = true;
    read::<Status>(message, |field, value| {
        if field == 1 {
            is_known = value.bytes()?.is_empty();
        }
        Ok(())
    })?;
    let status = if is_known { current_status(calls) } else { SERVICE_UNKNOWN };

    if method == Method::HealthWatch {
        calls.begin_long(id, Box::new(HealthWatch { status }));
        calls.send(id, out, |out| push_number(out, 1, status));
    } else if is_known {
        calls.respond(id, out, |out| push_number(out, 1, status));
    } else {
        return Err(Status::fixed(Code::NotFound, "unknown service"));
    }
    Ok(Next::Served)
}

fn current_status(calls: &Calls) -> u64 {
    let front = calls.front;
    if front.state_differs() || front.is_lagging() || front.is_closing(calls.conn.audience) {
        NOT_SERVING
    } else {
        SERVING
    }
}

/// Tells the streams of `Watch` if the status has changed.
pub fn report_change(calls: &mut Calls, out: &mut Vec<u8>) {
    for id in calls.calls_where(|call| call.state.is::<HealthWatch>()) {
        calls.wake(id, Wakeup::Turn, out);
    }
}

/// A stream of `Watch`.
struct HealthWatch {
    /// The last status that was sent.
    status: u64,
}

impl LongCall for HealthWatch {
    fn lifetime(&self) -> Lifetime {
        Lifetime::Endless
    }

    fn resume(mut self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        let status = current_status(calls);
        if self.status != SERVICE_UNKNOWN && std::mem::replace(&mut self.status, status) != status {
            calls.send(id, out, |out| push_number(out, 1, status));
        }
        Flow::by_default(self, wakeup)
    }
}
