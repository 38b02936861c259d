//! Messages of the Cluster service.

use prost::Message;
use ringd_messages::v3::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest,
};
use ringd_storage::ids::{MemberId, Revision, UnixNanos};

use super::response::{Origin, encode};
use super::rpc::Method;
use super::status::{self, Code, Status};
use crate::api::v2::members::new_member;
use crate::core::cluster::membership::{self, MemberChange, MemberRejection, Membership};

pub use super::compat::change;
#[doc(hidden)]
pub use crate::compat::api_v3_cluster::*;

/// Reads a request of `MemberList`. Returns whether the member must first make sure that its list is current.
pub fn is_linearizable(message: &[u8]) -> Result<bool, Status> {
    Ok(MemberListRequest::decode(message)?.linearizable)
}

/// Reads a request of `MemberAdd`, `MemberRemove`, `MemberUpdate` or `MemberPromote`. `check_url` returns the normalized form
/// of a peer URL, or a description of what is wrong.
///
/// # Errors
/// The message is malformed, or a URL is missing or invalid.
///
/// # Panics
/// `method` is none of these four.
pub(crate) fn parse_change(
    method: Method,
    message: &[u8],
    now: UnixNanos,
    check_url: impl Fn(&str) -> Result<String, String>,
) -> Result<MemberChange, Status> {
    let urls = |urls: Vec<String>| {
        let checked = urls.iter().map(|url| check_url(url)).collect::<Result<Vec<_>, _>>();
        let mut urls = checked.ok().filter(|urls| !urls.is_empty()).ok_or(status::BAD_MEMBER_URLS)?;
        urls.sort_unstable();
        Ok::<_, Status>(urls)
    };
    Ok(match method {
        Method::MemberAdd => {
            let request = MemberAddRequest::decode(message)?;
            let member = new_member(urls(request.peer_urls)?, now);
            if request.is_learner { MemberChange::AddLearner(member) } else { MemberChange::Add(member) }
        }
        Method::MemberRemove => MemberChange::Remove(MemberId::new(MemberRemoveRequest::decode(message)?.id)),
        Method::MemberUpdate => {
            let request = MemberUpdateRequest::decode(message)?;
            MemberChange::Update { id: MemberId::new(request.id), peer_urls: urls(request.peer_urls)? }
        }
        Method::MemberPromote => MemberChange::Promote(MemberId::new(MemberPromoteRequest::decode(message)?.id)),
        _ => unreachable!("{method:?} changes no members"),
    })
}

/// The error for a change that was rejected.
#[must_use]
pub fn rejected(rejection: MemberRejection) -> Status {
    match rejection {
        MemberRejection::IdExists => status::MEMBER_EXISTS,
        MemberRejection::PeerUrlExists => status::PEER_URL_EXISTS,
        MemberRejection::IdNotFound | MemberRejection::IdRemoved => status::MEMBER_NOT_FOUND,
        MemberRejection::TooManyLearners => status::TOO_MANY_LEARNERS,
        MemberRejection::NotLearner => status::NOT_LEARNER,
        MemberRejection::NotInSync => status::LEARNER_NOT_IN_SYNC,
        // etcd gives this error no code.
        MemberRejection::NotEnoughStarted => Status::new(Code::Unknown, rejection.to_string()),
    }
}

fn member(member: &membership::Member, is_learner: bool) -> Member {
    Member {
        id: member.id.get(),
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_learner,
    }
}

/// Appends the response to `MemberList`, or to a successful change.
pub fn push_members(
    out: &mut Vec<u8>,
    origin: Origin,
    change: Option<&MemberChange>,
    members: &Membership,
    learners: &[MemberId],
) {
    let header = origin.header(Revision::ZERO);
    let all = members.iter().map(|one| member(one, learners.contains(&one.id))).collect();
    match change {
        // The new member is a learner at first. `member` shows it as the voting member that the client asked for.
        Some(MemberChange::Add(added)) => {
            encode(out, &MemberAddResponse { header, member: Some(member(added, false)), members: all });
        }
        Some(MemberChange::AddLearner(added)) => {
            encode(out, &MemberAddResponse { header, member: Some(member(added, true)), members: all });
        }
        _ => encode(out, &MemberListResponse { header, members: all }),
    }
}
