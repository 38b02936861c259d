//! Watches of the v3 API. Each client has a watch on each of its streams, and one more connection has a slot for each writer.
//!
//! Each event is a success of the write that has caused it, and a write lasts until all of its events have arrived. The writers divide
//! the watchers among themselves, so an event belongs to the last write of its watcher's writer. That no longer holds after a failure.

use prost::Message;
use ringbench::grpc::{GrpcConnection, GrpcEvent, StreamMap};
use ringd_messages::v3::{Method, WatchResponse};

use super::engine::{Protocol, Reply};
use super::messages::Messages;
use super::requests::Request;
use crate::cli::{V3Operation, V3Options};
use crate::connection::{Closed, receive_frames, take_error};
use crate::failure::Failure;
use crate::stream::TlsTarget;
use crate::target::Target;

/// Enough for the response that confirms or rejects a watch.
const CONFIRMATION_BYTES: usize = 4096;

pub struct Watches<'a> {
    options: &'a V3Options,
    targets: &'a [Target],
    messages: Messages,
    /// For each writer, the number of events that its write still waits for.
    missing_events: Vec<u64>,
    events: Vec<GrpcEvent>,
}

pub struct WatchSession {
    connection: usize,
    target: usize,
    grpc: GrpcConnection,
    /// For each watch of a client, whether the server has confirmed it.
    is_confirmed: Vec<bool>,
    unconfirmed: usize,
    /// The writer of each open write.
    writes: StreamMap<usize>,
}

impl<'a> Watches<'a> {
    pub fn new(options: &'a V3Options, targets: &'a [Target], messages: Messages) -> Self {
        Self { options, targets, messages, missing_events: vec![0; options.writers], events: Vec::new() }
    }

    fn receive_of_watch(
        &mut self,
        session: &mut WatchSession,
        event: GrpcEvent,
        replies: &mut Vec<Reply>,
    ) -> Result<(), Closed> {
        let (stream, head) = match event {
            GrpcEvent::Message { stream, head } => (stream, head),
            GrpcEvent::End { stream, .. } => {
                return Err(Closed::WatchEnded(Failure::of_call(take_error(&mut session.grpc, stream)).to_string()));
            }
        };

        // The streams of a client have odd identifiers: 1, 3, 5, …
        let number = (stream / 2) as usize;
        if !std::mem::replace(&mut session.is_confirmed[number], true) {
            let response = WatchResponse::decode(&*head).map_err(|_| Closed::Invalid)?;
            session.unconfirmed -= 1;
            if session.unconfirmed == 0 {
                session.grpc.head_bytes = 0;
            }
            return if response.canceled { Err(Closed::WatchEnded(response.cancel_reason)) } else { Ok(()) };
        }

        let writer = (session.connection * self.options.streams + number) % self.options.writers;
        // Another client may write to the same keys.
        let Some(missing) = self.missing_events[writer].checked_sub(1) else { return Ok(()) };
        self.missing_events[writer] = missing;
        match replies.last_mut() {
            _ if missing == 0 => replies.push(Reply::Success(writer)),
            Some(Reply::Events(slot, count)) if *slot == writer => *count += 1,
            _ => replies.push(Reply::Events(writer, 1)),
        }
        Ok(())
    }
}

/// Only the failure of a write is reported.
fn receive_of_write(session: &mut WatchSession, event: &GrpcEvent) -> Option<Reply> {
    let GrpcEvent::End { stream, succeeded } = *event else { return None };
    let writer = session.writes.remove(&stream)?;
    (!succeeded).then(|| Reply::Failure(writer, Failure::of_call(take_error(&mut session.grpc, stream))))
}

impl Protocol for Watches<'_> {
    type Session = WatchSession;
    const CAN_RECOVER: bool = false;

    fn connections(&self) -> usize {
        self.options.load.clients + 1
    }

    fn slots(&self) -> Vec<usize> {
        vec![self.options.load.clients; self.options.writers]
    }

    fn tls(target: &Target) -> Option<&TlsTarget> {
        target.grpc_tls.as_ref()
    }

    fn open(&mut self, connection: usize, target: usize) -> WatchSession {
        let watches = if connection < self.options.load.clients { self.options.streams } else { 0 };
        let mut grpc = self.targets[target].grpc(if watches > 0 { CONFIRMATION_BYTES } else { 0 });
        for watcher in connection * watches..(connection + 1) * watches {
            let range = (self.options.operation == V3Operation::Prefixes).then_some(watcher);
            let stream = grpc.start_call(Method::Watch.path(), &self.targets[target].authority);
            grpc.send_message(stream, self.messages.watch(range), false);
        }
        let (is_confirmed, writes) = (vec![false; watches], StreamMap::default());
        WatchSession { connection, target, grpc, is_confirmed, unconfirmed: watches, writes }
    }

    fn output(session: &mut WatchSession) -> &mut Vec<u8> {
        &mut session.grpc.output
    }

    fn send(&mut self, session: &mut WatchSession, writer: usize, request: Request) {
        self.missing_events[writer] = self.responses();
        let (method, message) = self.messages.encode(request);
        let stream = session.grpc.start_call(method.path(), &self.targets[session.target].authority);
        session.grpc.send_message(stream, message, true);
        session.writes.insert(stream, writer);
    }

    fn receive(&mut self, session: &mut WatchSession, input: &[u8], replies: &mut Vec<Reply>) -> Result<usize, Closed> {
        let mut events = std::mem::take(&mut self.events);
        let result = receive_frames(&mut session.grpc, input, &mut events);
        for event in events.drain(..) {
            match session.is_confirmed.is_empty() {
                true => replies.extend(receive_of_write(session, &event)),
                false => self.receive_of_watch(session, event, replies)?,
            }
        }
        self.events = events;
        result
    }

    fn is_ready(session: &mut WatchSession) -> bool {
        session.unconfirmed == 0
    }

    fn responses(&self) -> u64 {
        let V3Options { operation, streams, load, .. } = self.options;
        if *operation == V3Operation::Watch { (load.clients * streams) as u64 } else { 1 }
    }
}
