//! A stream of watches at one server.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ringd_messages::v3::*;
use ringd_testkit::PATIENCE;
use ringd_testkit::grpc::GrpcCall;
use serde_json::Value;

use super::call::{number, received};

/// The ID in the answer to a progress request.
const NO_WATCH: i64 = -1;
/// etcd ignores a progress request while a watch catches up, which it does every 100 ms.
const PROGRESS_PAUSE: Duration = Duration::from_millis(30);

pub struct WatchStream {
    stream: GrpcCall,
    /// The number of messages that were read.
    read: usize,
    /// The IDs of the existing watches.
    pub live: BTreeSet<i64>,
    /// Watches that a compaction has ended. etcd answers no progress request until the client cancels them, too.
    compacted: BTreeSet<i64>,
    /// The revision in the last answer to a progress request.
    progress: i64,
    is_creating: bool,
    /// The messages that weren't compared yet, by their watch. The order between watches is undefined.
    messages: BTreeMap<i64, Vec<Value>>,
}

impl WatchStream {
    pub fn new(stream: GrpcCall) -> Self {
        let (live, compacted, messages) = Default::default();
        Self { stream, read: 0, live, compacted, progress: 0, is_creating: false, messages }
    }

    pub fn create(&mut self, request: &WatchCreateRequest) {
        self.is_creating = true;
        self.stream.send_watch(WatchRequestKind::CreateRequest(request.clone()));
        while self.is_creating {
            assert!(self.receive(PATIENCE), "no response to {request:?}");
        }
    }

    pub fn cancel(&mut self, watch_id: i64) {
        self.stream.send_watch(WatchRequestKind::CancelRequest(WatchCancelRequest { watch_id }));
        while self.live.contains(&watch_id) {
            assert!(self.receive(PATIENCE), "watch {watch_id} isn't cancelled");
        }
    }

    /// Waits until all watches have received the events up to `revision`, and returns their new messages.
    pub fn take_until(&mut self, revision: i64) -> Vec<Value> {
        let (begun, mut is_silent) = (Instant::now(), true);
        while !self.live.is_empty() && self.progress < revision {
            assert!(begun.elapsed() < PATIENCE, "no progress up to revision {revision}: {:?}", self.messages);
            if is_silent {
                self.stream.send_watch(WatchRequestKind::ProgressRequest(()));
            }
            is_silent = !self.receive(PROGRESS_PAUSE);
        }
        std::mem::take(&mut self.messages).into_values().flatten().collect()
    }

    /// Returns false if no message arrives in time.
    fn receive(&mut self, timeout: Duration) -> bool {
        let ended = self.stream.wait(timeout, |now| now.responses.len() > self.read, |now| now.ended.clone());
        assert_eq!(ended, None, "the stream of watches has ended");

        let messages = received(Method::Watch, &self.stream, self.read);
        let count = messages.len();
        self.read += count;
        messages.into_iter().for_each(|message| self.record(message));
        count > 0
    }

    fn record(&mut self, message: Value) {
        let watch_id = number(&message["watch_id"]);
        if message["created"] == true {
            self.is_creating = false;
            self.compacted.remove(&watch_id);
            self.live.insert(watch_id);
        } else if watch_id == NO_WATCH {
            self.progress = number(&message["header"]["revision"]);
            return;
        }

        if message["canceled"] == true {
            self.live.remove(&watch_id);
            if self.compacted.remove(&watch_id) {
                return;
            }
        }
        if number(&message["compact_revision"]) > 0 {
            self.compacted.insert(watch_id);
            self.cancel(watch_id);
        }
        self.messages.entry(watch_id).or_default().push(message);
    }
}
