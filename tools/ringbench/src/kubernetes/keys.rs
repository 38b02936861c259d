//! Looks at the server's keys before the test, and removes the test's keys after it.

use ringd_messages::v3::{DeleteRangeRequest, HeadOnly, LeaseRevokeRequest, Method, RangeRequest, RangeResponse};

use super::messages::COMPACTION_KEY;
use super::objects::KEY_PREFIXES;
use crate::direct::Direct;
use crate::error::BenchError;
use crate::target::Target;

/// Refuses a server that may have the objects of a real cluster. Returns whether the server has no keys at all.
pub fn check(target: &Target) -> Result<bool, BenchError> {
    let mut direct = Direct::open(target, None)?;
    let mut count = |key: &[u8], end: &[u8]| {
        let request = RangeRequest { key: key.into(), range_end: end.into(), count_only: true, ..Default::default() };
        direct.call::<RangeResponse>(Method::Range, &request).map(|response| response.count.cast_unsigned())
    };

    match count(b"/registry/", b"/registry0")? {
        // The user may lack the permission for other keys.
        0 => Ok(count(b"\0", b"\0").is_ok_and(|keys| keys == 0)),
        objects => Err(BenchError::NotEmpty { objects }),
    }
}

/// Removes the objects, the leases of the events, and the key of the compactions if the test has written it.
pub fn remove(target: &Target, leases: &[u64], has_compacted: bool) -> Result<(), BenchError> {
    let mut direct = Direct::open(target, None)?;
    // Each name continues with a digit, and `:` is the character after `9`.
    let ranges = KEY_PREFIXES.map(|prefix| (format!("{prefix}0").into(), format!("{prefix}:").into()));
    for (key, range_end) in ranges.into_iter().chain(has_compacted.then(|| (COMPACTION_KEY.to_vec(), Vec::new()))) {
        direct.call::<HeadOnly>(Method::DeleteRange, &DeleteRangeRequest { key, range_end, prev_kv: false })?;
    }

    for lease in leases {
        match direct.try_call::<HeadOnly>(Method::LeaseRevoke, &LeaseRevokeRequest { id: lease.cast_signed() })? {
            Err(error) if error.code != "NotFound" => return Err(direct.explain(Method::LeaseRevoke, error)),
            // In a long test, leases expire.
            _ => {}
        }
    }
    Ok(())
}
