//! A minimal server: one thread that waits with epoll, and sends recorded responses. Its CPU time per request is a lower
//! bound for any server that sends the same number of bytes with the same system calls.
//!
//! The server only works with `ringbench`, and so can ignore the contents of requests:
//!
//! - A client of the v2 API waits for each response before it sends the next request, and sends a request with one
//!   system call. So each read from an HTTP/1.1 connection returns one request.
//! - An HTTP/2 request ends with a frame that has the flag `END_STREAM`. Headers aren't decoded.
//! - Few requests are in progress at a time, so their responses always fit into the send buffer of the socket.
//!
//! If there is a log, each request appends a record, and is answered after the next `fdatasync`. Requests that arrive
//! during a sync share the following one. The server runs until it is killed.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, channel};
use std::{mem, thread};

use ringd::wire::http2::frame::{HEAD_BYTES, PREFACE, WINDOW_DEFAULT, flag, kind};
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;
use rustix::net::sockopt;
use slab::Slab;

// The files in the directory of a server.
const HTTP1_RESPONSE: &str = "http1";
const HTTP2_RESPONSE: &str = "http2";
const LOG: &str = "log";

/// The log starts again at the beginning when it has this size.
const LOG_BYTES: usize = 32 << 20;
const PAGE_BYTES: usize = 4096;
const RECORD_BYTES: usize = 128;
/// Free space in the input buffer before each read.
const READ_BYTES: usize = 64 << 10;
const MAX_EVENTS: usize = 256;
/// Event data of the listener. Connections have small numbers.
const LISTENER: u64 = u64::MAX;
/// Event data of the end of a sync.
const SYNCED: u64 = u64::MAX - 1;

/// Creates the directory of a server with the responses that it sends, and with a log if `has_log` is set.
pub fn prepare(dir: &Path, http1_response: &[u8], http2_response: &[u8], has_log: bool) -> io::Result<()> {
    fs::create_dir(dir)?;
    fs::write(dir.join(HTTP1_RESPONSE), http1_response)?;
    fs::write(dir.join(HTTP2_RESPONSE), http2_response)?;
    if has_log {
        // As in ringd's log, the blocks are already written, so that a sync doesn't change metadata. Larger writes would
        // create large folios in the page cache, which a sync writes as a whole.
        let mut log = File::create(dir.join(LOG))?;
        (0..LOG_BYTES / PAGE_BYTES).try_for_each(|_| log.write_all(&[0; PAGE_BYTES]))?;
        log.sync_all()?;
    }
    Ok(())
}

/// `argument` is `PORT:DIRECTORY`, with a directory from [`prepare`].
pub fn serve(argument: &str) -> ExitCode {
    let Err(error) = run(argument);
    eprintln!("end_to_end: the minimal server failed: {error}");
    ExitCode::FAILURE
}

