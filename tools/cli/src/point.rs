//! Parses a point in the history (an index, a revision, a time or an age) on the command line.

use std::time::{SystemTime, UNIX_EPOCH};

use ringd_core::history::moment;
use ringd_core::history::replay::PointInTime;
use ringd_storage::ids::UnixNanos;

/// Like [`moment::parse`], with the time of the system's clock.
pub fn parse(text: &str) -> Result<PointInTime, String> {
    moment::parse(text, now())
}

/// Like [`moment::parse_end`], with the time of the system's clock.
#[doc(hidden)]
pub fn parse_end(text: &str) -> Result<PointInTime, String> {
    moment::parse_end(text, now())
}

#[doc(hidden)]
#[must_use]
pub fn now() -> UnixNanos {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixNanos::new(u64::try_from(now.as_nanos()).unwrap_or(u64::MAX))
}
