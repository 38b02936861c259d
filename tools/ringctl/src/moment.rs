//! Prints the moments that a server has resolved.

use ringd_cli::point;
use ringd_core::history::change::ApiVersion;
use ringd_core::history::moment;
use ringd_core::history::replay::{HistoryStart, PointInTime};
use ringd_storage::ids::{EtcdIndex, RaftIndex, Revision, UnixNanos};
use serde_json::Value;

/// Describes a position in a response for the users of the API `2` or `3`.
pub fn describe(position: &Value, api: &str) -> String {
    let number = |name: &str| position[name].as_u64().unwrap_or(0);
    if api != "2" && is_from_requests(position) {
        return format!("raft:{}", number("raft"));
    }

    let at = match position["time"].as_str().map(point::parse_end) {
        Some(Ok(PointInTime::Time(time))) => time,
        _ => UnixNanos::ZERO,
    };
    let state = HistoryStart {
        after: RaftIndex::new(number("raft")),
        index: EtcdIndex::new(number("index")),
        revision: Revision::new(number("revision")),
        at,
    };
    moment::describe(state, if api == "2" { ApiVersion::V2 } else { ApiVersion::V3 }, point::now())
}

/// Whether a position in etcd's files has no revision.
pub fn is_from_requests(position: &Value) -> bool {
    position.get("revision") == Some(&Value::Null)
}
