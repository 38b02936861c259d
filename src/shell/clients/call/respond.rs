//! The functions with which services answer a call.
//!
//! Services don't depend on the protocol. They answer with v3 messages, which are sent as gRPC or JSON, or with an HTTP
//! response.

use super::calls::Calls;
use super::responder::Responder;
use super::state::{Call, ResponseFormat};
use crate::api::v3::response::ResponsePieces;
use crate::api::v3::status::{Code, Status};
use crate::core::step::Step;
use crate::metrics;
use crate::shell::clients::CallId;
use crate::shell::clients::transport::json::{self, Incomplete, JsonResponse};
use crate::shell::clients::transport::steering;
use crate::wire::grpc::{self, GrpcCall};
use crate::wire::http2::byte_queue::ByteQueue;
use crate::wire::http2::connection::Http2Connection;

/// The messages of [`Calls::send_all`].
pub struct Messages<'a> {
    out: &'a mut Vec<u8>,
    count: &'a mut u64,
}

impl Messages<'_> {
    /// Adds a message that `encode` appends.
    pub fn push(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        grpc::push_message(self.out, encode);
        *self.count += 1;
    }
}

impl Calls {
    /// Takes the options out of a gRPC call, and returns them with the HTTP/2 connection. If the call continues, the
    /// caller must restore the options with [`Calls::put_back`]. `None` for other calls.
    #[inline]
    fn take_grpc(&mut self, id: CallId) -> Option<(&mut Http2Connection<Call>, GrpcCall)> {
        let http = self.transport.as_http2()?;
        let call = match &mut http.kept(id)?.format {
            ResponseFormat::Grpc(call) => std::mem::take(call),
            _ => return None,
        };
        Some((http, call))
    }

    fn put_back(&mut self, id: CallId, grpc: GrpcCall) {
        if let Some(call) = self.get(id) {
            call.format = ResponseFormat::Grpc(grpc);
        }
    }

    /// Answers a call with one message.
    pub fn respond(&mut self, id: CallId, out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
        let Some(call) = self.get(id) else { return };
        let open = call.open.take();
        // Releases the memory share of data that the client has sent after the only message of a unary call.
        (call.inbox, call.inbox_memory, call.request_memory) = Default::default();

        if let Some((http, grpc)) = self.take_grpc(id) {
            grpc::respond(http, id, &grpc, out, encode);
        } else {
            self.write_json(id, out, true, |json, responder, out| {
                json.messages(responder, out, |out| grpc::push_message(out, encode))?;
                json.end(responder, out, Ok(()))
            });
        }
        if let Some((method, _)) = open {
            metrics::add(&self.counts(method).sent, 1);
        }
        self.count_end(open, Code::Ok);
    }

    /// Sends one of several messages.
    pub fn send(&mut self, id: CallId, out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
        self.send_all(id, out, |messages| messages.push(encode));
    }

