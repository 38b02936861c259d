//! The stream to another member for this member's messages. It is opened again whenever it ends, until the other member
//! leaves the cluster.

use std::cell::Cell;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use futures_lite::AsyncWrite as _;
use futures_lite::future::{or, poll_fn};
use glommio::timer::Timer;
use ringd_storage::ids::MemberId;
use ringd_storage::payload::FormatLevel;

use super::admission::OtherHistory;
use super::streams::{PeerStreams, describe_other_protocol, log_foreign_member};
use super::{admission, etcd, probes};
use crate::config::url::Url;
use crate::core::cluster::process_info::ProcessInfo;
use crate::core::event::Standing;
use crate::core::input::Input;
use crate::core::node::handshakes::PeerHandshake;
use crate::metrics::{self, nanos};
use crate::shell::boot::identity;
use crate::shell::host::clock;
use crate::shell::member::outboxes::Peer;
use crate::shell::net::stream::Stream;
use crate::shell::net::transfer::{self, poll_receive};
use crate::shell::net::{dial, http_client, peer_secret};
use crate::wire::peer_frame::{Frame, PROTOCOL_VERSION, take_frame};
use crate::wire::peer_handshake::{
    Handshake, HandshakeVerdict, StreamPurpose, parse_response, render_request_with, verdict,
};
use crate::wire::peer_headers::parse_process_info;
use crate::wire::peer_proof::ProofContext;

/// Pause after the first failed attempt.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Longest pause. A founder that has lost its data must get a call while it listens (`LISTEN_TIME`), also on a busy machine.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(200);
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(5);
/// Number of different reasons that are logged for a member until it is reached. Each reason is logged once.
const LOGGED_REASONS_MAX: usize = 8;
/// Larger send buffers are freed after use.
const BUFFER_KEEP_BYTES: usize = 2 << 20;

/// Pauses between connection attempts, which double each time. The seed varies them between members.
struct Backoff {
    seed: u64,
    attempts: u32,
}

impl Backoff {
    fn next_pause(&mut self) -> Duration {
        let base = PAUSE_MIN.saturating_mul(1 << self.attempts.min(8)).min(PAUSE_MAX);
        self.attempts = self.attempts.saturating_add(1);
        // A linear congruential generator with Knuth's constants for MMIX. Only its upper bits are random enough.
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        base / 2 + base.mul_f64((self.seed >> 40) as f64 / (1 << 25) as f64)
    }
}

/// The other member belongs to another cluster, which [`log_foreign_member`] has already logged.
#[derive(Debug, thiserror::Error)]
#[error("cluster ID mismatch")]
struct ClusterMismatch;

/// The response to a handshake isn't one of ringd's.
#[derive(Debug, thiserror::Error)]
#[error("it answered with status {0}")]
struct UnexpectedStatus(u16);

/// Keeps a stream to `peer` open until it is removed from the address book.
pub async fn run(streams: Rc<PeerStreams>, peer: Rc<Peer>) {
    let seed = streams.member.node.borrow().config().seed ^ peer.id.get();
    let mut backoff = Backoff { seed, attempts: 0 };
    let (mut number_of_try, mut logged) = (0, Vec::new());

    while !peer.gone.get() {
        let (url, begun) = (peer.url(number_of_try), clock::monotonic());
        let ended = match &url {
            Some(url) => connect(&streams, &peer, url).await,
            None => Err(io::ErrorKind::AddrNotAvailable.into()),
        };

        let cause = ended.as_ref().err().and_then(io::Error::get_ref);
        peer.is_foreign.set(cause.is_some_and(|cause| cause.is::<ClusterMismatch>() || cause.is::<OtherHistory>()));

        match ended {
            Ok(error) => {
                peer.set_connected(false);
                streams.member.report_unreachable(peer.id);
                tracing::info!("peer {} became inactive ({error})", peer.id);
                backoff.attempts = 0;
                logged.clear();
                // An election may depend on the next attempt. The pause is for members that close each stream at once.
                if begun.elapsed() > PAUSE_MAX {
                    continue;
                }
            }
            Err(error) => {
                etcd::report_gone(&streams, peer.id);
                if !streams.has_incoming(peer.id) {
                    streams.member.input(Input::PeerGone { member: peer.id });
                }

                number_of_try += 1;
                let why = error.to_string();
                let is_logged =
                    error.get_ref().is_some_and(|inner| inner.is::<ClusterMismatch>()) || logged.contains(&why);
                if !is_logged && logged.len() < LOGGED_REASONS_MAX {
                    let at = url.map_or_else(String::new, |url| format!(" at {url}"));
                    tracing::warn!("cannot reach peer {}{at}: {why}; retrying until it answers", peer.id);
                    logged.push(why);
                }
            }
        }

        // The pause ends early when the other member opens its own stream, because it can be reached then.
        let pause = backoff.next_pause();
        let timeout = async {
            Timer::new(pause).await;
        };
        or(timeout, peer.wake.wait()).await;
    }
}

