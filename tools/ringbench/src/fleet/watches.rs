//! The watches of a worker, which share one stream as in etcd's Go client.
//!
//! The watched keys are new, and each write raises the version of its key by one. So the versions show which events are missing, even
//! if the writer has lost a response.

use prost::Message;
use ringbench::grpc::CallError;
use ringd_messages::v3::{KeyValue, Method, WatchCreateRequest, WatchRequest, WatchRequestKind, WatchResponse};

use super::client::{CallId, Client, Decoded};
use super::context::Context;
use super::keys::WATCHES;
use super::writer::planned_time;

pub const WATCH: CallId = (Method::Watch, 0);

#[derive(Clone, Copy, Default)]
struct Position {
    /// Where the watch continues on a new stream. 0 until it was created.
    next_revision: i64,
    version: i64,
}

pub struct Watches {
    first_key: usize,
    positions: [Position; WATCHES],
    /// Number of watches that the server has created on the current stream.
    created: usize,
}

impl Watches {
    pub fn new(first_key: usize) -> Self {
        Self { first_key, positions: Default::default(), created: 0 }
    }

    pub fn advance(&mut self, client: &mut Client, context: &Context) {
        if !client.has(WATCH) {
            self.created = 0;
        }
        if !client.try_begin(WATCH, context) {
            return;
        }

        for (number, position) in self.positions.iter().enumerate() {
            let key = context.plan.keys.watched_key(self.first_key + number);
            // With the ID 0, the server would choose one.
            let (watch_id, start_revision) = (number as i64 + 1, position.next_revision);
            let create = WatchCreateRequest { key, watch_id, start_revision, ..WatchCreateRequest::default() };
            client.send(WATCH, &WatchRequest { request_union: Some(WatchRequestKind::CreateRequest(create)) }, context);
        }
    }

    pub fn is_complete(&self) -> bool {
        self.created == WATCHES
    }

    pub fn receive(&mut self, message: &[u8], client: &mut Client, context: &mut Context) -> Decoded {
        let response = WatchResponse::decode(message)?;
        if response.canceled {
            self.note_cancellation(response, client, context);
            return Ok(());
        }
        let Some(number) = (0..WATCHES).find(|number| *number as i64 + 1 == response.watch_id) else { return Ok(()) };

        if response.created {
            let position = &mut self.positions[number];
            if position.next_revision == 0 {
                position.next_revision = response.header.map_or(0, |header| header.revision + 1);
            }
            self.created += 1;
            if self.is_complete() {
                client.end_wait(WATCH);
            }
        }

        for pair in response.events.iter().filter_map(|event| event.kv.as_ref()) {
            self.note_event(number, pair, context);
        }
        Ok(())
    }

    fn note_cancellation(&mut self, response: WatchResponse, client: &mut Client, context: &mut Context) {
        let compacted = response.compact_revision;
        if !self.positions.iter().any(|position| (1..compacted).contains(&position.next_revision)) {
            return client.reject(WATCH, &CallError { code: "Canceled", message: response.cancel_reason }, context);
        }

        // The versions show whether the compaction has removed events of these keys.
        for position in self.positions.iter_mut().filter(|position| position.next_revision > 0) {
            position.next_revision = position.next_revision.max(compacted);
        }
        client.cancel(WATCH);
    }

    fn note_event(&mut self, number: usize, pair: &KeyValue, context: &mut Context) {
        let position = &mut self.positions[number];
        let Some(planned) = planned_time(&pair.value).filter(|_| pair.version > position.version) else {
            context.tally.unexpected_events += 1;
            return;
        };

        context.tally.missed_events += (pair.version - position.version - 1).cast_unsigned();
        *position = Position { next_revision: pair.mod_revision + 1, version: pair.version };
        context.note_version(self.first_key + number, pair.version);
        context.tally.record_event(planned, context.now);
    }

    /// Number of events that are known to exist, but haven't arrived yet.
    pub fn outstanding(&self, versions: &[i64]) -> u64 {
        let pairs = self.positions.iter().zip(&versions[self.first_key..]);
        pairs.map(|(position, version)| (version - position.version).cast_unsigned()).sum()
    }
}
