//! A simple HTTP client with one request per connection at a time.
//!
//! The size of responses is limited. Callers limit the time.

use std::io;

use futures_lite::{AsyncRead, AsyncWrite};
use ringd_storage::ids::ClusterId;

use super::stream::Stream;
use super::tls::files::TlsContext;
use super::{dial, transfer};
use crate::config::url::Url;
use crate::wire::http_response_parser::{BodyParser, ParsedHead, ResponseError, parse_head};

/// Maximum size of a response body. Expected bodies, such as a list of members, have a few kilobytes.
const BODY_BYTES_MAX: usize = 1 << 20;

pub struct HttpResponse {
    pub head: ParsedHead,
    /// The unparsed head, for access to further headers.
    pub raw_head: Vec<u8>,
    /// The body without transfer encoding.
    pub body: Vec<u8>,
}

/// Sends `GET path` on a new connection.
///
/// # Errors
/// Errors of the resolver and the kernel, `InvalidData` for an invalid or too large response or a TLS error, and
/// `UnexpectedEof`.
pub async fn get(tls: &TlsContext, url: &Url, path: &str) -> io::Result<HttpResponse> {
    get_on(&mut dial::reach(tls, url).await?, url, path).await
}

/// Like [`get`], on a connection to `url` that the caller has opened.
///
/// # Errors
/// See [`get`].
pub async fn get_on(stream: &mut Stream, url: &Url, path: &str) -> io::Result<HttpResponse> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", url.host_port());
    exchange(stream, request.as_bytes()).await
}

/// Sends a request with a body to a member of `cluster`, on a new connection.
///
/// # Errors
/// See [`get`].
pub async fn request(
    tls: &TlsContext,
    url: &Url,
    method: &str,
    path: &str,
    cluster: ClusterId,
    body: &[u8],
) -> io::Result<HttpResponse> {
    exchange(&mut dial::reach(tls, url).await?, &render_request(url, method, path, cluster, body)).await
}

/// The bytes that [`request`] sends. They leave the connection open.
#[must_use]
pub fn render_request(url: &Url, method: &str, path: &str, cluster: ClusterId, body: &[u8]) -> Vec<u8> {
    let (host, length) = (url.host_port(), body.len());
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\nX-Etcd-Cluster-ID: {cluster}\r\nContent-Length: {length}\r\n\r\n"
    );
    [head.as_bytes(), body].concat()
}

/// Reads the head of a response with `parse`, which returns `None` for an incomplete head. Afterwards `bytes` contains
/// the head and possibly the start of the body.
///
/// # Errors
/// Errors of the kernel, `InvalidData` for an invalid head, and `UnexpectedEof`.
pub async fn receive_head<S: AsyncRead + Unpin, T>(
    stream: &mut S,
    bytes: &mut Vec<u8>,
    parse: impl Fn(&[u8]) -> Result<Option<T>, ResponseError>,
) -> io::Result<T> {
    loop {
        if let Some(head) = parse(bytes).map_err(invalid)? {
            return Ok(head);
        }
        if transfer::receive(stream, bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Sends a complete request and reads the complete response. Not suitable for HEAD requests.
///
/// # Errors
/// See [`get`].
pub async fn exchange<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S, request: &[u8]) -> io::Result<HttpResponse> {
    transfer::send(stream, request).await?;
    let mut bytes = Vec::new();
    let head = loop {
        let head = receive_head(stream, &mut bytes, |bytes| parse_head(bytes, false)).await?;
        if head.status >= 200 {
            break head;
        }
        // Skips informational responses (1xx).
        bytes.drain(..head.head_bytes);
    };
    let mut rest = bytes.split_off(head.head_bytes);
    let (mut framed, mut body) = (BodyParser::new(head.framing), Vec::new());
    loop {
        framed.advance(&mut rest, |part| body.extend_from_slice(part)).map_err(invalid)?;
        if framed.is_done() {
            return Ok(HttpResponse { head, raw_head: bytes, body });
        }
        if body.len() > BODY_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the response is too large"));
        }
        if transfer::receive(stream, &mut rest).await? == 0 && !framed.end() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Like [`exchange`], on the connection in `kept` or on a new one. Leaves the connection in `kept` if it can be used again.
///
/// # Errors
/// See [`get`].
pub async fn exchange_keeping(
    tls: &TlsContext,
    url: &Url,
    kept: &mut Option<Stream>,
    request: &[u8],
) -> io::Result<HttpResponse> {
    let mut stream = match kept.take() {
        Some(stream) => stream,
        None => dial::reach(tls, url).await?,
    };
    let response = exchange(&mut stream, request).await?;
    *kept = response.head.keep_alive.then_some(stream);
    Ok(response)
}

fn invalid(error: ResponseError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
