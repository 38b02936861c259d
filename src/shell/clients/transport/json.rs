//! v3 messages as JSON, over HTTP and websockets.
//!
//! This module only converts messages. Calls with JSON messages are served by the same functions as gRPC calls. One
//! rule differs, as in etcd: the user in a client certificate gets no permissions, because browsers use a certificate for
//! the requests of every web page. The client needs a token. Without one, the log records the name in the certificate.

use ringd_storage::payload::client::TraceId;

use crate::api::v3::json::calls::{http_status, push_rejection, push_stream_rejection};
use crate::api::v3::json::read::read;
use crate::api::v3::json::write::JsonWriter;
use crate::api::v3::rpc::schema::MessageSchema;
use crate::api::v3::rpc::{CallKind, Method};
use crate::api::v3::status::{Code, Status};
use crate::shell::clients::call::responder::{Responder, ResponseContext};
use crate::shell::host::clock;
use crate::shell::memory::responses::OUT_HIGH_BYTES;
use crate::wire::grpc::{PREFIX_BYTES, push_message, read_timeout};
use crate::wire::grpc_call::Metadata;
use crate::wire::http_request::RequestHead;
use crate::wire::http_response::{
    JSON, ResponseHead, StreamFraming, append_response, append_response_bytes, begin_stream,
};
use crate::wire::websocket::push_part;

/// A v3 call whose request is JSON.
pub struct JsonCall {
    pub method: Method,
    pub metadata: Metadata,
    /// `User-Agent`.
    pub agent: Box<[u8]>,
    pub trace: Option<TraceId>,
    pub context: ResponseContext,
    /// The body. `None` if the requests arrive over a websocket.
    pub body: Option<Vec<u8>>,
}

/// Reads the metadata of a call from HTTP headers, as etcd's gateway does.
pub fn metadata(head: &RequestHead<'_>) -> Result<Metadata, Status> {
    let token = head.header("grpc-metadata-token").or(head.authorization);
    let token = token.or_else(|| head.header("grpc-metadata-authorization")).map(Box::from);
    let needs_leader = head.header("grpc-metadata-hasleader") == Some(b"true");
    let timeout = match head.header("grpc-timeout") {
        None | Some(b"") => None,
        Some(text) => match read_timeout(text) {
            // As in etcd, 0 means that there is no limit.
            Some(limit) if limit.is_zero() => None,
            Some(_) => Some(text.into()),
            None => {
                let message = format!("invalid grpc-timeout: {}", String::from_utf8_lossy(text));
                return Err(Status::new(Code::InvalidArgument, message));
            }
        },
    };
    Ok(Metadata { token, timeout, needs_leader, ..Metadata::default() })
}

/// Converts a body to messages with length prefixes. There can be several if the method accepts a stream.
pub fn read_messages(method: Method, mut json: &[u8]) -> Result<Vec<u8>, Status> {
    let (schema, _) = method.messages();
    let mut messages = Vec::new();
    loop {
        let (before, mut result) = (messages.len(), Ok(None));
        push_message(&mut messages, |out| result = read(schema, json, out));
        match result {
            Ok(None) if !method.is_client_streaming() => return Ok(messages),
            Ok(Some(length)) if method.is_client_streaming() => json = &json[length..],
            Ok(Some(_)) => return Ok(messages),
            // As in etcd, only an error in the first message is an error of the call. An error in a later message ends
            // the client's side of the stream.
            Err(error) if before == 0 => {
                let code = if method.is_client_streaming() { Code::Unknown } else { Code::InvalidArgument };
                return Err(Status::new(code, error));
            }
            Ok(None) | Err(_) => {
                messages.truncate(before);
                return Ok(messages);
            }
        }
    }
}

/// Appends an HTTP response with an error.
pub fn reject(responder: &Responder, out: &mut Vec<u8>, status: &Status, context: ResponseContext) {
    let date = responder.date(clock::now());
    let head = ResponseHead { content_type: JSON, ..responder.head(http_status(status.code).0, context, &date) };
    append_response(out, &head, |out| push_rejection(out, status));
}

/// Appends a websocket message with an error.
pub fn reject_on_websocket(out: &mut Vec<u8>, status: &Status) {
    let mut text = Vec::new();
    push_rejection(&mut text, status);
    push_part(out, &text, true, true);
}

/// The response can't be completed, and a part of a message was sent. The connection or stream must be reset, so that
/// the client notices the error.
#[derive(Debug)]
pub struct Incomplete;

enum JsonForm {
    /// `framing` is set when the head of a response in parts was sent.
    Http { context: ResponseContext, framing: Option<StreamFraming> },
    /// `is_inside` is set when a part of a message was sent.
    Websocket { is_inside: bool },
}

/// Converts the messages of a response to JSON.
pub struct JsonResponse {
    /// The distributed trace that the call belongs to.
    pub trace: Option<TraceId>,
    schema: &'static MessageSchema,
    /// The response is a stream of messages. Over HTTP, each message has its own line.
    is_stream: bool,
    form: JsonForm,
    /// Bytes of messages that can't be converted yet.
    pending: Vec<u8>,
    writer: Option<JsonWriter>,
    /// Converted text that wasn't passed on.
    text: Vec<u8>,
}

