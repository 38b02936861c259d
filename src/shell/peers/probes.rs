//! Sends the probes by which the core finds dead streams (`cluster/silence.rs`) and slow members (`raft/delays.rs`).

use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::mix::splitmix;

use super::streams::PeerStreams;
use crate::config::url::Url;
use crate::core::cluster::silence::{SILENCE_LIMIT, Silence, probe_pause, probe_period};
use crate::core::input::Input;
use crate::metrics::nanos;
use crate::shell::boot::identity;
use crate::shell::host::{clock, interval};
use crate::shell::member::outboxes::Peer;

/// Interval at which a single member checks whether it has got peers.
const ALONE_INTERVAL: Duration = Duration::from_millis(500);

/// Sends probes on the streams that this member has opened, measures the silence of all streams, and closes silent incoming ones.
pub async fn run(streams: Rc<PeerStreams>) {
    let period = probe_period(streams.member.leadership.election_timeout);
    let seed = streams.member.node.borrow().config().seed;
    for number in 0..=u64::MAX {
        while streams.member.peers.all().is_empty() && streams.incoming.borrow().is_empty() {
            interval::next(ALONE_INTERVAL).await;
        }

        let (pause, begun) = (probe_pause(period, splitmix(seed, number)), clock::monotonic());
        Timer::new(pause).await;
        let late = begun.elapsed().saturating_sub(pause);
        streams.member.node.borrow_mut().handle_input(Input::ProbesSent { late }, clock::now());

        let now = nanos(streams.member.clock.begun.0.elapsed());
        for peer in streams.member.peers.all().iter().filter(|peer| peer.is_connected() && !peer.runs_etcd()) {
            peer.silence.update(|silence| silence.after_probe(period));
            peer.outbox.borrow_mut().ping(now);
            peer.wake.notify();
            if peer.silence.get().needs_second_connection() {
                peer.suspected.notify();
            }
        }

        for stream in streams.incoming.borrow().iter() {
            stream.silence.update(|silence| silence.after_probe(period));
            if stream.silence.get().reason_to_close().is_some() {
                stream.over.set(true);
                stream.wake.notify();
            }
        }
    }
}

/// Opens a second connection to the member at `url` whenever the silence of its stream requires one.
pub(super) async fn ask_when_silent(streams: &PeerStreams, peer: &Peer, url: &Url) -> ! {
    loop {
        peer.suspected.wait().await;

        // Versions that don't name their process are also silent while a long frame arrives.
        let is_needed = peer.process.get().is_some() && peer.silence.get().needs_second_connection();
        if is_needed && identity::ask(&streams.tls, url, SILENCE_LIMIT).await.is_ok() {
            peer.silence.update(Silence::after_second_connection);
        }
    }
}
