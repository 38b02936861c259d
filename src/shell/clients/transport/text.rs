//! HTTP/2 requests that aren't gRPC calls, in the form of HTTP/1.1.
//!
//! The services for ordinary HTTP requests read and write HTTP/1.1. A request is converted when it arrives, and the
//! response is converted to frames when the service has written it.

use crate::wire::http_body::RequestReader;
use crate::wire::http_response_parser::parse_headers;
use crate::wire::http2::connection::Http2Connection;
use crate::wire::http2::field::HeaderField;
use crate::wire::http2::frame::StreamId;
use crate::wire::http2::head::Http2Head;
use crate::wire::http2::plain::{BodyForm, push_chunk, push_head, put_head};

/// The request and the response of one stream.
pub struct TextStream {
    /// The received part of the request.
    pub request: Vec<u8>,
    pub reader: RequestReader,
    body: BodyForm,
    is_head_request: bool,
    /// The part of the response that wasn't converted yet.
    response: Vec<u8>,
    has_begun: bool,
    /// The service has the request, and doesn't need data that arrives later, such as an empty frame that ends the
    /// stream.
    pub is_started: bool,
}

impl TextStream {
    /// `has_no_body` tells whether the stream ends with its head.
    pub fn new(head: &Http2Head, has_no_body: bool) -> Self {
        let mut request = Vec::new();
        let body = push_head(&mut request, head, has_no_body);
        Self {
            request,
            reader: RequestReader::new(),
            body,
            is_head_request: head.get(HeaderField::Method) == Some(b"HEAD"),
            response: Vec::new(),
            has_begun: false,
            is_started: false,
        }
    }

    /// Adds a part of the body.
    pub fn receive(&mut self, bytes: &[u8], is_last: bool) {
        match self.body {
            BodyForm::Plain => self.request.extend_from_slice(bytes),
            BodyForm::Chunked => {
                if !bytes.is_empty() {
                    push_chunk(&mut self.request, bytes);
                }
                if is_last {
                    push_chunk(&mut self.request, b"");
                }
            }
        }
    }

    /// Sends what `write` appends to the response.
    pub fn send<T: Default>(
        &mut self,
        http: &mut Http2Connection<T>,
        stream: StreamId,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        write(&mut self.response);
        if !self.has_begun {
            let begun = parse_headers(&self.response, self.is_head_request, |head, response| {
                http.begin(stream, out, |fields| put_head(fields, head.status, response.headers));
                head.head_bytes
            });
            let Ok(Some(head_bytes)) = begun else { return };
            self.response.drain(..head_bytes);
            self.has_begun = true;
        }
        if let Some(mut writer) = http.writer(stream, out) {
            writer.put(&self.response);
        }
        self.response = Vec::new();
    }
}