/// Sends messages to the program at `url` until the connection ends. Returns the reason.
///
/// # Errors
/// The reason why there is no connection.
async fn connect(streams: &Rc<PeerStreams>, peer: &Rc<Peer>, url: &Url) -> io::Result<io::Error> {
    let may_be_etcd = |error: &io::Error| {
        error.get_ref().is_some_and(|inner| inner.is::<UnexpectedStatus>())
            && streams.member.node.borrow().is_in_trial()
    };
    let (mut stream, rest, response) = match open(streams, peer.id, url, StreamPurpose::Messages).await {
        Err(error) if may_be_etcd(&error) => return etcd::link::run(streams, peer, url).await,
        opened => opened?,
    };

    tracing::info!("peer {} became active", peer.id);
    peer.etcd.clear();
    peer.set_connected(true);
    admission::send_generations(streams, peer);
    peer.announce_capacity(&streams.member.node.borrow());
    let sending = pump(streams, peer, &response, &mut stream, BytesMut::from(&rest[..]));
    Ok(or(sending, async { probes::ask_when_silent(streams, peer, url).await }).await)
}

/// Opens a stream. Also returns the bytes that followed the response to the handshake, and that response.
///
/// # Errors
/// The error of the connection, or the reason why one of the members rejects the stream.
pub async fn open(
    streams: &Rc<PeerStreams>,
    to: MemberId,
    url: &Url,
    purpose: StreamPurpose,
) -> io::Result<(Stream, Vec<u8>, PeerHandshake)> {
    let secret = streams.secret.as_ref();
    let nonce = secret.map(|_| peer_secret::draw_nonce()).transpose()?;
    let sent = {
        let node = streams.member.node.borrow();
        let own = node.members().get(node.config().id).map(|own| own.peer_urls.clone());
        Handshake {
            cluster: node.config().cluster,
            from: node.config().id,
            to,
            protocol: PROTOCOL_VERSION,
            peer_urls: own.unwrap_or_else(|| streams.own_urls.clone()),
            standing: node.standing(to),
            nonce,
            purpose,
        }
    };

    let is_connected = Cell::new(false);
    let exchange = async {
        let mut stream =
            dial::reach_reporting(&streams.tls, url, dial::CONNECT_LIMIT, || is_connected.set(true)).await?;
        let mut bytes = Vec::new();
        render_request_with(&mut bytes, &url.host_port(), &sent, &admission::process_info_lines(streams, to));
        transfer::send(&mut stream, &bytes).await?;
        bytes.clear();
        let response = http_client::receive_head(&mut stream, &mut bytes, parse_response).await?;
        let info = parse_process_info(&bytes);
        bytes.drain(..response.head_bytes);
        if let (Some(secret), Some(nonce), 101) = (secret, nonce, response.status) {
            let theirs = response.nonce.ok_or_else(|| io::Error::other("it doesn't use --ringd-peer-secret-file"))?;
            let context = ProofContext { cluster: sent.cluster, caller: (sent.from, nonce), called: (to, theirs) };
            peer_secret::prove(secret, &context, &mut stream, &mut bytes).await?;
        }
        Ok((stream, response, info, bytes))
    };
    let (stream, response, info, rest) = transfer::limited(HANDSHAKE_LIMIT, exchange).await.map_err(|error| {
        if error.kind() == io::ErrorKind::TimedOut && is_connected.get() {
            return io::Error::new(
                error.kind(),
                "it accepts connections but doesn't answer: its process hangs, is stopped, or is still reading its log",
            );
        }
        error
    })?;

    let rejected = |text: String| Err(io::Error::new(io::ErrorKind::ConnectionRefused, text));
    let verdict = verdict(&response, &sent);

    let mut level = response.standing.as_ref().and_then(|standing| standing.format_level);
    if verdict == Some(HandshakeVerdict::Accepted) && level.is_none() {
        // Older versions don't announce their format level. Nothing is sent to them before it is known what they can read.
        level = Some(identity::ask_format_level(&streams.tls, url, HANDSHAKE_LIMIT).await.map_err(io::Error::other)?);
    }

    let is_of_cluster = response.cluster == Some(sent.cluster);
    if let Some(needed) =
        streams.member.node.borrow().level_above(to, level).filter(|_| is_of_cluster && level.is_some())
    {
        return rejected(format!(
            "it runs an older version of ringd, which cannot read the log of this cluster (format level {needed}): upgrade it"
        ));
    }

    // Rejections have no proofs, so any process at the URL may have sent them.
    let is_authentic = response.member == Some(to) && (secret.is_none() || response.status == 101);
    if let Some(peer) = streams.member.peers.get(to).filter(|_| purpose == StreamPurpose::Messages) {
        peer.process.set(info.as_ref().filter(|_| is_authentic).map(|info| info.process));
    }

    let has_standing = response.standing.is_some() && is_of_cluster;
    let standing = Standing { format_level: level, ..response.standing.unwrap_or_default() };
    let mut theirs = PeerHandshake { member: to, standing, info, is_response: true };
    if !is_authentic {
        // The history can only make this member believe less.
        theirs.info = theirs.info.map(|info| ProcessInfo { history: info.history, ..ProcessInfo::default() });
        theirs.standing.knows_you = false;
    }

    // A removed member only gets rejections. The report ends the process, but its log stays usable.
    if has_standing && (is_authentic || theirs.standing.removed_you) {
        admission::take_response(streams, theirs.clone()).await?;
    }

    match verdict {
        Some(HandshakeVerdict::Accepted) => Ok((stream, rest, theirs)),
        Some(HandshakeVerdict::ForeignCluster(theirs)) => {
            log_foreign_member(streams, to, theirs);
            Err(io::Error::other(ClusterMismatch))
        }
        Some(HandshakeVerdict::OtherMember(theirs)) if theirs == sent.from => {
            rejected("the URL leads to this member, which is expected if this member has replaced that one".to_owned())
        }
        Some(HandshakeVerdict::OtherMember(theirs)) => rejected(format!("member ID mismatch: {url} is {theirs}")),
        Some(HandshakeVerdict::OtherProtocol(needed)) => rejected(describe_needed_version(needed)),
        Some(HandshakeVerdict::Removed) if streams.member.node.borrow().doubts_removal() => rejected(
            "it reports that this member was removed, but the other voters may still have a quorum, so this member \
             continues while it has a leader. If the peer was started with --force-new-cluster, it is a separate cluster \
             now: stop the one that clients should not use, and move its data aside"
                .to_owned(),
        ),
        Some(HandshakeVerdict::Removed) => {
            rejected("the member has been permanently removed from the cluster".to_owned())
        }
        Some(HandshakeVerdict::Unknown) => rejected("it doesn't know this member, or not yet".to_owned()),
        Some(HandshakeVerdict::OtherSecret) => rejected(match secret {
            Some(_) => "its --ringd-peer-secret-file is not set, and this member's is".to_owned(),
            None => "its --ringd-peer-secret-file is set, and this member's is not".to_owned(),
        }),
        Some(HandshakeVerdict::Busy) => rejected("it is stopping, or receives another snapshot".to_owned()),
        None => Err(io::Error::new(io::ErrorKind::ConnectionRefused, UnexpectedStatus(response.status))),
    }
}

