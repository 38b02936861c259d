//! The released outcomes, which can't grow.

use std::rc::Rc;

use ringd_storage::payload::AlarmRecord;

use crate::cluster::membership::MemberRejection;
use crate::event::ClientToken;
use crate::v2::auth::{V2AuthRejection, V2AuthResponse};
use crate::v2::{Event, StoreError};
use crate::v3;

/// The result of a proposal.
///
/// This type gets no new fields or variants. Its successor is `outcome::ProposalOutcome`, which is hidden because it may change.
pub enum ProposalOutcome {
    /// The result of a write to the v2 key space, which is the same on all members.
    V2(Result<Rc<Event>, StoreError>),
    /// The result of a change of the v2 API's users and roles, which is the same on all members.
    Auth(Result<V2AuthResponse, V2AuthRejection>),
    Members(Result<(), MemberRejection>),
    /// There is no result.
    Failed(ProposalFailure),
    /// The result of a write to the v3 key space, which is the same on all members.
    V3(Result<v3::Response, v3::Rejection>),
    /// The alarm that was activated or deactivated. `None` if an alarm to be deactivated was not active, or if the member of an
    /// alarm to be activated doesn't exist.
    Alarm(Option<AlarmRecord>),
    /// The requested member is the leader.
    LeaderMoved,
    /// The cluster version was set.
    ClusterVersion,
    /// The snapshot of a defragmentation has replaced the older ones.
    Defragmented,
    /// The state no longer has the erased history, and the members remove it from their files.
    ErasureBegun,
}

/// The reason why a proposal has no result.
///
/// This type gets no new fields or variants. Its successor is `outcome::ProposalFailure`, which is hidden because it may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalFailure {
    /// No quorum has confirmed the proposal in time. It may still be applied later.
    Timeout,
    /// Nothing was proposed, because there is no leader or the leader accepts no more proposals. The client can try again.
    NotProposed,
    /// Nothing was proposed, because a member can't read the command. The text for the client names this member and the remedy.
    Unsupported(Rc<str>),
    /// The request needs a damaged value. The text for the client names the key, and says whether the write has had an effect.
    DamagedValue(Rc<str>),
    /// The requested snapshot wasn't written. The text for the client names the cause.
    NoSnapshot(&'static str),
}

/// The result of a proposal, and the client that waits for it.
///
/// This type gets no new fields or variants. Its successor is `outcome::ProposalResponse`, which is hidden because it may change.
pub struct ProposalResponse {
    pub token: ClientToken,
    pub outcome: ProposalOutcome,
}

/// Converts the types of one module to those of the other. The arms are for the failures that only the first module has.
macro_rules! convert {
    ($from:ident => $to:ident $(, $newer:ident => $older:ident)*) => {
        impl From<$from::ProposalOutcome> for $to::ProposalOutcome {
            fn from(outcome: $from::ProposalOutcome) -> Self {
                match outcome {
                    $from::ProposalOutcome::V2(result) => Self::V2(result),
                    $from::ProposalOutcome::Auth(result) => Self::Auth(result),
                    $from::ProposalOutcome::Members(result) => Self::Members(result),
                    $from::ProposalOutcome::Failed(failure) => Self::Failed(failure.into()),
                    $from::ProposalOutcome::V3(result) => Self::V3(result),
                    $from::ProposalOutcome::Alarm(alarm) => Self::Alarm(alarm),
                    $from::ProposalOutcome::LeaderMoved => Self::LeaderMoved,
                    $from::ProposalOutcome::ClusterVersion => Self::ClusterVersion,
                    $from::ProposalOutcome::Defragmented => Self::Defragmented,
                    $from::ProposalOutcome::ErasureBegun => Self::ErasureBegun,
                }
            }
        }

        impl From<$from::ProposalFailure> for $to::ProposalFailure {
            fn from(failure: $from::ProposalFailure) -> Self {
                match failure {
                    $from::ProposalFailure::Timeout => Self::Timeout,
                    $from::ProposalFailure::NotProposed => Self::NotProposed,
                    $from::ProposalFailure::Unsupported(why) => Self::Unsupported(why),
                    $from::ProposalFailure::DamagedValue(why) => Self::DamagedValue(why),
                    $from::ProposalFailure::NoSnapshot(why) => Self::NoSnapshot(why),
                    $($from::ProposalFailure::$newer => Self::$older,)*
                }
            }
        }

        impl From<$from::ProposalResponse> for $to::ProposalResponse {
            fn from(response: $from::ProposalResponse) -> Self {
                Self { token: response.token, outcome: response.outcome.into() }
            }
        }
    };
}

convert!(self => super);
convert!(super => self, NoRoomAtLeader => NotProposed);

#[test]
fn a_refusal_of_the_leader_is_a_failure_without_effect() {
    assert_eq!(ProposalFailure::from(super::ProposalFailure::NoRoomAtLeader), ProposalFailure::NotProposed);
}
