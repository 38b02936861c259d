//! Writes to the watched keys in turn. Each value is the planned time of its write, and a write is repeated until it succeeds, so the
//! delay of an event includes any time in which the cluster took no writes.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;
use ringd_messages::v3::{Method, PutRequest, PutResponse};

use super::client::{CallId, Client, Decoded, NEVER, Role};
use super::context::Context;
use crate::quota;
use crate::schedule::Schedule;

/// Further writes wait in the schedule. Each step of the writer looks at all open writes.
const OPEN_WRITES_MAX: usize = 64;

/// The cost of a write for the quota, for a key below `root`.
pub fn cost(root: &str) -> u64 {
    quota::cost(root.len() + "watched/1000000".len() + "1000000000000".len())
}

#[derive(Default)]
pub struct Writer {
    schedule: Option<Schedule>,
    /// No write is planned for a later time.
    end: Duration,
    /// The key and the planned time of each write without a response, by the number of its call.
    open: BTreeMap<u64, (usize, Duration)>,
    begun: u64,
    is_leaving: bool,
}

pub fn planned_time(value: &[u8]) -> Option<Duration> {
    Some(Duration::from_micros(str::from_utf8(value).ok()?.parse().ok()?))
}

impl Writer {
    pub fn start(&mut self, rate: f64, context: &Context) {
        let keys = context.plan.keys.watched as u32;
        self.schedule = (rate > 0.0).then(|| Schedule::with_rate(context.now, keys, rate));
        self.end = NEVER;
    }

    pub fn stop(&mut self, now: Duration) {
        self.end = now;
    }

    fn next_write(&self) -> Option<Duration> {
        self.schedule.as_ref()?.next_time().filter(|time| *time <= self.end)
    }

    pub fn is_settled(&self) -> bool {
        self.open.is_empty() && self.next_write().is_none()
    }

    /// Begins no further writes, and returns the number of those that are due but haven't succeeded.
    pub fn leave(&mut self, context: &mut Context) -> u64 {
        self.is_leaving = true;
        let (mut schedule, end) = (self.schedule.take(), self.end);
        let waiting = std::iter::from_fn(|| schedule.as_mut()?.take_due(end)).map(|(_, planned)| planned);

        let mut count = 0;
        for planned in self.open.values().map(|(_, planned)| *planned).chain(waiting) {
            context.tally.requests.wait(planned, context.now, 1);
            count += 1;
        }
        count
    }
}

impl Role for Writer {
    fn advance(&mut self, client: &mut Client, context: &mut Context) -> Duration {
        if self.is_leaving {
            // A write that is under way could otherwise follow the deletion of the keys.
            self.open.retain(|number, _| client.has((Method::Put, *number)));
            return NEVER;
        }

        while self.open.len() < OPEN_WRITES_MAX
            && let Some((key, planned)) =
                self.schedule.as_mut().and_then(|plan| plan.take_due(context.now.min(self.end)))
        {
            if let Err(refusal) = context.guard.reserve(cost(&context.plan.keys.root)) {
                (context.refusal, self.schedule) = (Some(refusal), None);
                break;
            }
            self.open.insert(self.begun, (key as usize, planned));
            self.begun += 1;
        }

        for (number, (key, planned)) in &self.open {
            let call = (Method::Put, *number);
            if client.try_begin(call, context) {
                let (key, value) = (context.plan.keys.watched_key(*key), planned.as_micros().to_string().into());
                client.send(call, &PutRequest { key, value, prev_kv: true, ..PutRequest::default() }, context);
            }
        }
        self.next_write().filter(|_| self.open.len() < OPEN_WRITES_MAX).unwrap_or(NEVER)
    }

    fn receive(&mut self, (_, number): CallId, message: &[u8], client: &mut Client, context: &mut Context) -> Decoded {
        let previous = PutResponse::decode(message)?.prev_kv;
        if let Some((key, planned)) = self.open.remove(&number) {
            context.note_version(key, previous.map_or(0, |pair| pair.version) + 1);
            context.guard.settle(cost(&context.plan.keys.root), false);
            context.tally.record_write(planned, context.now);
        }

        client.succeed();
        Ok(())
    }

    fn is_finished(&self) -> bool {
        self.is_leaving && self.open.is_empty()
    }
}
