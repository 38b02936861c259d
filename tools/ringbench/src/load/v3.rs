//! Calls of the v3 API: each connection has a slot for each of its streams.

use ringbench::grpc::{GrpcConnection, GrpcEvent, StreamMap};

use super::engine::{Protocol, Reply};
use super::messages::Messages;
use super::requests::{Request, Verb};
use crate::connection::{Closed, receive_frames, take_error};
use crate::failure::Failure;
use crate::stream::TlsTarget;
use crate::target::Target;

pub struct V3<'a> {
    targets: &'a [Target],
    messages: Messages,
    connections: usize,
    streams: usize,
    events: Vec<GrpcEvent>,
}

pub struct V3Session {
    target: usize,
    grpc: GrpcConnection,
    /// The slot and the verb of each open stream.
    calls: StreamMap<(usize, Verb)>,
    /// For each slot of the connection, the stream that stays open for its renewals.
    renewals: Vec<Option<u32>>,
}

impl<'a> V3<'a> {
    pub fn new(targets: &'a [Target], messages: Messages, connections: usize, streams: usize) -> Self {
        Self { targets, messages, connections, streams, events: Vec::new() }
    }
}

impl Protocol for V3<'_> {
    type Session = V3Session;

    fn connections(&self) -> usize {
        self.connections
    }

    fn slots(&self) -> Vec<usize> {
        (0..self.connections).cycle().take(self.connections * self.streams).collect()
    }

    fn tls(target: &Target) -> Option<&TlsTarget> {
        target.grpc_tls.as_ref()
    }

    fn open(&mut self, _: usize, target: usize) -> V3Session {
        let (grpc, renewals) = (self.targets[target].grpc(0), vec![None; self.streams]);
        V3Session { target, grpc, calls: StreamMap::default(), renewals }
    }

    fn output(session: &mut V3Session) -> &mut Vec<u8> {
        &mut session.grpc.output
    }

    fn send(&mut self, session: &mut V3Session, slot: usize, request: Request) {
        let V3Session { target, grpc, calls, renewals } = session;
        let (method, message) = self.messages.encode(request);
        let mut start_call = || {
            let stream = grpc.start_call(method.path(), &self.targets[*target].authority);
            calls.insert(stream, (slot, request.verb));
            stream
        };

        let is_renewal = request.verb == Verb::Renew;
        let stream =
            if is_renewal { *renewals[slot / self.connections].get_or_insert_with(start_call) } else { start_call() };
        grpc.send_message(stream, message, !is_renewal);
    }

    fn receive(&mut self, session: &mut V3Session, input: &[u8], replies: &mut Vec<Reply>) -> Result<usize, Closed> {
        let result = receive_frames(&mut session.grpc, input, &mut self.events);
        for event in self.events.drain(..) {
            match event {
                GrpcEvent::Message { stream, .. } => {
                    if let Some((slot, Verb::Renew)) = session.calls.get(&stream) {
                        replies.push(Reply::Success(*slot));
                    }
                }
                GrpcEvent::End { stream, succeeded } => {
                    let Some((slot, verb)) = session.calls.remove(&stream) else { continue };
                    if verb == Verb::Renew {
                        session.renewals[slot / self.connections] = None;
                    }

                    let error = take_error(&mut session.grpc, stream);
                    let is_success = match (verb, error.as_ref().map(|error| error.code)) {
                        // The leases of an earlier test may still exist.
                        (Verb::Grant, Some("FailedPrecondition")) | (Verb::Revoke, Some("NotFound")) => true,
                        (Verb::Renew, _) | (_, Some(_)) => false,
                        (_, None) => succeeded,
                    };
                    replies.push(if is_success {
                        Reply::Success(slot)
                    } else {
                        Reply::Failure(slot, Failure::of_call(error))
                    });
                }
            }
        }
        result
    }

    fn is_ready(session: &mut V3Session) -> bool {
        session.grpc.details().is_some_and(|details| details.has_settings)
    }
}
