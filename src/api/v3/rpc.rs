//! Finds the call that a request's path names. Errors have grpc-go's words.

pub use ringd_messages::v3::{CallKind, Method, schema};

use super::status::{Code, Status};

/// The service for health probes, which only members have.
pub const HEALTH: &str = "grpc.health.v1.Health";

/// The call with a path.
///
/// # Errors
/// There is no such call.
pub fn of(path: &[u8]) -> Result<Method, Status> {
    std::str::from_utf8(path).ok().and_then(Method::at).ok_or_else(|| unknown(path))
}

/// The call with a path, if a proxy has it.
///
/// # Errors
/// There is no such call, or only members have it.
pub fn of_proxy(path: &[u8]) -> Result<Method, Status> {
    match of(path)? {
        method if method.names().0 == HEALTH => {
            Err(Status::new(Code::Unimplemented, format!("unknown service {HEALTH}")))
        }
        method => Ok(method),
    }
}

#[cold]
pub(super) fn unknown(path: &[u8]) -> Status {
    let path = String::from_utf8_lossy(path);
    let Some((service, name)) = path.strip_prefix('/').unwrap_or(&path).rsplit_once('/') else {
        return Status::new(Code::ResourceExhausted, format!("malformed method name: {path:?}"));
    };
    let words = if Method::SERVICES.contains(&service) {
        format!("unknown method {name} for service {service}")
    } else {
        format!("unknown service {service}")
    };
    Status::new(Code::Unimplemented, words)
}

#[test]
fn unknown_paths_have_grpc_gos_errors() {
    for (path, words) in [
        ("/nope", "ResourceExhausted: malformed method name: \"/nope\""),
        ("/a.B/C", "Unimplemented: unknown service a.B"),
        ("/etcdserverpb.KV/Scan", "Unimplemented: unknown method Scan for service etcdserverpb.KV"),
    ] {
        assert_eq!(of(path.as_bytes()).unwrap_err().to_string(), words);
    }
    let health = b"/grpc.health.v1.Health/Check";
    assert_eq!(of(health), Ok(Method::HealthCheck));
    assert_eq!(of_proxy(health).unwrap_err().to_string(), "Unimplemented: unknown service grpc.health.v1.Health");
}
