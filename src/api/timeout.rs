//! The error of both APIs for a request that has no result in time.

use std::time::Duration;

use super::v2::error::{ApiError, ErrorCode};
use super::v3::status::{Code, Status};

/// A request that wasn't answered in time, and the facts from which [`TimedOutRequest::error`] derives the reason.
#[derive(Clone, Copy, Debug)]
pub struct TimedOutRequest {
    /// The time since the request arrived.
    pub age: Duration,
    /// The time since this member last won an election. `None` if it never did.
    pub elected: Option<Duration>,
    pub election_timeout: Duration,
    /// Whether this member was connected to the leader, or as leader to a quorum, since the request arrived. True if there
    /// is no leader.
    pub was_connected: bool,
}

impl TimedOutRequest {
    /// The error of the v2 API.
    pub fn error(&self) -> ApiError {
        ApiError::request(ErrorCode::RaftInternal, self.text())
    }

    /// The error of the v3 API.
    pub(crate) fn status(&self) -> Status {
        Status::new(Code::Unavailable, self.text())
    }

    /// etcd 3.4's words. The previous leader is blamed if this member won an election less than two
    /// election timeouts after the request arrived. As in etcd, elections that other members won don't count.
    fn text(&self) -> String {
        let before_election = self.elected.and_then(|elected| self.age.checked_sub(elected));
        let explanation = if before_election
            .is_some_and(|before| before > Duration::ZERO && before < self.election_timeout.saturating_mul(2))
        {
            ", possibly due to previous leader failure"
        } else if self.was_connected {
            ""
        } else {
            ", possibly due to connection lost"
        };
        format!("etcdserver: request timed out{explanation}")
    }
}

#[test]
fn the_previous_leader_is_blamed_for_requests_from_shortly_before_the_election() {
    let seconds = Duration::from_secs;
    for (elected, was_connected, explanation) in [
        (Some(6), false, ", possibly due to previous leader failure"),
        (Some(5), true, ""),
        (Some(8), false, ", possibly due to connection lost"),
        (None, true, ""),
    ] {
        let elected = elected.map(seconds);
        let request = TimedOutRequest { age: seconds(7), elected, election_timeout: seconds(1), was_connected };
        assert_eq!(request.text(), format!("etcdserver: request timed out{explanation}"));
    }
}
