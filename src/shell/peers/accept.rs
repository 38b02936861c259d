//! Streams that other members open: the handshake, and the delivery of their messages to the node.
//!
//! 1. A message reaches the node only after its cluster, sender and addressee were checked. The sender must be in the
//!    member list, be confirmed by other members (with exceptions, see `is_confirmed` in `book.rs`), or have proven that
//!    it is a member by a certificate or the shared secret (`net/peer_secret.rs`).
//! 2. The messages of a frame are passed to the node together, and no other task runs between them.
//! 3. The response to a member that was removed from the cluster says so ([`HandshakeVerdict::Removed`]). Its messages are
//!    ignored.

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use ringd_storage::ids::MemberId;

use super::streams::{IncomingStream, PeerStreams, describe_other_protocol, log_foreign_member, receive_or_woken};
use super::{admission, book, etcd, snapshots};
use crate::core::cluster::process_info::{Objection, ProcessInfo};
use crate::core::cluster::silence::{PROBE_PERIOD_MIN, SILENCE_LIMIT};
use crate::core::disk::repair::ValueMessage;
use crate::core::event::Standing;
use crate::core::input::Input;
use crate::core::node::handshakes::PeerHandshake;
use crate::core::raft::message::PeerMessage;
use crate::metrics;
use crate::shell::clients::connection::engine::ServeMember;
use crate::shell::clients::transport::Opening;
use crate::shell::host::notify::Notify;
use crate::shell::host::{clock, executor};
use crate::shell::net::stream::Stream;
use crate::shell::net::{peer_secret, transfer};
use crate::wire::peer_frame::{
    Frame, MessageClass, PROTOCOL_VERSION, addressee, append_pong, append_progress, append_proof, append_report,
    classify, reserve_for_frame, sender, take_frame,
};
use crate::wire::peer_handshake::{Handshake, HandshakeVerdict, StreamPurpose, render_verdict_with};
use crate::wire::peer_proof::{ProofContext, ProofSide};

/// Time limit for a frame. The largest frames (64 MiB) arrive in time at 1.2 MB/s.
const FRAME_LIMIT: Duration = Duration::from_secs(60);
/// Number of received bytes after which other tasks run. Decoding them takes some milliseconds.
const BYTES_BETWEEN_YIELDS: usize = 4 << 20;

/// Creates the handler for streams that members open at the listeners.
pub fn server(streams: &Rc<PeerStreams>) -> ServeMember {
    let streams = Rc::clone(streams);
    Box::new(move |conn, mut stream, opening, rest| {
        let streams = Rc::clone(&streams);
        Box::pin(async move {
            match opening {
                Opening::Ringd(handshake) => serve(&streams, &conn.wake, &mut stream, *handshake, &rest).await,
                Opening::Etcd => etcd::accept::serve(&streams, &conn.wake, stream, rest).await,
            }
        })
    })
}

/// Marks that a snapshot is being received, until this value is dropped.
pub(super) struct Receiving<'a>(&'a PeerStreams);

impl<'a> Receiving<'a> {
    pub(super) fn begin(streams: &'a PeerStreams) -> Self {
        assert!(!streams.receiving.replace(true), "only one snapshot is received at a time");
        streams.rejects_snapshots.set(false);
        Self(streams)
    }
}

impl Drop for Receiving<'_> {
    fn drop(&mut self) {
        self.0.receiving.set(false);
    }
}

/// Sends the last response and closes the connection.
async fn finish(stream: &mut Stream, out: &[u8]) -> io::Result<()> {
    transfer::send(stream, out).await?;
    transfer::linger(stream).await
}

