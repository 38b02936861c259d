//! The address book: the other members that this member connects to.
//!
//! The address book follows the member list. While a member is stopped, other members may join the cluster, and one of
//! them may become the leader. Therefore, when it rejects an unconfirmed member (see `is_confirmed`), this member asks
//! all members that it knows for their member lists, and adds the members that these lists contain.
//!
//! 1. Removed members are never in the address book.
//! 2. This member doesn't connect to URLs that an unconfirmed member announces, unless it knows no other member, or none
//!    of them answers. Members with a valid certificate or the shared secret are confirmed.
//! 3. Entries that are not in the member list are deleted when they have no stream to this member
//!    ([`forget_strangers`]).

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use glommio::timer::Timer;
use ringd_storage::ids::MemberId;

use super::send;
use super::streams::{PeerStreams, UNCONFIRMED_MAX};
use crate::config::url::Url;
use crate::core::cluster::membership::Member;
use crate::shell::boot::identity;
use crate::shell::member::outboxes::Peer;

/// Time limit for a member list.
const ASK_LIMIT: Duration = Duration::from_secs(1);
/// Minimum pause between requests for member lists, regardless of the number of unconfirmed members.
const ASK_PAUSE: Duration = Duration::from_secs(1);
/// Interval between checks for members that don't belong to the cluster.
const FORGET_EVERY: Duration = Duration::from_secs(60);
/// Number of consecutive rounds of requests for member lists without any answer, after which unconfirmed members are
/// accepted. All members that this one knows may have been replaced while it was away.
const FAILED_ROUNDS_MAX: u32 = 30;

/// Adds a member that has announced itself or is in another member's list, unless it is already known or was removed,
/// or the address book has [`UNCONFIRMED_MAX`] entries that are not in the member list.
pub fn introduce(streams: &Rc<PeerStreams>, id: MemberId, urls: &[String]) {
    let may_add = {
        let (node, peers) = (streams.member.node.borrow(), &streams.member.peers);
        let is_known = peers.get(id).is_some() || id == node.config().id || node.known_members().is_removed(id);
        let unconfirmed = peers.all().iter().filter(|peer| node.known_members().get(peer.id).is_none()).count();
        !is_known && unconfirmed < UNCONFIRMED_MAX
    };
    let urls: Vec<Url> = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    if may_add && !urls.is_empty() {
        add(streams, id, urls);
    }
}

fn add(streams: &Rc<PeerStreams>, id: MemberId, urls: Vec<Url>) {
    tracing::info!("added peer {id} {:?}", urls.iter().map(Url::as_str).collect::<Vec<_>>());
    let peer = Rc::new(Peer::new(id, urls));
    streams.member.peers.enter(&peer);
    glommio::spawn_local(send::run(Rc::clone(streams), peer)).detach();
    publish_metrics(streams);
}

fn publish_metrics(streams: &PeerStreams) {
    let peers = streams.member.peers.all();
    *streams.member.metrics.peers.borrow_mut() = peers.iter().map(|peer| Rc::clone(&peer.metrics)).collect();
}

/// Updates the address book from the member list.
pub fn update(streams: &Rc<PeerStreams>) {
    let (own, members, removed) = {
        let node = streams.member.node.borrow();
        let members: Vec<Member> = node.known_members().iter().cloned().collect();
        (node.config().id, members, node.known_members().removed().collect::<Vec<_>>())
    };
    removed.into_iter().for_each(|id| remove(streams, id));
    for member in members.into_iter().filter(|member| member.id != own) {
        let urls: Vec<Url> = member.peer_urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
        match streams.member.peers.get(member.id) {
            Some(peer) => peer.set_urls(urls),
            None => add(streams, member.id, urls),
        }
    }
    publish_metrics(streams);
}

fn remove(streams: &PeerStreams, id: MemberId) {
    if let Some(peer) = streams.member.peers.strike(id) {
        tracing::info!("removed peer {id}");
        peer.gone.set(true);
        peer.wake.notify();
        streams.close_incoming(id);
    }
}