impl JsonResponse {
    /// `context` is `None` for a websocket.
    pub fn new(method: Method, context: Option<ResponseContext>, trace: Option<TraceId>) -> Self {
        let is_stream = method.kind() != CallKind::Unary;
        let form = match context {
            Some(context) => JsonForm::Http { context, framing: None },
            None => JsonForm::Websocket { is_inside: false },
        };
        let (pending, writer, text) = Default::default();
        Self { trace, schema: method.messages().1, is_stream, form, pending, writer, text }
    }

    /// The options of the HTTP response. `None` for a websocket.
    pub const fn context(&self) -> Option<ResponseContext> {
        if let JsonForm::Http { context, .. } = &self.form { Some(*context) } else { None }
    }

    /// Whether the connection can be used for another request after this response.
    pub const fn is_keep_alive(&self) -> bool {
        match &self.form {
            JsonForm::Http { context, framing: None } => context.keep_alive,
            JsonForm::Http { framing: Some(framing), .. } => !framing.must_close(),
            JsonForm::Websocket { .. } => false,
        }
    }

    /// Adds the messages that `encode` appends with their length prefixes.
    pub fn messages(
        &mut self,
        responder: &Responder,
        out: &mut Vec<u8>,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), Incomplete> {
        encode(&mut self.pending);
        self.convert(responder, out)
    }

    /// Adds a part of the messages with their length prefixes.
    pub fn bytes(&mut self, responder: &Responder, out: &mut Vec<u8>, bytes: &[u8]) -> Result<(), Incomplete> {
        self.pending.extend_from_slice(bytes);
        self.convert(responder, out)
    }

    fn convert(&mut self, responder: &Responder, out: &mut Vec<u8>) -> Result<(), Incomplete> {
        let mut start = 0;
        loop {
            let Some(writer) = &mut self.writer else {
                let Some([_, length @ ..]) = self.pending[start..].first_chunk::<PREFIX_BYTES>() else { break };
                let length = u32::from_be_bytes(*length) as usize;
                start += PREFIX_BYTES;
                self.writer = Some(JsonWriter::new(self.schema, length));
                if self.is_stream {
                    self.text.extend_from_slice(b"{\"result\":");
                }
                continue;
            };

            start += writer.write_part(&self.pending[start..], &mut self.text).map_err(|error| {
                tracing::error!("a response can't be converted to JSON, which is a bug in ringd: {}", error.0);
                Incomplete
            })?;
            let is_complete = writer.is_done();
            if is_complete {
                self.writer = None;
            }

            if is_complete && self.is_stream {
                let end: &[u8] = if matches!(self.form, JsonForm::Websocket { .. }) { b"}" } else { b"}\n" };
                self.text.extend_from_slice(end);
                self.pass_on(responder, true, out);
            } else if self.text.len() >= OUT_HIGH_BYTES {
                self.pass_on(responder, false, out);
            }

            if !is_complete {
                break;
            }
        }
        self.pending.drain(..start);
        Ok(())
    }

    /// Passes on the converted text. `is_complete` tells whether it ends with a message.
    fn pass_on(&mut self, responder: &Responder, is_complete: bool, out: &mut Vec<u8>) {
        match &mut self.form {
            JsonForm::Websocket { is_inside } => {
                push_part(out, &self.text, !*is_inside, is_complete);
                self.text.clear();
                *is_inside = !is_complete;
            }
            JsonForm::Http { context, framing } => {
                let framing = *framing.get_or_insert_with(|| {
                    let date = responder.date(clock::now());
                    begin_stream(out, &ResponseHead { content_type: JSON, ..responder.head(200, *context, &date) })
                });
                framing.append(out, |out| out.append(&mut self.text));
            }
        }
    }

    /// Ends the response with the result of the call.
    pub fn end(
        &mut self,
        responder: &Responder,
        out: &mut Vec<u8>,
        result: Result<(), &Status>,
    ) -> Result<(), Incomplete> {
        let (context, has_begun) = match &self.form {
            JsonForm::Http { context, framing } => (Some(*context), framing.is_some()),
            JsonForm::Websocket { is_inside } => (None, *is_inside),
        };

        let date = responder.date(clock::now());
        match (result, context) {
            (Ok(()), Some(context)) if !self.is_stream && !has_begun => {
                let head = ResponseHead { content_type: JSON, ..responder.head(200, context, &date) };
                append_response_bytes(out, &head, &self.text);
                return Ok(());
            }
            (Ok(()), None) if self.is_stream => {}
            (Ok(()), _) => self.pass_on(responder, true, out),
            (Err(status), Some(context)) if !has_begun => {
                let http_status = http_status(status.code).0;
                let head = ResponseHead { content_type: JSON, ..responder.head(http_status, context, &date) };
                append_response(out, &head, |out| self.push_rejection(status, out));
                return Ok(());
            }
            (Err(status), _) if !has_begun || (self.is_stream && self.writer.is_none()) => {
                let mut text = Vec::new();
                self.push_rejection(status, &mut text);
                self.text = text;
                self.pass_on(responder, true, out);
            }
            (Err(_), _) => return Err(Incomplete),
        }

        if let JsonForm::Http { framing: Some(framing), .. } = self.form {
            framing.finish(out);
        }
        Ok(())
    }

    fn push_rejection(&self, status: &Status, out: &mut Vec<u8>) {
        if self.is_stream { push_stream_rejection(out, status) } else { push_rejection(out, status) }
    }
}