/// Serves a stream that was requested with `handshake`. `rest` contains the bytes that followed the request. `wake` is notified
/// when the process stops.
///
/// # Errors
/// The error that ended the connection.
async fn serve(
    streams: &Rc<PeerStreams>,
    wake: &Notify,
    stream: &mut Stream,
    (handshake, info): (Handshake, Option<ProcessInfo>),
    rest: &[u8],
) -> io::Result<()> {
    if admission::record_former_peer(streams, stream, &handshake, info.clone()).await? {
        return Ok(());
    }

    let is_own_call = info.as_ref().is_some_and(|theirs| admission::is_this_process(streams, theirs));

    let mut out = Vec::new();
    let secret = streams.secret.as_ref();
    // A client certificate was already verified in the TLS handshake.
    let has_certificate = stream.is_secure() && streams.tls.wants_certificates();
    let is_proven = secret.is_some() || has_certificate;

    // Without a proof, any process could claim that this member was removed. A real removal is still noticed, because
    // the members to which this member connects report it, too.
    let standing = Standing { removed_you: handshake.standing.removed_you && is_proven, ..handshake.standing.clone() };
    let call = PeerHandshake { member: handshake.from, standing, info, is_response: false };
    let admit = || streams.member.node.borrow().admit(call.clone(), admission::reached(streams, handshake.from));

    let mut verdict = check_handshake(streams, &handshake, is_proven);
    let is_tentative = streams.member.node.borrow().has_begun_as_new();
    if verdict == HandshakeVerdict::Accepted && is_tentative && matches!(admit(), Err(Objection::IsOutdated)) {
        // This member is about to restart, which the caller can't conclude from the response.
        verdict = HandshakeVerdict::Busy;
    }

    let (own, standing) = {
        let node = streams.member.node.borrow();
        ((node.config().cluster, node.config().id), node.standing(handshake.from))
    };
    let is_accepted = verdict == HandshakeVerdict::Accepted;
    let nonce = secret.filter(|_| is_accepted).map(|_| peer_secret::draw_nonce()).transpose()?;
    render_verdict_with(
        &mut out,
        &verdict,
        own,
        &standing,
        nonce,
        &admission::process_info_lines(streams, handshake.from),
    );
    if !is_accepted {
        // A new member finds the peer URL of its predecessor in the log, and calls itself until it has applied the removal. If
        // the URL is a mistake, the call reports that.
        if !is_own_call {
            log_verdict(streams, &handshake, &verdict);
        }
        return finish(stream, &out).await;
    }

    let mut inbox = BytesMut::from(rest);
    if let (Some(secret), Some(nonce), Some(theirs)) = (secret, nonce, handshake.nonce) {
        let context = ProofContext { cluster: own.0, caller: (handshake.from, theirs), called: (own.1, nonce) };
        transfer::send(stream, &std::mem::take(&mut out)).await?;
        if !peer_secret::verify_caller(secret, &context, stream, &mut inbox).await? {
            append_proof(&mut out, None);
            log_verdict(streams, &handshake, &HandshakeVerdict::OtherSecret);
            return finish(stream, &out).await;
        }
        append_proof(&mut out, Some(&secret.prove(ProofSide::Called, &context)));
        if is_receiving(streams, &handshake) {
            // Another snapshot has arrived during the exchange of proofs. The sender tries again.
            return finish(stream, &out).await;
        }
    }

    // Also after another objection: only the response to its own call tells this member that its log is outdated.
    if admission::check_history(streams, &call).is_ok() {
        book::introduce(streams, handshake.from, &handshake.peer_urls);
    }

    // The caller finds the same objection in the response, but only believes a response with a proof.
    let Ok(input) = admit() else { return finish(stream, &out).await };

    log_verdict(streams, &handshake, &HandshakeVerdict::Accepted);
    // Set without an `await` after the last check, so that a second snapshot is rejected from here on.
    let _receiving = (handshake.purpose != StreamPurpose::Messages).then(|| Receiving::begin(streams));
    stream.watch_peer(SILENCE_LIMIT);
    if let Some(peer) = streams.member.peers.get(handshake.from) {
        peer.wake.notify();
    }

    streams.member.input(input);

    transfer::send(stream, &out).await?;

    match handshake.purpose {
        StreamPurpose::Messages => {
            let registered = RegisteredStream { streams, incoming: streams.arrived(handshake.from) };
            let ended = receive_messages(streams, &registered.incoming, call, stream, inbox).await;
            drop(registered);
            tracing::debug!(?ended, "the stream from peer {} ended", handshake.from);
            Ok(())
        }
        StreamPurpose::Snapshot { bytes } => {
            snapshots::receive(streams, wake, stream, handshake.from, is_proven, inbox, bytes).await
        }
    }
}

/// Removes a stream from [`PeerStreams::incoming`] when it is dropped, even after a panic.
struct RegisteredStream<'a> {
    streams: &'a PeerStreams,
    incoming: Rc<IncomingStream>,
}

impl Drop for RegisteredStream<'_> {
    fn drop(&mut self) {
        self.streams.left(&self.incoming);
    }
}

