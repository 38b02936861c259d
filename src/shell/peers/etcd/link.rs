//! The link to a member that runs etcd: the two streams that this member pulls, and the two that etcd pulls.
//!
//! This member sends all messages on the stream `message`, and only keeps `msgapp` alive. An etcd that doesn't know this member
//! yet neither offers nor pulls streams. Both sides then send each message in a request of its own.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use futures_lite::future::or;
use glommio::timer::Timer;

use super::{Body, STALL_LIMIT, admit, deliver, introduction, invalid};
use crate::config::url::Url;
use crate::core::input::Input;
use crate::metrics;
use crate::shell::member::outboxes::Peer;
use crate::shell::net::stream::Stream;
use crate::shell::net::{dial, http_client, transfer};
use crate::shell::peers::streams::PeerStreams;
use crate::wire::etcd::http::{PullResponse, Refusal};
use crate::wire::etcd::stream::{StreamDecoder, StreamKind, take_sized};

/// Time limit for a request, including the connection.
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
/// Pause between requests for a stream from an etcd that doesn't know this member, as in etcd.
const PULL_PAUSE: Duration = Duration::from_millis(100);
/// etcd closes a stream that is silent for five seconds.
const KEEP_ALIVE_PERIOD: Duration = Duration::from_millis(500);

/// Exchanges messages with the etcd at `url` until the link ends. Returns the reason.
///
/// # Errors
/// The reason why there is no link.
pub async fn run(streams: &PeerStreams, peer: &Peer, url: &Url) -> io::Result<io::Error> {
    if streams.secret.is_some() {
        return Err(io::Error::other(Refusal::Secret));
    }
    let (version, messages) = request_stream(streams, peer, url, StreamKind::Messages).await?;

    // After a power cut, the stream of an earlier ringd can still be open.
    streams.close_incoming(peer.id);
    tracing::info!("peer {} became active, and runs etcd {version}", peer.id);
    peer.set_connected(true);
    peer.etcd.version.replace(Some(version));

    let sending = or(send(streams, peer, url), keep_alive(peer));
    let pulling = or(
        pull(streams, peer, url, StreamKind::Messages, messages),
        pull(streams, peer, url, StreamKind::Appends, None),
    );
    let Err(reason) = or(sending, pulling).await;

    peer.etcd.clear();
    Ok(reason)
}

/// Returns the version of etcd, and the stream unless etcd doesn't know this member.
async fn request_stream(
    streams: &PeerStreams,
    peer: &Peer,
    url: &Url,
    kind: StreamKind,
) -> io::Result<(String, Option<Body>)> {
    let own = introduction(streams);
    let exchange = async {
        let (mut stream, mut bytes) = (dial::reach(&streams.tls, url).await?, Vec::new());
        transfer::send(&mut stream, &own.pull(&url.host_port(), peer.id, kind)).await?;
        let response = http_client::receive_head(&mut stream, &mut bytes, PullResponse::parse).await?;
        bytes.drain(..response.head.head_bytes);
        Ok((Body::new(stream, bytes, response.head.framing), response))
    };
    let (body, response) = transfer::limited(REQUEST_LIMIT, exchange).await?;

    let why = match (response.head.status, response.version.zip(response.cluster)) {
        (_, Some((_, theirs))) if theirs != own.cluster => {
            format!("cluster ID mismatch (got {theirs} want {}): it is an etcd of another cluster", own.cluster)
        }
        (200, Some((version, _))) => return Ok((version, Some(body))),
        (404, Some((version, _))) => return Ok((version, None)),
        (410, Some(_)) => {
            streams.member.input(Input::RemovedByEtcd { member: peer.id });
            Refusal::Removed.to_string()
        }
        (412, Some(_)) => format!("member ID mismatch: {url} is another member"),
        (status, _) => format!("it answered with status {status}"),
    };
    Err(io::Error::new(io::ErrorKind::ConnectionRefused, why))
}

