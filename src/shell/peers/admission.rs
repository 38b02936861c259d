//! Performs the node's decisions about handshakes: stores generations, explains objections, and restarts if peers dispute the log.

use std::io;
use std::rc::Rc;

use ringd_storage::ids::MemberId;
use ringd_storage::log::rejoin_notes::{mark_disputed, store_generations};

use super::send::PAUSE_MAX;
use super::streams::PeerStreams;
use crate::core::cluster::history_id::Relation;
use crate::core::cluster::membership::member_id;
use crate::core::cluster::process_info::{Objection, ProcessInfo};
use crate::core::cluster::silence::SILENCE_LIMIT;
use crate::core::cluster::start::LISTEN_TIME;
use crate::core::input::Input;
use crate::core::node::handshakes::PeerHandshake;
use crate::shell::host::ending::{die, restart};
use crate::shell::member::driver::LocalMember;
use crate::shell::member::outboxes::Peer;
use crate::shell::net::callers::{call_of, is_authentic};
use crate::shell::net::stream::Stream;
use crate::wire::peer_handshake::Handshake;
use crate::wire::peer_headers::render_process_info;

/// After a restart, a peer's stream leads to the former process until the peer notices its silence. Only this many objections in a
/// row, which take longer than that, point to a copy. They are counted instead of timed, because the peer may be paused.
const OBJECTIONS_TO_A_COPY: u32 = (2 * SILENCE_LIMIT.as_millis() / PAUSE_MAX.as_millis()) as u32;

/// The reason why there is no stream with a member of another history.
#[derive(Debug, thiserror::Error)]
#[error(
    "it has the same cluster ID, but another history: one of the two clusters was founded again, restored or started with \
     --force-new-cluster. The members exchange nothing, and keep their files. Decide which data is right, stop the members with the \
     other data, and move their directories aside (quorum.md in the manual has the steps)"
)]
pub(super) struct OtherHistory;

/// Repeats the comparison of the histories during a stream.
///
/// # Errors
/// The stream must be closed.
pub(super) fn check_history(streams: &PeerStreams, theirs: &PeerHandshake) -> io::Result<()> {
    let is_same = streams.member.node.borrow().relation(theirs) == Relation::Same;
    if is_same { Ok(()) } else { Err(io::Error::other(OtherHistory)) }
}

/// Whether a handshake comes from this process.
pub(super) fn is_this_process(streams: &PeerStreams, theirs: &ProcessInfo) -> bool {
    let node = streams.member.node.borrow();
    theirs.process == node.process_info(node.config().id, None).process
}

/// The process to which this member has a stream, at the peer URL of `member`.
pub(super) fn reached(streams: &PeerStreams, member: MemberId) -> Option<u64> {
    streams.member.peers.get(member).filter(|peer| peer.is_connected() && !peer.runs_etcd())?.process.get()
}

/// The header lines about this process for a handshake with `member`.
pub(super) fn process_info_lines(streams: &PeerStreams, member: MemberId) -> String {
    let node = streams.member.node.borrow();
    let founding_id = node.known_members().get(member).map(|it| member_id(&it.peer_urls, &streams.cluster_token));
    render_process_info(&ProcessInfo { founding_id, ..node.process_info(member, reached(streams, member)) })
}

/// Queues all known generations for a member, if it is connected and its version knows them.
pub(super) fn send_generations(streams: &PeerStreams, peer: &Peer) {
    if reached(streams, peer.id).is_some() {
        for (member, generation) in streams.member.node.borrow().process_info(peer.id, None).generations {
            peer.outbox.borrow_mut().push_generation(member, generation);
        }
        peer.wake.notify();
    }
}

/// Passes the generations that another member knows to the node and to all peers. The future stores them.
pub(super) fn learn(streams: &PeerStreams, theirs: &PeerHandshake) -> impl Future<Output = ()> + use<> {
    let member = Rc::clone(&streams.member);
    let new = member.node.borrow().new_generations(theirs);
    if !new.is_empty() {
        new.keys().for_each(|rejoined| streams.close_incoming(*rejoined));
        member.input(Input::Generations(new));
        member.peers.all().iter().for_each(|peer| send_generations(streams, peer));
    }
    store(member)
}

