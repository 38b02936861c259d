//! What a client learns about its proposal.

use std::rc::Rc;

use ringd_storage::payload::AlarmRecord;

use crate::cluster::membership::MemberRejection;
use crate::event::ClientToken;
use crate::v2::auth::{V2AuthRejection, V2AuthResponse};
use crate::v2::{Event, StoreError};
use crate::v3;

pub(crate) mod compat;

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
    /// The log of the leader has no room for the proposal, which will never be applied.
    NoRoomAtLeader,
}

pub struct ProposalResponse {
    pub token: ClientToken,
    pub outcome: ProposalOutcome,
}

impl ProposalResponse {
    pub(crate) const fn failed(token: ClientToken, failure: ProposalFailure) -> Self {
        Self { token, outcome: ProposalOutcome::Failed(failure) }
    }
}
