//! Connections to members that run etcd, in a trial.
//!
//! A member can run another program after any restart. Each attempt to reach it therefore begins with ringd's handshake
//! (`send.rs`). If something else than ringd answers, `link.rs` tries etcd's protocol. `accept.rs` serves etcd's requests.
//!
//! 1. A message reaches the node only in a trial, and after its cluster, sender and addressee were checked.
//! 2. The node knows that a member runs etcd before it gets a message of that etcd.
//! 3. Late messages of an etcd are dropped while its successor, a ringd, is connected.

pub(super) mod accept;
pub(super) mod checkpoint;
pub(super) mod link;
mod snapshot;

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use ringd_storage::ids::MemberId;

use super::streams::PeerStreams;
use crate::core::etcd::trial::Program;
use crate::core::input::Input;
use crate::core::raft::message::{MESSAGE_BYTES_MAX, PeerMessage, cut, room_for};
use crate::shell::host::executor;
use crate::shell::net::stream::Stream;
use crate::shell::net::transfer;
use crate::wire::etcd::http::Introduction;
use crate::wire::http_response_parser::{BodyParser, ResponseFraming};

/// A stream or a body without progress for this time is closed. etcd keeps its streams alive three times per
/// `--raft-read-timeout`, which is at least five seconds. The kernel notices a lost host earlier.
const STALL_LIMIT: Duration = Duration::from_secs(15);

fn introduction(streams: &PeerStreams) -> Introduction {
    let node = streams.member.node.borrow();
    let own = node.members().get(node.config().id);
    Introduction {
        cluster: node.config().cluster,
        member: node.config().id,
        version: node.origin().map(|origin| origin.version).unwrap_or_default(),
        peer_urls: own.map_or(&streams.own_urls, |own| &own.peer_urls).clone(),
    }
}

/// Tells the node that a member runs etcd. Returns false instead if the trial is over, or the member is connected as a ringd.
fn admit(streams: &PeerStreams, member: MemberId) -> bool {
    let is_ringd = streams.incoming.borrow().iter().any(|stream| stream.from == member && !stream.over.get())
        || streams.member.peers.get(member).is_some_and(|peer| peer.is_connected() && !peer.runs_etcd());
    if is_ringd || !streams.member.node.borrow().is_in_trial() {
        return false;
    }

    if streams.member.node.borrow().program_of(member) != Program::Etcd {
        streams.member.input(Input::PeerProgram { member, program: Program::Etcd });
    }
    true
}

/// Tells the node that the etcd of a member is gone, after a failed attempt to reach it. The end of a stream doesn't prove that.
pub(super) fn report_gone(streams: &PeerStreams, member: MemberId) {
    if streams.member.node.borrow().program_of(member) == Program::Etcd {
        streams.member.input(Input::PeerProgram { member, program: Program::Unknown });
    }
}

/// Passes a message of an etcd to the node.
fn deliver(streams: &PeerStreams, from: MemberId, message: PeerMessage) {
    if !admit(streams, from) {
        return;
    }

    // Short entries need several times the space that etcd has counted for them.
    let mut parts = Vec::new();
    if room_for(&message) > MESSAGE_BYTES_MAX {
        cut(message, MESSAGE_BYTES_MAX, &mut parts);
    } else {
        parts.push(message);
    }
    super::accept::deliver(streams, from, parts);
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// A connection on which the body of a request or a response arrives.
struct Body {
    stream: Stream,
    /// Received bytes that weren't parsed yet.
    unparsed: Vec<u8>,
    parser: BodyParser,
}

impl Body {
    fn new(stream: Stream, unparsed: Vec<u8>, framing: ResponseFraming) -> Self {
        Self { stream, unparsed, parser: BodyParser::new(framing) }
    }

    /// Appends the next part of the body to `into`, and returns its size. Returns 0 at the end of the body.
    async fn read(&mut self, into: &mut BytesMut) -> io::Result<usize> {
        let before = into.len();
        loop {
            self.parser.advance(&mut self.unparsed, |part| into.extend_from_slice(part)).map_err(invalid)?;
            if into.len() > before || self.parser.is_done() {
                return Ok(into.len() - before);
            }

            executor::yield_if_needed().await;
            if transfer::within(Some(STALL_LIMIT), transfer::receive(&mut self.stream, &mut self.unparsed)).await? == 0
            {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