/// Whether a snapshot is rejected because another one is being received.
fn is_receiving(streams: &PeerStreams, handshake: &Handshake) -> bool {
    let is_rejected = handshake.purpose != StreamPurpose::Messages && streams.receiving.get();
    streams.rejects_snapshots.set(streams.rejects_snapshots.get() || is_rejected);
    is_rejected
}

/// Decides about a handshake. `is_proven` is set if the caller has a valid certificate, or has to prove next that it
/// knows the shared secret.
fn check_handshake(streams: &PeerStreams, handshake: &Handshake, is_proven: bool) -> HandshakeVerdict {
    let (own, cluster, is_removed, needed) = {
        let node = streams.member.node.borrow();
        let needed = node.level_above(handshake.from, handshake.standing.format_level);
        (node.config().id, node.config().cluster, node.members().is_removed(handshake.from), needed)
    };
    let from = handshake.from;
    if handshake.cluster != cluster {
        HandshakeVerdict::ForeignCluster(cluster)
    } else if is_removed {
        HandshakeVerdict::Removed
    } else if handshake.to != own || from == own {
        HandshakeVerdict::OtherMember(own)
    } else if handshake.protocol != PROTOCOL_VERSION {
        HandshakeVerdict::OtherProtocol(PROTOCOL_VERSION)
    } else if let Some(needed) = needed {
        HandshakeVerdict::OtherProtocol(needed.get())
    } else if handshake.nonce.is_some() != streams.secret.as_ref().is_some() {
        HandshakeVerdict::OtherSecret
    } else if !is_proven && !book::is_confirmed(streams, from) {
        streams.unconfirmed_connected.notify();
        HandshakeVerdict::Unknown
    } else if streams.front.is_stopping() || is_receiving(streams, handshake) {
        HandshakeVerdict::Busy
    } else {
        HandshakeVerdict::Accepted
    }
}

/// Logs why a stream was rejected. Members retry continually, so the same reason isn't logged twice in a row for a member.
fn log_verdict(streams: &PeerStreams, handshake: &Handshake, verdict: &HandshakeVerdict) {
    let (from, own) = (handshake.from, streams.member.node.borrow().config().id);
    if *verdict == HandshakeVerdict::Busy || !streams.record_verdict(from, verdict) {
        return;
    }
    match verdict {
        HandshakeVerdict::ForeignCluster(_) => log_foreign_member(streams, from, handshake.cluster),
        HandshakeVerdict::Removed => {
            tracing::warn!(
                "rejected the stream from peer {from}: it was removed from this cluster, by `member remove` or by \
                 --force-new-cluster. Stop it, and move its data directory aside. After --force-new-cluster, check first \
                 whether the old members still serve clients: they then have writes that this cluster lacks"
            );
        }
        HandshakeVerdict::OtherMember(_) if from == own => {
            tracing::error!(
                "rejected a stream from a process with the ID of this member ({own}): a copy of the data directory is in use"
            );
        }
        HandshakeVerdict::OtherMember(_) => {
            // The caller may not have applied the removal of this member's predecessor yet.
            tracing::warn!("streaming request ignored (member ID mismatch got {} want {own})", handshake.to);
        }
        HandshakeVerdict::OtherProtocol(_) if handshake.protocol != PROTOCOL_VERSION => {
            let why = describe_other_protocol(handshake.protocol);
            tracing::error!("rejected the stream from peer {from}: {why}");
        }
        HandshakeVerdict::OtherProtocol(needed) => {
            tracing::error!(
                "rejected the stream from peer {from}: it runs an older version of ringd, which cannot read the log of this \
                 cluster (format level {needed}): upgrade it"
            );
        }
        HandshakeVerdict::Unknown => {
            tracing::warn!("rejected the stream from peer {from}: no known member of this cluster has this ID");
        }
        HandshakeVerdict::OtherSecret => {
            let why = match (streams.secret.as_ref().is_some(), handshake.nonce.is_some()) {
                (true, true) => "contains a different secret than this member's",
                (true, false) => "is not set, and this member's is",
                _ => "is set, and this member's is not",
            };
            tracing::error!("rejected the stream from peer {from}: its --ringd-peer-secret-file {why}");
        }
        HandshakeVerdict::Accepted | HandshakeVerdict::Busy => {}
    }
}