async fn store(member: Rc<LocalMember>) {
    let (wal_dir, unstored) = (member.disk.segments(), member.node.borrow().unstored_generations());
    if !unstored.is_empty() {
        match glommio::executor()
            .spawn_blocking(move || store_generations(&wal_dir, &unstored).map(|()| unstored))
            .await
        {
            Ok(stored) => member.input(Input::GenerationsStored(stored)),
            Err(error) => tracing::warn!("cannot note beside the log that another member has rejoined: {error}"),
        }
    }
}

/// Passes the response to a handshake to the node.
///
/// # Errors
/// The reason why the stream must be closed.
pub(super) async fn take_response(streams: &PeerStreams, handshake: PeerHandshake) -> io::Result<()> {
    let member = &streams.member;
    learn(streams, &handshake).await;

    let (peer, reached) = (handshake.member, reached(streams, handshake.member));
    let admitted = member.node.borrow().admit(handshake, reached);
    let is_copy = matches!(admitted, Err(Objection::IsCopy));
    let objections = member.peers.get(peer).map_or(0, |peer| {
        peer.copy_objections.update(|count| if is_copy { count.saturating_add(1) } else { 0 });
        peer.copy_objections.get()
    });

    let why = match admitted {
        Ok(input) => {
            member.input(input);
            return Ok(());
        }
        Err(Objection::IsOutdated) => dispute_log(streams, &format!("peer {peer} knows this member with another log")),
        Err(Objection::OtherHistory) => return Err(io::Error::other(OtherHistory)),
        Err(Objection::PeerIsOutdated) => "it has started with an old data directory",
        Err(Objection::IsCopy) if objections < OBJECTIONS_TO_A_COPY => "it hasn't connected to this process yet",
        Err(Objection::IsCopy) => {
            "it is connected to another process at this member's peer URL. If this host is a copy of a running member, stop it"
        }
        Err(Objection::PeerIsCopy) => "another process than before answers at its peer URL",
        Err(Objection::NotStored) => "a rejoin isn't noted on both members yet",
    };
    Err(io::Error::new(io::ErrorKind::ConnectionRefused, why))
}

/// Records a caller that may belong to the cluster which this member had before it lost its data. Returns whether the proof of the
/// shared secret has used up the connection.
///
/// # Errors
/// The error of the connection.
pub(super) async fn record_former_peer(
    streams: &PeerStreams,
    stream: &mut Stream,
    handshake: &Handshake,
    info: Option<ProcessInfo>,
) -> io::Result<bool> {
    let call = call_of(handshake, info);
    // The calls in between get a response, from which the caller learns that it has reached another cluster.
    let is_due = streams.callers.since_call_of(call.from).is_none_or(|time| time > LISTEN_TIME);
    if !is_due || !streams.member.node.borrow().may_be_former_peer(&call) {
        return Ok(false);
    }

    if is_authentic(streams.secret.as_ref(), stream, handshake).await? {
        streams.callers.add(handshake.peer_urls.iter().map(String::as_str), Some(call));
        streams.former_peer_called.notify();
    }
    Ok(streams.secret.is_some() && handshake.nonce.is_some())
}

/// Restarts with a note that makes the start ask the peers first. This blocks, because nothing may be served anymore.
pub fn dispute_log(streams: &PeerStreams, why: &str) -> ! {
    let wal_dir = streams.member.disk.segments();
    if let Err(error) = mark_disputed(&wal_dir) {
        die(&format!("{why}, and this member cannot note that in {}: {error}", wal_dir.path().display()));
    }
    start_again(streams, why)
}

/// Restarts, unless the settings would change the cluster again.
pub fn start_again(streams: &PeerStreams, why: &str) -> ! {
    if !streams.may_restart {
        die(&format!("{why}: start this member without --force-new-cluster"));
    }
    restart(&format!("{why}; the process restarts"))
}