/// Passes the messages of a stream to the node. Requests the stream unless it is `open`.
async fn pull(
    streams: &PeerStreams,
    peer: &Peer,
    url: &Url,
    kind: StreamKind,
    mut open: Option<Body>,
) -> io::Result<Infallible> {
    let mut pause = Duration::ZERO;
    let mut body = loop {
        if let Some(body) = open {
            break body;
        }
        Timer::new(std::mem::replace(&mut pause, PULL_PAUSE)).await;
        (_, open) = request_stream(streams, peer, url, kind).await?;
    };

    let own = streams.member.node.borrow().config().id;
    let (mut decoder, mut inbox) = (StreamDecoder::new(kind, peer.id, own), BytesMut::new());
    let damaged = |error| {
        tracing::error!("closed the stream from peer {}, which can't be read: {error}", peer.id);
        metrics::add(&peer.metrics.received_failures, 1);
        invalid(error)
    };
    loop {
        match body.read(&mut inbox).await? {
            0 => return Err(io::Error::other("it has closed its stream")),
            bytes => metrics::add(&peer.metrics.received_bytes, bytes as u64),
        }
        while let Some(message) = decoder.next(&mut inbox).map_err(damaged)? {
            deliver(streams, peer.id, message);
        }
    }
}

/// Sends the queued messages.
async fn send(streams: &PeerStreams, peer: &Peer, url: &Url) -> io::Result<Infallible> {
    let (mut pulled, mut for_posts) = (None, None);
    while !peer.gone.get() && admit(streams, peer.id) {
        pulled = peer.etcd.message_stream.take().or(pulled);
        let queued = peer.etcd.queue.take();
        let sent = match &mut pulled {
            Some(stream) => {
                for_posts = None;
                let bytes = if queued.is_empty() { StreamKind::Messages.keep_alive() } else { &queued };
                transfer::send_within(Some(STALL_LIMIT), stream, bytes).await
            }
            None => post(streams, url, &mut for_posts, &queued).await,
        };

        if let Err(error) = sent {
            tracing::debug!(%error, "messages for peer {} are lost", peer.id);
            (pulled, for_posts) = (None, None);
            metrics::add(&peer.metrics.sent_failures, 1);
            streams.member.report_unreachable(peer.id);
        } else {
            metrics::add(&peer.metrics.sent_bytes, queued.len() as u64);
        }
        peer.wake.wait().await;
    }
    Err(io::Error::other("this member has closed the streams"))
}

/// Sends each message in a request. Never repeats one, because a proposal must not arrive twice.
async fn post(streams: &PeerStreams, url: &Url, kept: &mut Option<Stream>, queued: &[u8]) -> io::Result<()> {
    if queued.is_empty() {
        // etcd closes idle connections, and the next message would be lost.
        *kept = None;
    }

    let mut queued = BytesMut::from(queued);
    while let Some(message) = take_sized(&mut queued, usize::MAX).map_err(invalid)? {
        let request = introduction(streams).post(&url.host_port(), &message);
        let exchange = http_client::exchange_keeping(&streams.tls, url, kept, &request);
        let status = transfer::limited(REQUEST_LIMIT, exchange).await?.head.status;
        if status != 204 {
            return Err(io::Error::other(format!("it answered with status {status}")));
        }
    }
    Ok(())
}

/// Keeps the streams alive that etcd pulls.
async fn keep_alive(peer: &Peer) -> io::Result<Infallible> {
    let mut pulled = None;
    loop {
        Timer::new(KEEP_ALIVE_PERIOD).await;
        // `send` does this for the other stream if it is woken without messages.
        peer.wake.notify();

        pulled = peer.etcd.append_stream.take().or(pulled);
        if let Some(stream) = &mut pulled
            && transfer::send_within(Some(KEEP_ALIVE_PERIOD), stream, StreamKind::Appends.keep_alive()).await.is_err()
        {
            pulled = None;
        }
    }
}