fn run(argument: &str) -> io::Result<Infallible> {
    let (port, dir) = argument.split_once(':').ok_or(io::ErrorKind::InvalidInput)?;
    let dir = Path::new(dir);
    let responses = Responses::read(dir)?;
    let listener = TcpListener::bind(format!("127.0.0.1:{port}"))?;
    // ringd sets the same options. Accepted connections inherit them.
    sockopt::set_tcp_nodelay(&listener, true)?;
    sockopt::set_tcp_congestion(&listener, "reno")?;
    let epoll = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&epoll, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    let log = match File::options().write(true).open(dir.join(LOG)) {
        Ok(file) => {
            let synced = eventfd(0, EventfdFlags::CLOEXEC)?;
            epoll::add(&epoll, &synced, EventData::new_u64(SYNCED), EventFlags::IN | EventFlags::ET)?;
            let (batches, received) = channel();
            thread::spawn(move || write_log(&file, &received, &synced));
            Some(batches)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };

    let mut connections = Slab::<Connection>::new();
    let mut events = Vec::with_capacity(MAX_EVENTS);
    // The number of requests for the next sync.
    let mut gathered = 0;
    let mut is_syncing = false;
    loop {
        events.clear();
        epoll::wait(&epoll, spare_capacity(&mut events), None)?;
        for event in &events {
            match event.data.u64() {
                LISTENER => {
                    let (stream, _) = listener.accept()?;
                    stream.set_nonblocking(true)?;
                    let entry = connections.vacant_entry();
                    let flags = EventFlags::IN | EventFlags::RDHUP | EventFlags::ET;
                    epoll::add(&epoll, &stream, EventData::new_u64(entry.key() as u64), flags)?;
                    entry.insert(Connection::new(stream));
                }
                SYNCED => {
                    is_syncing = false;
                    connections.retain(|_, connection| connection.send().is_ok());
                }
                index => {
                    let index = index as usize;
                    // An earlier event of this turn may have removed the connection.
                    let Some(connection) = connections.get_mut(index) else { continue };
                    match connection.serve(&responses, log.is_some()) {
                        Ok(requests) => gathered += requests,
                        Err(_) => drop(connections.remove(index)),
                    }
                }
            }
        }
        if let Some(log) = &log
            && gathered > 0
            && !is_syncing
        {
            connections.iter_mut().for_each(|(_, connection)| connection.release());
            log.send(mem::take(&mut gathered)).map_err(io::Error::other)?;
            is_syncing = true;
        }
    }
}

/// Writes and syncs a record for each request. `batches` has the number of requests for each sync.
fn write_log(log: &File, batches: &Receiver<usize>, synced: &OwnedFd) -> io::Result<()> {
    let (mut records, mut end) = (Vec::new(), 0);
    for requests in batches {
        records.resize(requests * RECORD_BYTES, b'r');
        if end + records.len() > LOG_BYTES {
            end = 0;
        }
        log.write_all_at(&records, end as u64)?;
        end += records.len();
        log.sync_data()?;
        rustix::io::write(synced, &1u64.to_ne_bytes())?;
    }
    Ok(())
}

struct Responses {
    http1: Vec<u8>,
    /// All frames of the response to a call.
    http2: Vec<u8>,
    /// Positions of the stream identifiers in `http2`.
    streams_at: Vec<usize>,
}

impl Responses {
    fn read(dir: &Path) -> io::Result<Responses> {
        let (http1, http2) = (fs::read(dir.join(HTTP1_RESPONSE))?, fs::read(dir.join(HTTP2_RESPONSE))?);
        let (mut streams_at, mut rest) = (Vec::new(), &http2[..]);
        while let Some((_, after)) = split_frame(rest) {
            streams_at.push(http2.len() - rest.len() + HEAD_BYTES - size_of::<u32>());
            rest = after;
        }
        Ok(Responses { http1, http2, streams_at })
    }
}

struct Connection {
    stream: TcpStream,
    /// Received bytes that don't form a complete frame.
    input: Vec<u8>,
    speaks_http2: bool,
    /// Responses that may be sent after the next sync.
    gathered: Vec<u8>,
    /// Responses that may be sent after the current sync, or at once if there is no log.
    released: Vec<u8>,
}

impl Connection {
    fn new(stream: TcpStream) -> Connection {
        Connection { stream, input: Vec::new(), speaks_http2: false, gathered: Vec::new(), released: Vec::new() }
    }

    /// Reads all requests that have arrived. Sends their responses, or gathers them if there is a log. Returns the number
    /// of requests.
    fn serve(&mut self, responses: &Responses, has_log: bool) -> io::Result<usize> {
        let requests = self.receive(responses)?;
        if !has_log {
            self.release();
            self.send()?;
        }
        Ok(requests)
    }

    /// Reads all requests that have arrived, and gathers their responses. Returns the number of requests.
    fn receive(&mut self, responses: &Responses) -> io::Result<usize> {
        let mut requests = 0;
        loop {
            self.input.reserve(READ_BYTES);
            let free = self.input.capacity() - self.input.len();
            match rustix::io::read(&self.stream, spare_capacity(&mut self.input)) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => {
                    requests += self.respond(responses);
                    if read < free {
                        return Ok(requests);
                    }
                }
                Err(Errno::AGAIN) => return Ok(requests),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Gathers the responses to all complete requests in the input. Returns their number.
    fn respond(&mut self, responses: &Responses) -> usize {
        let mut rest = &self.input[..];
        if !self.speaks_http2 {
            let Some(frames) = rest.strip_prefix(PREFACE) else {
                self.gathered.extend_from_slice(&responses.http1);
                self.input.clear();
                return 1;
            };
            rest = frames;
            self.speaks_http2 = true;
            push_frame(&mut self.gathered, kind::SETTINGS, 0, &[0; 4], &[]);
            let more = (1 << 31) - 1 - WINDOW_DEFAULT;
            push_frame(&mut self.gathered, kind::WINDOW_UPDATE, 0, &[0; 4], &more.to_be_bytes());
        }
        let mut requests = 0;
        while let Some((frame, after)) = split_frame(rest) {
            rest = after;
            match (frame.kind, frame.flags) {
                (kind::SETTINGS, 0) => push_frame(&mut self.gathered, kind::SETTINGS, flag::ACK, &[0; 4], &[]),
                (kind::PING, 0) => push_frame(&mut self.gathered, kind::PING, flag::ACK, &[0; 4], frame.payload),
                (kind::HEADERS | kind::DATA, flags) if flags & flag::END_STREAM != 0 => {
                    let start = self.gathered.len();
                    self.gathered.extend_from_slice(&responses.http2);
                    for at in &responses.streams_at {
                        self.gathered[start + at..][..frame.stream.len()].copy_from_slice(frame.stream);
                    }
                    requests += 1;
                }
                _ => {}
            }
        }
        let used = self.input.len() - rest.len();
        self.input.drain(..used);
        requests
    }

    /// Releases the gathered responses. The responses that were released before must have been sent.
    fn release(&mut self) {
        mem::swap(&mut self.gathered, &mut self.released);
    }

    /// Sends the released responses.
    fn send(&mut self) -> io::Result<()> {
        if !self.released.is_empty() {
            self.stream.write_all(&self.released)?;
            self.released.clear();
        }
        Ok(())
    }
}

struct Frame<'a> {
    kind: u8,
    flags: u8,
    stream: &'a [u8],
    payload: &'a [u8],
}

/// Returns the first frame and the bytes after it, if the frame is complete.
fn split_frame(bytes: &[u8]) -> Option<(Frame<'_>, &[u8])> {
    let (head, rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
    let (payload, rest) = rest.split_at_checked(length)?;
    Some((Frame { kind: head[3], flags: head[4], stream: &head[5..], payload }, rest))
}

/// Appends an HTTP/2 frame.
fn push_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: &[u8; 4], payload: &[u8]) {
    out.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(stream);
    out.extend_from_slice(payload);
}