    /// Sends the messages that `fill` adds. gRPC messages share their frames, which is faster for both sides.
    pub fn send_all(&mut self, id: CallId, out: &mut Vec<u8>, fill: impl FnOnce(&mut Messages<'_>)) {
        let mut count = 0;
        let encode = |out: &mut Vec<u8>| fill(&mut Messages { out, count: &mut count });
        if let Some((http, grpc)) = self.take_grpc(id) {
            if grpc::begin(http, id, &grpc, out) {
                http.send(id, out, encode);
            }
            self.put_back(id, grpc);
        } else {
            self.write_json(id, out, false, |json, responder, out| json.messages(responder, out, encode));
        }
        self.count_messages(id, count);
    }

    /// Sends a message that consists of `head` and `rest`.
    pub fn send_parts(&mut self, id: CallId, out: &mut Vec<u8>, head: &[u8], mut rest: ByteQueue) {
        self.count_messages(id, 1);
        let prefix = grpc::prefix(head.len() + rest.len());
        if let Some((http, grpc)) = self.take_grpc(id) {
            if grpc::begin(http, id, &grpc, out) {
                http.send(id, out, |out| {
                    out.extend_from_slice(&prefix);
                    out.extend_from_slice(head);
                });
                http.send_parts(id, rest);
            }
            self.put_back(id, grpc);
        } else {
            self.write_json(id, out, false, |json, responder, out| {
                json.bytes(responder, out, &[&prefix, head].concat())?;
                while !rest.is_empty() {
                    json.bytes(responder, out, rest.first())?;
                    rest.take(rest.first().len());
                }
                Ok(())
            });
        }
    }

    /// Sends the length prefix of a message. [`Calls::send_pieces`] sends the message itself.
    pub fn begin_message(&mut self, id: CallId, out: &mut Vec<u8>, length: usize) {
        self.count_messages(id, 1);
        let prefix = grpc::prefix(length);
        if let Some((http, grpc)) = self.take_grpc(id) {
            if grpc::begin(http, id, &grpc, out)
                && let Some(mut writer) = http.writer(id, out)
            {
                writer.put(&prefix);
            }
            self.put_back(id, grpc);
        } else {
            self.write_json(id, out, false, |json, responder, out| json.bytes(responder, out, &prefix));
        }
    }

    /// Sends up to about `bytes_max` bytes of a long message, as far as the client can receive them. Is done if
    /// the message is complete, or if the gRPC stream is closed.
    pub fn send_pieces(
        &mut self,
        id: CallId,
        out: &mut Vec<u8>,
        pieces: &mut ResponsePieces,
        bytes_max: usize,
    ) -> Step {
        let (mut sent, mut is_complete) = (0, false);
        let is_grpc = self.get(id).is_some_and(|call| matches!(call.format, ResponseFormat::Grpc(_)));
        if is_grpc && let Some(http) = self.transport.as_http2() {
            let Some(mut writer) = http.writer(id, out) else { return Step::Done };
            while writer.room() > 0 && sent < bytes_max && !is_complete {
                match pieces.next_piece() {
                    Some((head, kv)) => {
                        writer.put(head);
                        writer.put(kv);
                        sent += head.len() + kv.len();
                    }
                    None => is_complete = true,
                }
            }
        } else if self.room(id, out) > 0 {
            self.write_json(id, out, false, |json, responder, out| {
                while sent < bytes_max && !is_complete {
                    match pieces.next_piece() {
                        Some((head, kv)) => {
                            json.bytes(responder, out, head)?;
                            json.bytes(responder, out, kv)?;
                            sent += head.len() + kv.len();
                        }
                        None => is_complete = true,
                    }
                }
                Ok(())
            });
        }
        Step::done_if(is_complete)
    }

    fn count_messages(&mut self, id: CallId, count: u64) {
        if let Some((method, _)) = self.get(id).and_then(|call| call.open) {
            metrics::add(&self.counts(method).sent, count);
        }
    }

    /// Ends a call after its messages.
    pub fn finish(&mut self, id: CallId, out: &mut Vec<u8>) {
        self.end(id, out, None);
    }

    /// Ends a call with an error.
    pub fn reject(&mut self, id: CallId, status: &Status, out: &mut Vec<u8>) {
        steering::precede_error(self, id, status, out);
        self.end(id, out, Some(status));
    }

    fn end(&mut self, id: CallId, out: &mut Vec<u8>, error: Option<&Status>) {
        let Some(call) = self.get(id) else { return };
        let open = call.open.take();
        if let Some((http, grpc)) = self.take_grpc(id) {
            let call = http.kept(id).map(std::mem::take);
            match error {
                None => grpc::finish(http, id, &grpc, out),
                Some(status) => grpc::reject(http, id, &grpc, out, status),
            };
            if let Some(call) = call {
                self.forget(call);
            }
        } else {
            let result = error.map_or(Ok(()), Err);
            self.write_json(id, out, true, |json, responder, out| json.end(responder, out, result));
        }
        self.count_end(open, error.map_or(Code::Ok, |status| status.code));
    }

    /// Lets `write` write a part of a JSON response.
    fn write_json(
        &mut self,
        id: CallId,
        out: &mut Vec<u8>,
        is_last: bool,
        write: impl FnOnce(&mut JsonResponse, &Responder, &mut Vec<u8>) -> Result<(), Incomplete>,
    ) {
        let Some(call) = self.get(id) else { return };
        let ResponseFormat::Json(mut json) = std::mem::take(&mut call.format) else { return };
        let (mut result, responder) = (Ok(()), &self.front.responder);
        self.write_text(id, out, |out| result = write(&mut json, responder, out));
        if result.is_err() {
            self.abort(id, out);
        } else if is_last {
            self.end_text(id, json.is_keep_alive(), out);
        } else if let Some(call) = self.get(id) {
            call.format = ResponseFormat::Json(json);
        }
    }

    /// Rejects a call whose JSON request wasn't converted to v3 messages.
    pub fn reject_json(&mut self, id: CallId, status: &Status, out: &mut Vec<u8>) {
        let Some(ResponseFormat::Json(json)) = self.get(id).map(|call| &call.format) else { return };
        let (context, responder) = (json.context(), &self.front.responder);
        self.write_text(id, out, |out| match context {
            Some(context) => json::reject(responder, out, status, context),
            None => json::reject_on_websocket(out, status),
        });
        self.end_text(id, context.is_some_and(|context| context.keep_alive), out);
    }

    /// Lets `write` append a part of an HTTP response in the form of HTTP/1.1, which is converted for HTTP/2.
    pub fn write_text(&mut self, id: CallId, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        self.transport.write_text(id, out, write);
    }

    /// Ends a call whose HTTP response is complete.
    pub fn end_text(&mut self, id: CallId, keep_alive: bool, out: &mut Vec<u8>) {
        if let Some(call) = self.transport.end_text(id, keep_alive, out) {
            self.forget(call);
        }
    }

    /// Ends a call in the middle of its response, so that the client notices an error.
    pub fn abort(&mut self, id: CallId, out: &mut Vec<u8>) {
        if let Some(call) = self.transport.abort(id, out) {
            self.forget(call);
        }
    }
}
