//! Serves the requests below `/raft` of members that run etcd. etcd sends no other requests on their connections.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use futures_lite::future::or;
use ringd_storage::ids::MemberId;

use super::{Body, STALL_LIMIT, deliver, introduction, invalid, snapshot};
use crate::api::json;
use crate::core::cluster::silence::SILENCE_LIMIT;
use crate::shell::host::notify::Notify;
use crate::shell::host::{clock, executor};
use crate::shell::net::stream::Stream;
use crate::shell::net::transfer;
use crate::shell::peers::book;
use crate::shell::peers::streams::PeerStreams;
use crate::wire::etcd::http::{RaftRequest, RaftRoute, Refusal};
use crate::wire::etcd::message;
use crate::wire::etcd::stream::{MESSAGE_BYTES_MAX, StreamKind};
use crate::wire::http_request::{Limits, ParsedHead, parse_head};

/// Time limit for the next request. etcd sends a probe every few seconds.
const IDLE_LIMIT: Duration = Duration::from_secs(30);

/// Serves a connection whose first request begins in `received`. `wake` is notified when the process stops.
///
/// # Errors
/// The error that ended the connection.
pub async fn serve(streams: &Rc<PeerStreams>, wake: &Notify, stream: Stream, received: Vec<u8>) -> io::Result<()> {
    let stopping = async {
        while !streams.front.is_stopping() {
            wake.wait().await;
        }
        Ok(())
    };
    or(stopping, serve_requests(streams, stream, received)).await
}

async fn serve_requests(streams: &Rc<PeerStreams>, mut stream: Stream, mut received: Vec<u8>) -> io::Result<()> {
    // A client certificate was already verified in the TLS handshake.
    let is_proven = stream.is_secure() && streams.tls.wants_certificates();
    stream.watch_peer(SILENCE_LIMIT);

    loop {
        let request = transfer::limited(IDLE_LIMIT, next_request(&mut stream, &mut received)).await?;
        let mut body = Body::new(stream, received, request.framing);
        let (from, own) = (request.from, introduction(streams));

        let failed = |error: io::Error| Refusal::Failed(error.to_string());
        let mut text = Vec::new();
        let served = match request.route {
            RaftRoute::Probe => {
                render_probe(&mut text);
                Ok(())
            }
            _ if let Err(refusal) = check(streams, &request, is_proven) => Err(refusal),
            RaftRoute::Stream(kind) => {
                transfer::send_within(Some(STALL_LIMIT), &mut body.stream, &own.begin_stream()).await?;
                pass_to_link(streams, from, kind, body.stream);
                return Ok(());
            }
            RaftRoute::Message => receive_message(streams, from, &mut body).await.map_err(failed),
            RaftRoute::Snapshot => snapshot::receive(streams, &request, &mut body).await.map_err(failed),
        };

        let response = match &served {
            Ok(()) => own.success(&text),
            Err(refusal) => {
                if *refusal != Refusal::Busy && streams.record_refusal(from, refusal) {
                    let program = if request.is_from_ringd { "ringd" } else { "etcd" };
                    tracing::warn!("rejected a request of peer {from}, which runs {program}: {refusal}");
                }
                own.refusal(request.route, refusal)
            }
        };
        transfer::send_within(Some(STALL_LIMIT), &mut body.stream, &response).await?;
        if served.is_err() || !body.parser.is_done() {
            return transfer::linger(&mut body.stream).await;
        }

        (stream, received) = (body.stream, body.unparsed);
        executor::yield_if_needed().await;
    }
}

/// Removes the head of the next request from `received`.
async fn next_request(stream: &mut Stream, received: &mut Vec<u8>) -> io::Result<RaftRequest> {
    loop {
        if let ParsedHead::Head(head) = parse_head(received, &Limits::default()).map_err(invalid)? {
            let (request, head_bytes) = (RaftRequest::of(&head), head.bytes.len());
            received.drain(..head_bytes);
            return request.ok_or_else(|| invalid("a request that doesn't belong to raft"));
        }
        if transfer::receive(stream, received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Decides about a request like about a handshake of ringd, and adds an accepted caller to the address book.
fn check(streams: &Rc<PeerStreams>, request: &RaftRequest, is_proven: bool) -> Result<(), Refusal> {
    let from = request.from;
    let (own, cluster, is_removed, is_in_trial) = {
        let node = streams.member.node.borrow();
        (node.config().id, node.config().cluster, node.members().is_removed(from), node.is_in_trial())
    };
    let is_for_other = matches!(request.route, RaftRoute::Stream(_)) && request.to != own;

    if request.is_from_ringd && request.route != RaftRoute::Snapshot {
        // Its next attempt begins with ringd's handshake.
        Err(Refusal::Busy)
    } else if request.cluster != cluster {
        Err(Refusal::ForeignCluster)
    } else if is_removed {
        Err(Refusal::Removed)
    } else if is_for_other || from == own || from == MemberId::default() {
        Err(Refusal::OtherMember)
    } else if !is_in_trial {
        Err(Refusal::TakenOver)
    } else if streams.secret.is_some() {
        Err(Refusal::Secret)
    } else if !is_proven && !book::is_confirmed(streams, from) {
        streams.unconfirmed_connected.notify();
        Err(Refusal::Unknown)
    } else {
        book::introduce(streams, from, &request.peer_urls);
        streams.member.peers.get(from).map(drop).ok_or(Refusal::Unknown)
    }
}

/// Leaves a stream to the task that sends to its member. It replaces an older one.
fn pass_to_link(streams: &PeerStreams, from: MemberId, kind: StreamKind, stream: Stream) {
    let Some(peer) = streams.member.peers.get(from) else { return };
    match kind {
        StreamKind::Messages => peer.etcd.message_stream.set(Some(stream)),
        StreamKind::Appends => peer.etcd.append_stream.set(Some(stream)),
    }
    peer.wake.notify();
}

async fn receive_message(streams: &PeerStreams, from: MemberId, body: &mut Body) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    while body.read(&mut bytes).await? > 0 {
        if bytes.len() > MESSAGE_BYTES_MAX {
            return Err(invalid("a message is too long"));
        }
    }
    deliver(streams, from, message::decode(&bytes.freeze()).map_err(invalid)?.0);
    Ok(())
}

fn render_probe(out: &mut Vec<u8>) {
    out.extend_from_slice(b"{\"OK\":true,\"Now\":");
    json::push_time(out, clock::now());
    out.extend_from_slice(b"}\n");
}
