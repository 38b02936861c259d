//! A server that gives the same answer to every request. No other server with ringd's executor, sockets and parser can
//! be faster.
//!
//! It has one thread and uses ringd's sockets. HTTP/1 requests are parsed with httparse. Connections that begin with
//! the preface of HTTP/2 get a gRPC answer to each call. The server runs until it is killed.

use std::process::ExitCode;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use glommio::spawn_local;
use ringd::shell::net::socket::Socket;
use ringd::shell::net::transfer::{receive, send};
use ringd::wire::http2::frame::{HEAD_BYTES, PREFACE, flag, kind};

/// The size of the body, unless the size of the whole answer is given.
const BODY: usize = 100;
const MAX_HEADERS: usize = 32;
/// The longest time for which the server polls before it sleeps, in microseconds.
const SPIN_US_MAX: u64 = 50;
/// The HPACK header blocks before and after a message, as ringd sends them from the second call of a connection on.
/// `ringbench` doesn't decode them.
const GRPC_HEAD: &[u8] = b"\x88\xbf\xbe";
const GRPC_TRAILERS: &[u8] = b"\xbf\xbe";

/// `argument` is `PORT:` or `PORT:BYTES`. `BYTES` is the size of each HTTP/1 answer with its head, and of each gRPC message.
pub fn serve(argument: &str) -> ExitCode {
    let (port, bytes) = argument.split_once(':').unwrap_or((argument, ""));
    let reply: Rc<[u8]> = constant_answer(bytes.parse().ok()).into();
    ringd::shell::host::ring::spin::SPIN_US_MAX.store(SPIN_US_MAX, Ordering::Relaxed);
    let executor = match ringd::shell::host::executor::build() {
        Ok(executor) => executor,
        Err(error) => {
            eprintln!("end_to_end: cannot start the executor: {error}");
            return ExitCode::FAILURE;
        }
    };
    executor.run(async move {
        let bound = std::net::TcpListener::bind(format!("127.0.0.1:{port}"));
        let listener = bound.and_then(|listener| {
            listener.set_nonblocking(true)?;
            Socket::adopt(listener.into())
        });
        let listener = match listener {
            Ok(listener) => listener,
            Err(error) => {
                eprintln!("end_to_end: cannot listen: {error}");
                return ExitCode::FAILURE;
            }
        };
        loop {
            match listener.accept().await {
                Ok(stream) => spawn_local(answer(stream, Rc::clone(&reply))).detach(),
                Err(_) => return ExitCode::FAILURE,
            };
        }
    })
}

fn constant_answer(bytes: Option<usize>) -> Vec<u8> {
    let head = |body: usize| {
        format!("HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {body}\r\n\r\n").into_bytes()
    };
    // The length usually has three digits.
    let body = bytes.map_or(BODY, |bytes| bytes.saturating_sub(head(100).len()));
    let mut answer = head(body);
    answer.resize(answer.len() + body, b'x');
    answer
}

async fn answer(mut socket: Socket, reply: Rc<[u8]>) {
    socket.send_at_once();
    let (mut input, mut replies) = (Vec::new(), Vec::new());
    let mut speaks_grpc = false;
    while let Ok(1..) = receive(&mut socket, &mut input).await {
        if input.starts_with(PREFACE) {
            speaks_grpc = true;
            input.drain(..PREFACE.len());
            push_frame(&mut replies, kind::SETTINGS, 0, &[0; 4], &[]);
        }
        let mut used = 0;
        if speaks_grpc {
            while let Some(length) = take_frame(&input[used..], reply.len(), &mut replies) {
                used += length;
            }
        } else {
            while let Some(length) = request_length(&input[used..]) {
                used += length;
                replies.extend_from_slice(&reply);
            }
        }
        input.drain(..used);
        if !replies.is_empty() && send(&mut socket, &replies).await.is_err() {
            return;
        }
        replies.clear();
    }
}

/// Processes the first frame in `bytes`. If the frame ends a call, appends a response with a message of `length` bytes to
/// `replies`. Returns the length of the frame, or `None` if the frame is incomplete.
fn take_frame(bytes: &[u8], length: usize, replies: &mut Vec<u8>) -> Option<usize> {
    let head = bytes.first_chunk::<HEAD_BYTES>()?;
    let end = HEAD_BYTES + u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
    let stream = bytes.get(5..end)?.first_chunk()?;
    match (head[3], head[4]) {
        (kind::SETTINGS, 0) => push_frame(replies, kind::SETTINGS, flag::ACK, stream, &[]),
        (kind::DATA, flags) if flags & flag::END_STREAM != 0 => {
            let mut message = vec![0; 5 + length];
            message[1..5].copy_from_slice(&(length as u32).to_be_bytes());
            push_frame(replies, kind::HEADERS, flag::END_HEADERS, stream, GRPC_HEAD);
            push_frame(replies, kind::DATA, 0, stream, &message);
            push_frame(replies, kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, stream, GRPC_TRAILERS);
        }
        _ => {}
    }
    Some(end)
}

/// Appends an HTTP/2 frame.
pub fn push_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: &[u8; 4], payload: &[u8]) {
    out.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(stream);
    out.extend_from_slice(payload);
}

/// The length of the first request in `bytes`, if it is complete.
fn request_length(bytes: &[u8]) -> Option<usize> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(bytes) {
        Ok(httparse::Status::Complete(length)) => {
            let declared = request.headers.iter().find(|h| h.name.eq_ignore_ascii_case("content-length"));
            let body = declared.and_then(|h| std::str::from_utf8(h.value).ok()).and_then(|v| v.parse::<usize>().ok());
            length.checked_add(body.unwrap_or(0)).filter(|total| *total <= bytes.len())
        }
        _ => None,
    }
}