/// Explains [`HandshakeVerdict::OtherProtocol`]. `needed` is a format level or a version of the protocol.
fn describe_needed_version(needed: u32) -> String {
    // Members don't reject this member because of a format level that this version can read.
    if needed <= FormatLevel::CURRENT.get() {
        return describe_other_protocol(needed);
    }
    format!(
        "the log of this cluster was written by a newer version of ringd (format level {needed}; this version reads up \
         to {}): upgrade this member",
        FormatLevel::CURRENT
    )
}

/// Sends the queued messages and receives the answers to probes until the stream ends. Returns the reason.
async fn pump(
    streams: &Rc<PeerStreams>,
    peer: &Rc<Peer>,
    response: &PeerHandshake,
    stream: &mut Stream,
    mut inbox: BytesMut,
) -> io::Error {
    let (mut sending, mut sent) = (Vec::new(), 0);
    loop {
        let mut woken = pin!(peer.wake.wait());
        let outcome = poll_fn(|context| {
            admission::check_history(streams, response)?;

            loop {
                if sent == sending.len() {
                    if sending.capacity() > BUFFER_KEEP_BYTES {
                        sending = Vec::new();
                    }
                    peer.outbox.borrow_mut().take(&mut sending);
                    sent = 0;
                }
                if sending.is_empty() {
                    break;
                }
                match Pin::new(&mut *stream).poll_write(context, &sending[sent..]) {
                    Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    Poll::Ready(Ok(bytes)) => {
                        sent += bytes;
                        metrics::add(&peer.metrics.sent_bytes, bytes as u64);
                    }
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                    Poll::Pending => break,
                }
            }

            loop {
                match poll_receive(stream, context, |bytes| inbox.extend_from_slice(bytes)) {
                    Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                    Poll::Ready(Ok(_)) => {}
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                    Poll::Pending => break,
                }
            }

            if let Err(error) = receive_pongs(streams, peer, &mut inbox) {
                return Poll::Ready(Err(error));
            }
            woken.as_mut().poll(context).map(Ok)
        })
        .await;

        match outcome {
            Err(error) => return error,
            Ok(()) if peer.gone.get() => return io::Error::other("this member has closed the stream"),
            Ok(()) => {}
        }
        if let Some(reason) = peer.silence.get().reason_to_close() {
            return io::Error::new(io::ErrorKind::TimedOut, reason);
        }
    }
}

