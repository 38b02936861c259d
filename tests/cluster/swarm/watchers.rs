//! Clients that watch keys, request progress, and record all responses.

use std::sync::atomic::{AtomicI64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use prost::Message;
use ringd_messages::v3::*;
use ringd_testkit::v3::{revision, watch_request};

use super::clients::Clients;
use super::history::Watch;
use super::random::Random;
use super::workload::ALL_KEYS;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const SHORT_WATCH_MILLISECONDS_MAX: u64 = 600;
/// The pause before the next watch.
const PAUSE: Duration = Duration::from_millis(50);

/// Watches all keys at one member until `is_done`. `reached` is the revision up to which the events have arrived.
pub fn run_long_watch(clients: &Clients, member: usize, reached: &AtomicI64, is_done: impl Fn() -> bool) {
    let mut start_revision = 0;
    while !is_done() {
        let all = watch_request(ALL_KEYS.0, ALL_KEYS.1);
        let request = WatchCreateRequest { start_revision, prev_kv: true, progress_notify: true, ..all };
        watch(clients, member, request, &is_done, |response| {
            if response.canceled {
                start_revision = 0;
            } else if !response.created {
                reached.store(revision(&response.header), Ordering::Relaxed);
                start_revision = revision(&response.header) + 1;
            }
        });
        sleep(PAUSE);
    }
}

/// Starts one watch after the other near the latest revision, until the clients are stopped.
pub fn run_short_watches(clients: &Clients, mut random: Random) {
    while !clients.is_stopped() {
        let (start, end) = random.range();
        // Some watches start at revisions that don't exist yet.
        let start_revision = if random.one_in(4) { 0 } else { random.recent(clients.latest() + 10) };
        let request = WatchCreateRequest { start_revision, prev_kv: true, ..watch_request(&start, &end) };
        let until = Instant::now() + Duration::from_millis(random.below(SHORT_WATCH_MILLISECONDS_MAX));
        watch(clients, random.index(clients.members.len()), request, || Instant::now() >= until, |_| {});
        sleep(PAUSE);
    }
}

/// Records a watch until it ends or `is_done`, and passes each response to `observe`.
fn watch(
    clients: &Clients,
    member: usize,
    request: WatchCreateRequest,
    is_done: impl Fn() -> bool,
    mut observe: impl FnMut(&WatchResponse),
) {
    // The model doesn't have the progress notifications of etcd before 3.7.
    let Some(connection) = clients.connect(member).filter(|connection| !connection.is_to_etcd) else { return };
    let Some(call) = connection.begin(Method::Watch) else { return };
    // If sending fails, the connection has ended, which `wait` reports.
    let send = |request| call.send(&WatchRequest { request_union: Some(request) }.encode_to_vec(), false).ok();
    send(WatchRequestKind::CreateRequest(request.clone()));

    let mut watch = Watch { member, request, responses: Vec::new(), ended: None };
    let (mut asked, mut is_canceled) = (Instant::now(), false);
    while watch.ended.is_none() && !is_canceled && !is_done() {
        let known = watch.responses.len();
        let messages;
        (messages, watch.ended) = call.wait(
            PROGRESS_INTERVAL,
            |now| now.responses.len() > known,
            |now| (now.responses[known..].to_vec(), now.ended.clone()),
        );
        for message in messages {
            let response = WatchResponse::decode(&message[..]).expect("a response");
            is_canceled |= response.canceled;
            observe(&response);
            watch.responses.push((Instant::now(), response));
        }

        if asked.elapsed() >= PROGRESS_INTERVAL {
            asked = Instant::now();
            send(WatchRequestKind::ProgressRequest(()));
        }
    }
    clients.history().watches.push(watch);
}
