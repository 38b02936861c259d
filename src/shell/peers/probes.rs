//! Finds streams that carry nothing anymore.
//!
//! Silence alone doesn't tell a dead connection from a paused process, whose streams work again when it continues. So a stream is only
//! closed early if its member answers on a second connection, as after a firewall has lost its state.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;

use super::streams::PeerStreams;
use crate::config::url::Url;
use crate::metrics::nanos;
use crate::shell::boot::identity;
use crate::shell::member::outboxes::Peer;
use crate::shell::net::dial::SILENCE_LIMIT;

const PROBES_PER_ELECTION_TIMEOUT: u32 = 10;
/// Other members may have a shorter election timeout, and close streams after [`SILENCE_LIMIT`].
const PERIOD_MAX: Duration = Duration::from_millis(500);
const PERIOD_MIN: Duration = Duration::from_millis(50);
/// Number of silent periods before the second connection. The stream can then be replaced before an election begins.
const SUSPICIOUS_PERIODS: u32 = 5;

/// The interval between the probes of a stream.
pub(super) fn period(streams: &PeerStreams) -> Duration {
    (streams.member.leadership.election_timeout / PROBES_PER_ELECTION_TIMEOUT).clamp(PERIOD_MIN, PERIOD_MAX)
}

/// Sends probes on the streams that this member has opened, measures the silence of all streams, and closes silent incoming ones.
pub async fn run(streams: Rc<PeerStreams>) {
    let period = period(&streams);
    let prolong = |silence: &Cell<Duration>| silence.replace(silence.get() + period);
    loop {
        Timer::new(period).await;

        let now = nanos(streams.member.clock.begun.0.elapsed());
        for peer in streams.member.peers.all().iter().filter(|peer| peer.is_connected() && !peer.runs_etcd()) {
            prolong(&peer.silence);
            peer.outbox.borrow_mut().ping(now);
            peer.wake.notify();
            if peer.silence.get() > SUSPICIOUS_PERIODS * period {
                peer.suspected.notify();
            }
        }

        for stream in streams.incoming.borrow().iter().filter(|stream| prolong(&stream.silence) >= SILENCE_LIMIT) {
            stream.over.set(true);
            stream.wake.notify();
        }
    }
}

/// Waits until the member at `url` answers on a new connection, but not on its stream. Returns the reason for closing that stream.
pub(super) async fn find_dead_stream(streams: &PeerStreams, peer: &Peer, url: &Url) -> io::Error {
    let period = period(streams);
    let is_silent = || peer.silence.get() > SUSPICIOUS_PERIODS * period;
    loop {
        peer.suspected.wait().await;

        // Versions that don't name their process are also silent while a long frame arrives.
        let reports_progress = peer.process.get().is_some();
        if reports_progress && is_silent() && identity::ask(&streams.tls, url, SILENCE_LIMIT).await.is_ok() {
            // A process that continues may serve the new connection first.
            Timer::new(period).await;
            if is_silent() {
                return io::Error::new(io::ErrorKind::TimedOut, "it answers on a new connection, but not on this one");
            }
        }
    }
}