fn receive_pongs(streams: &PeerStreams, peer: &Peer, inbox: &mut BytesMut) -> io::Result<()> {
    while let Some(frame) = take_frame(inbox).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))? {
        let now = clock::monotonic();
        peer.silence.take();
        match frame {
            Frame::Pong(sent) => {
                let took = nanos(now.saturating_duration_since(streams.member.clock.begun.0)).saturating_sub(sent);
                peer.metrics.record_probe(took);
                streams.member.input(Input::ProbeAnswered { member: peer.id, round_trip: Duration::from_nanos(took) });
            }
            Frame::Report(report) => streams.member.input(Input::PeerReport { member: peer.id, report }),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_a_limit_and_differ_between_members() {
        let pauses = |seed: u64| {
            let mut backoff = Backoff { seed, attempts: 0 };
            (0..20).map(|_| backoff.next_pause()).collect::<Vec<_>>()
        };
        for seed in 0..50 {
            let pauses = pauses(seed);
            for (number, pause) in pauses.iter().enumerate() {
                let base = PAUSE_MIN.saturating_mul(1 << number.min(8)).min(PAUSE_MAX);
                assert!((base / 2..=base).contains(pause), "seed {seed}, attempt {number}: {pause:?}");
            }
            assert!(pauses[8..].iter().any(|pause| *pause != pauses[8]), "seed {seed} has no jitter");
        }
        assert_ne!(pauses(1), pauses(2));
        let mut backoff = Backoff { seed: 1, attempts: u32::MAX };
        assert!(backoff.next_pause() <= PAUSE_MAX, "the shift doesn't overflow");
    }

    #[test]
    fn other_versions_of_the_protocol_are_distinguished_from_format_levels() {
        let level = FormatLevel::CURRENT.get() + 1;
        for (needed, expected) in [
            (PROTOCOL_VERSION + 1, format!("it uses version {} of the protocol", PROTOCOL_VERSION + 1)),
            (level, format!("written by a newer version of ringd (format level {level};")),
        ] {
            let why = describe_needed_version(needed);
            assert!(why.contains(&expected) && why.ends_with(": upgrade this member"), "{why}");
        }
    }
}