/// Removes the members that are neither in the member list nor have a stream to this member. Does nothing before this
/// member serves clients, because it may still need them to start.
pub fn forget_strangers(streams: &PeerStreams) {
    let mut unconfirmed = streams.member.peers.all();
    unconfirmed.retain(|peer| {
        streams.member.node.borrow().known_members().get(peer.id).is_none()
            && !streams.has_incoming(peer.id)
            && !peer.runs_etcd()
    });
    if streams.front.is_ready() {
        unconfirmed.iter().for_each(|peer| remove(streams, peer.id));
        publish_metrics(streams);
    }
}

/// Updates the address book whenever the member list changes.
pub async fn keep_book(streams: Rc<PeerStreams>) {
    loop {
        streams.member.peers.changed.wait().await;
        update(&streams);
    }
}

/// Whether messages of a member without a certificate or a secret are accepted: the member is in the member list or in the
/// address book. All messages are accepted if this member doesn't know any other members yet, for example after an interrupted
/// first start, or if none of them has answered for some time.
pub(super) fn is_confirmed(streams: &PeerStreams, from: MemberId) -> bool {
    let node = streams.member.node.borrow();
    let members = node.known_members();
    let knows_members = members.get(node.config().id).is_some() || streams.member.peers.reached().1 > 0;
    members.get(from).is_some()
        || streams.member.peers.get(from).is_some()
        || !knows_members
        || streams.accepts_unconfirmed.get()
}

/// The result of the last rounds of requests for member lists.
#[derive(Debug, Default)]
struct Confirmation {
    failed_rounds: u32,
}

impl Confirmation {
    const fn accepts_unconfirmed(&self) -> bool {
        self.failed_rounds >= FAILED_ROUNDS_MAX
    }

    /// Whether to ask the known members again. `has_rejected` tells that an unconfirmed member was rejected since the
    /// last round. While unconfirmed members are accepted, none is rejected, so the rounds continue without that
    /// trigger until a known member answers.
    const fn must_ask(&self, has_rejected: bool) -> bool {
        has_rejected || self.accepts_unconfirmed()
    }

    fn round_ended(&mut self, has_response: bool) {
        self.failed_rounds = if has_response { 0 } else { self.failed_rounds.saturating_add(1) };
    }
}

/// Asks for member lists when unconfirmed members have connected, and calls [`forget_strangers`] whenever none has
/// connected for [`FORGET_EVERY`].
pub(crate) async fn confirm_members(streams: Rc<PeerStreams>) {
    let mut confirmation = Confirmation::default();
    loop {
        let connected = async {
            streams.unconfirmed_connected.wait().await;
            true
        };
        let timeout = async {
            Timer::new(FORGET_EVERY).await;
            false
        };
        let has_rejected = or(connected, timeout).await;
        if confirmation.must_ask(has_rejected) {
            confirmation.round_ended(ask_members(&streams).await);
            let accepts = confirmation.accepts_unconfirmed();
            if streams.accepts_unconfirmed.replace(accepts) != accepts && accepts {
                tracing::warn!(
                    "none of the members that this member knows answers: it now accepts every process that claims to be a \
                     member of this cluster"
                );
            }
            Timer::new(ASK_PAUSE).await;
        }
        if !has_rejected {
            forget_strangers(&streams);
        }
    }
}

/// Adds the members in the member lists of all known members. Returns whether at least one of them has answered.
async fn ask_members(streams: &Rc<PeerStreams>) -> bool {
    let cluster = streams.member.node.borrow().config().cluster;
    let mut has_response = false;
    for peer in streams.member.peers.all() {
        for url in peer.urls() {
            let response = identity::ask(&streams.tls, &url, ASK_LIMIT).await;
            if let Some(facts) = response.ok().filter(|facts| facts.cluster == cluster) {
                has_response = true;
                facts.members.iter().for_each(|member| introduce(streams, member.id, &member.peer_urls));
                break;
            }
        }
    }
    has_response
}

#[test]
fn unconfirmed_members_are_accepted_only_until_a_known_member_answers() {
    let mut confirmation = Confirmation::default();
    assert!(!confirmation.must_ask(false));
    for _ in 0..FAILED_ROUNDS_MAX {
        assert!(!confirmation.accepts_unconfirmed() && confirmation.must_ask(true));
        confirmation.round_ended(false);
    }
    // No member is rejected from now on.
    assert!(confirmation.accepts_unconfirmed() && confirmation.must_ask(false));
    confirmation.round_ended(true);
    assert!(!confirmation.accepts_unconfirmed());
}
