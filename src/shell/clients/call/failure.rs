//! The errors for requests that the node has answered without a result.

use std::time::Instant;

use crate::api::timeout::TimedOutRequest;
use crate::api::v3::status::{self, Code, Status};
use crate::core::outcome::{ProposalFailure, ProposalOutcome};
use crate::shell::clients::frontend::Frontend;
use crate::shell::host::clock;

pub const NO_ROOM_AT_LEADER: &str = "etcdserver: the log of the leader has no room for this request, which has had no effect; \
                                     check the leader's disk space and its --max-request-bytes";

/// Describes why a request without a result has timed out.
pub fn timed_out(front: &Frontend, begun: Instant) -> TimedOutRequest {
    let now = clock::monotonic();
    let age = |since: Instant| now.saturating_duration_since(since);
    let node = front.member.node.borrow();
    TimedOutRequest {
        age: age(begun),
        elected: front.member.leadership.elected.get().map(age),
        election_timeout: front.member.leadership.election_timeout,
        was_connected: front.member.peers.were_reached_since(begun, &node),
    }
}

/// The error of the v3 API for a write without a result.
pub fn failure(front: &Frontend, outcome: &ProposalOutcome, begun: Instant) -> Status {
    match outcome {
        ProposalOutcome::Failed(ProposalFailure::NotProposed) => status::NO_LEADER,
        ProposalOutcome::Failed(ProposalFailure::NoRoomAtLeader) => {
            Status::new(Code::Unavailable, NO_ROOM_AT_LEADER.to_owned())
        }
        ProposalOutcome::Failed(ProposalFailure::Unsupported(why)) => {
            Status::new(Code::Unavailable, why.as_ref().to_owned())
        }
        ProposalOutcome::Failed(ProposalFailure::DamagedValue(why)) => {
            Status::new(Code::DataLoss, why.as_ref().to_owned())
        }
        ProposalOutcome::Failed(ProposalFailure::NoSnapshot(why)) => {
            Status::new(Code::FailedPrecondition, (*why).to_owned())
        }
        // Other results than a timeout are impossible, unless another member has forged the token of this write.
        _ => timed_out(front, begun).status(),
    }
}
