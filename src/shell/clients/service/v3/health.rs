//! `grpc.health.v1.Health`, which load balancers and Kubernetes use for probes.
//!
//! As in etcd, the status is that of the whole server (the service without a name), and it is SERVING as soon as
//! clients are served, also while there is no leader. It is NOT_SERVING while clients should use another member.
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
    let status = match () {
        () if !is_known => SERVICE_UNKNOWN,
        () if calls.front.state_differs() || calls.front.is_unavailable() => NOT_SERVING,
        () => SERVING,
    };

    if method == Method::HealthWatch {
        calls.begin_long(id, Box::new(HealthWatch));
        calls.send(id, out, |out| push_number(out, 1, status));
    } else if is_known {
        calls.respond(id, out, |out| push_number(out, 1, status));
    } else {
        return Err(Status::fixed(Code::NotFound, "unknown service"));
    }
    Ok(Next::Served)
}

/// A stream of `Watch`, which ends with an error when the member stops serving.
struct HealthWatch;

impl LongCall for HealthWatch {
    fn lifetime(&self) -> Lifetime {
        Lifetime::Endless
    }

    fn resume(self: Box<Self>, _: &mut Calls, _: CallId, wakeup: Wakeup, _: &mut Vec<u8>) -> Flow {
        Flow::by_default(self, wakeup)
    }
}
