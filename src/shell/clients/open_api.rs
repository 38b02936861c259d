//! Warns while auth protects only one of the two APIs.

use std::time::Duration;

use super::frontend::Frontend;
use crate::shell::auth::credentials::Api;
use crate::shell::host::interval;

/// Interval between two checks of the applied state, which entries and snapshots can change.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Logs a warning whenever one API is left open.
pub async fn warn(front: &'static Frontend) {
    let mut logged = None;
    loop {
        let has_auth = [Api::V2, Api::V3].map(|api| api.has_auth(&front.member.node.borrow()));
        let warning = match has_auth {
            [true, false] => Some(
                "only the v2 API has auth, so the v3 API is open: every client can read and write its keys; enable auth there, too, \
                 with `ETCDCTL_API=3 ringctl auth enable`",
            ),
            [false, true] if front.access.has_v2(&front.member.node.borrow()) => Some(
                "only the v3 API has auth, so the v2 API is open: every client can read and write its keys, and fill the quota; set \
                 --enable-v2=false, or enable auth there, too, with `ETCDCTL_API=2 ringctl auth enable`",
            ),
            _ => None,
        };
        if let Some(warning) = warning.filter(|_| warning != logged) {
            tracing::warn!("{warning}");
        }

        logged = warning;
        interval::next(CHECK_INTERVAL).await;
    }
}