/// Passes a member's messages to the node until the stream ends.
async fn receive_messages(
    streams: &PeerStreams,
    incoming: &IncomingStream,
    mut call: PeerHandshake,
    stream: &mut Stream,
    mut inbox: BytesMut,
) -> io::Result<()> {
    let (mut since_yield, mut unfinished) = (0, None::<Instant>);
    let mut answered = clock::monotonic();
    let has_history_id = || streams.member.node.borrow().history_claim().has_id();
    let mut had_history_id = has_history_id();

    loop {
        admission::check_history(streams, &call)?;
        if !had_history_id && has_history_id() {
            had_history_id = true;
            glommio::spawn_local(admission::learn(streams, &call)).detach();
        }

        let mut answer = Vec::new();
        loop {
            let arrived = inbox.len();
            let frame = take_frame(&mut inbox);
            if inbox.len() != arrived {
                unfinished = None;
            }
            match frame {
                Ok(None) => break,
                Ok(Some(Frame::Messages(messages))) => deliver(streams, incoming.from, messages),
                Ok(Some(Frame::Value(message))) => {
                    let message = ValueMessage { peer: incoming.from, ..message };
                    streams.member.input(Input::ValueMessage(message));
                }
                Ok(Some(Frame::Capacity(bytes))) => {
                    streams.member.input(Input::PeerCapacity { member: incoming.from, bytes });
                }
                Ok(Some(Frame::Generation(member, generation))) => {
                    if let Some(info) = call.info.as_mut() {
                        info.note_generation(member, generation);
                    }
                    glommio::spawn_local(admission::learn(streams, &call)).detach();
                }
                Ok(Some(Frame::MemoryIsFull(_))) => {}
                Ok(Some(Frame::Ping(number))) => append_pong(&mut answer, number),
                Ok(Some(_)) => return Err(io::Error::new(io::ErrorKind::InvalidData, "an unexpected frame")),
                Err(error) => {
                    tracing::error!("closed the stream from peer {}, which is damaged: {error}", incoming.from);
                    if let Some(peer) = streams.member.peers.get(incoming.from) {
                        metrics::add(&peer.metrics.received_failures, 1);
                    }
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
            }
        }

        if answer.is_empty() && !inbox.is_empty() && answered.elapsed() > PROBE_PERIOD_MIN {
            // On a slow link, the probes wait behind long frames.
            append_progress(&mut answer);
        }
        if !answer.is_empty() {
            if let Some(report) = streams.member.node.borrow().report_for(incoming.from) {
                append_report(&mut answer, &report);
            }
            answered = clock::monotonic();
            transfer::send(stream, &answer).await?;
        }

        let before = inbox.len();
        if before > 0 && unfinished.get_or_insert_with(clock::monotonic).elapsed() > FRAME_LIMIT {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "an incomplete frame"));
        }
        reserve_for_frame(&mut inbox, transfer::READ_BYTES);
        if !receive_or_woken(&incoming.wake, stream, &mut inbox).await? {
            return Ok(());
        }
        if incoming.over.get() {
            return Err(io::ErrorKind::TimedOut.into());
        }

        incoming.silence.take();
        if let Some(peer) = streams.member.peers.get(incoming.from) {
            metrics::add(&peer.metrics.received_bytes, (inbox.len() - before) as u64);
        }

        // Messages of members have priority over clients, whose writes depend on them. So this task doesn't yield after
        // each read, but often enough that a leader that sends its whole log doesn't block other tasks.
        since_yield += inbox.len().saturating_sub(before);
        if since_yield >= BYTES_BETWEEN_YIELDS {
            since_yield = 0;
            executor::yield_if_needed().await;
        }
    }
}

pub(super) fn deliver(streams: &PeerStreams, from: MemberId, messages: Vec<PeerMessage>) {
    let own = streams.member.node.borrow().config().id;
    let peer = streams.member.peers.get(from);
    let now = clock::monotonic();
    let accepted = messages.into_iter().filter(|message| {
        let class = classify(message);
        match class {
            MessageClass::Append { .. } => metrics::add(&streams.member.metrics.appends_received, 1),
            MessageClass::AppendResponse { upto } => {
                if let Some(peer) = &peer {
                    peer.acknowledged(upto, now);
                }
            }
            _ => {}
        }
        // A message about a snapshot is only accepted on the stream that transfers its file.
        addressee(message) == own && sender(message) == from && !matches!(class, MessageClass::Snapshot { .. })
    });
    streams.member.receive(accepted);
}
