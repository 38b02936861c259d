//! Sends a checkpoint as the snapshot of an etcd leader, to a member that runs either program.
//!
//! The checkpoint is created while it is sent, so it is newer than the snapshot that raft has offered, and needs no disk space.

use std::io;
use std::time::Duration;

use super::{STALL_LIMIT, introduction};
use crate::config::url::Url;
use crate::core::etcd::checkpoint::Checkpoint;
use crate::core::raft::message::PeerMessage;
use crate::shell::member::etcd::checkpoint::next_part;
use crate::shell::member::outboxes::Peer;
use crate::shell::net::stream::Stream;
use crate::shell::net::{dial, http_client, transfer};
use crate::shell::peers::streams::PeerStreams;
use crate::wire::etcd::stream::push_snapshot;

/// Time limit for the response. A ringd member imports the database first.
const VERDICT_LIMIT: Duration = Duration::from_secs(600);

/// Returns the size of the database.
///
/// # Errors
/// The reason why the member hasn't got the snapshot.
pub async fn send(streams: &PeerStreams, peer: &Peer, message: &PeerMessage) -> io::Result<u64> {
    let mut checkpoint = {
        let mut node = streams.member.node.borrow_mut();
        if node.term().get() != message.term {
            return Err(io::Error::other("this member is no longer the leader"));
        }
        node.begin_checkpoint().ok_or_else(|| io::Error::other("no checkpoint can begin now"))?
    };

    let sent = send_request(streams, peer, message, &mut checkpoint).await;
    checkpoint.end(streams.member.node.borrow_mut().store_mut());
    let (mut stream, bytes) = sent?;

    let response = transfer::limited(VERDICT_LIMIT, http_client::exchange(&mut stream, b"0\r\n\r\n")).await?;
    match response.head.status {
        204 => Ok(bytes),
        status => Err(io::Error::other(format!("it answered with status {status}; its log contains the reason"))),
    }
}

async fn connect(streams: &PeerStreams, peer: &Peer) -> io::Result<(Stream, Url)> {
    let mut failure = io::ErrorKind::AddrNotAvailable.into();
    for url in peer.urls() {
        match transfer::limited(STALL_LIMIT, dial::reach(&streams.tls, &url)).await {
            Ok(stream) => return Ok((stream, url)),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Sends everything except the last, empty chunk. Returns the connection and the size of the database.
async fn send_request(
    streams: &PeerStreams,
    peer: &Peer,
    message: &PeerMessage,
    checkpoint: &mut Checkpoint,
) -> io::Result<(Stream, u64)> {
    // The first part follows a pass through all keys, and etcd closes a connection that is silent for five seconds.
    let (mut part, mut step) = next_part(&streams.member, checkpoint).await.map_err(io::Error::other)?;
    let mut head = Vec::new();
    push_snapshot(&mut head, message, &checkpoint.snapshot().encode());

    let (mut stream, url) = connect(streams, peer).await?;
    let (mut out, mut sent) = (introduction(streams).post_snapshot(&url.host_port()), 0);
    push_chunk(&mut out, &head);
    loop {
        push_chunk(&mut out, &part);
        transfer::send_within(Some(STALL_LIMIT), &mut stream, &out).await?;
        out.clear();
        sent += part.len() as u64;
        if step.is_done() {
            return Ok((stream, sent));
        }

        (part, step) = next_part(&streams.member, checkpoint).await.map_err(io::Error::other)?;
    }
}

fn push_chunk(out: &mut Vec<u8>, bytes: &[u8]) {
    if !bytes.is_empty() {
        out.extend_from_slice(format!("{:x}\r\n", bytes.len()).as_bytes());
        out.extend_from_slice(bytes);
        out.extend_from_slice(b"\r\n");
    }
}
