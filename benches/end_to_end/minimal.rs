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
//! If there is a log, each request is appended to it, and is answered after the next durable write. Requests that arrive
//! during a write share the following one. With certificates, clients may use mutual TLS. The server runs until it is killed.

use std::convert::Infallible;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::{mem, thread};

use ringd::wire::http2::frame::{HEAD_BYTES, PREFACE, WINDOW_DEFAULT, flag, kind};
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::io::medium::{Access, Medium as _, StoredFile as _};
use ringd_storage::io::pages::PageBuffer;
use ringd_storage::log::prepare::lay_out;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::Error;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;
use rustix::net::sockopt;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection};
use slab::Slab;

// The files in the directory of a server.
const HTTP1_RESPONSE: &str = "http1";
const HTTP2_RESPONSE: &str = "http2";
const LOG: &str = "log";
const TLS_FILES: [&str; 3] = ["ca.crt", "good.crt", "good.key"];

/// The log starts again at the beginning when it has this size.
const LOG_BYTES: usize = 32 << 20;
const PAGE_BYTES: usize = 4096;
/// The first byte of a connection with TLS.
const TLS_HANDSHAKE: u8 = 22;
/// The window of a connection is enlarged when the client has used this much of it.
const WINDOW_STEP: u32 = 1 << 30;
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
        lay_out(&FsMedium::open(dir)?, LOG, LOG_BYTES as u64, &mut || {}).map_err(io::Error::other)?;
    }
    Ok(())
}

/// Lets the server of a directory from [`prepare`] accept TLS.
pub fn add_certificates(dir: &Path, certificates: &CertificateFiles) -> io::Result<()> {
    TLS_FILES.iter().try_for_each(|name| fs::copy(certificates.path(name), dir.join(name)).map(drop))
}

fn tls_config(dir: &Path) -> Result<Option<Arc<ServerConfig>>, Error> {
    let [authority, certificate, key] = TLS_FILES.map(|name| dir.join(name));
    if !authority.exists() {
        return Ok(None);
    }

    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority)?)?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider)).build()?;
    let builder = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier);
    let chain = vec![CertificateDer::from_pem_file(certificate)?];
    let mut config = builder.with_single_cert(chain, PrivateKeyDer::from_pem_file(key)?)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Some(Arc::new(config)))
}

/// `argument` is `PORT:DIRECTORY`, with a directory from [`prepare`].
pub fn serve(argument: &str) -> ExitCode {
    let Err(error) = run(argument);
    eprintln!("end_to_end: the minimal server failed: {error}");
    ExitCode::FAILURE
}

fn run(argument: &str) -> Result<Infallible, Error> {
    let (port, dir) = argument.split_once(':').ok_or("no port")?;
    let dir = Path::new(dir);
    let (responses, tls) = (Responses::read(dir)?, tls_config(dir)?);
    let listener = TcpListener::bind(format!("127.0.0.1:{port}"))?;
    // ringd sets the same options. Accepted connections inherit them.
    sockopt::set_tcp_nodelay(&listener, true)?;
    sockopt::set_tcp_congestion(&listener, "reno")?;
    let epoll = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&epoll, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    let medium = FsMedium::open(dir)?;
    let log = match medium.open(LOG, Access::ReadWrite) {
        Ok(file) => {
            let synced = eventfd(0, EventfdFlags::CLOEXEC)?;
            epoll::add(&epoll, &synced, EventData::new_u64(SYNCED), EventFlags::IN | EventFlags::ET)?;
            let ((batches, received), file) = (channel(), medium.open_direct(LOG).unwrap_or(file));
            thread::spawn(move || write_log(&file, &received, &synced));
            Some(batches)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error.into()),
    };

    let mut connections = Slab::<Connection>::new();
    let mut events = Vec::with_capacity(MAX_EVENTS);
    // The requests for the next write, and their number.
    let (mut batch, mut gathered) = (log.as_ref().map(|_| PageBuffer::default()), 0);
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
                    match connection.serve(&responses, tls.as_ref(), &mut batch) {
                        Ok(requests) => gathered += requests,
                        Err(_) => drop(connections.remove(index)),
                    }
                }
            }
        }
        if let Some((log, batch)) = log.as_ref().zip(batch.as_mut())
            && gathered > 0
            && !is_syncing
        {
            connections.iter_mut().for_each(|(_, connection)| connection.release());
            log.send(mem::replace(batch, PageBuffer::with_capacity(batch.len())))?;
            (gathered, is_syncing) = (0, true);
        }
    }
}

/// Writes each batch like ringd's log, and then signals `synced`.
fn write_log(file: &FsFile, batches: &Receiver<PageBuffer>, synced: &OwnedFd) -> io::Result<()> {
    let mut end = 0;
    for mut batch in batches {
        batch.resize(batch.len().max(1).next_multiple_of(PAGE_BYTES));
        if end + batch.len() > LOG_BYTES {
            end = 0;
        }

        file.write_at(&batch, end as u64)?;
        file.sync_data()?;
        end += batch.len();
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
    is_new: bool,
    tls: Option<ServerConnection>,
    /// The bytes of HTTP/2's window that the client has used since it was enlarged.
    used_window: u32,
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
        Connection {
            stream,
            is_new: true,
            tls: None,
            used_window: 0,
            input: Vec::new(),
            speaks_http2: false,
            gathered: Vec::new(),
            released: Vec::new(),
        }
    }

    /// Reads all requests that have arrived. Sends their responses, or gathers them if there is a log. Returns the number
    /// of requests.
    fn serve(
        &mut self,
        responses: &Responses,
        tls: Option<&Arc<ServerConfig>>,
        batch: &mut Option<PageBuffer>,
    ) -> Result<usize, Error> {
        let mut first = [0];
        if mem::take(&mut self.is_new) && self.stream.peek(&mut first).is_ok() && first == [TLS_HANDSHAKE] {
            let mut session = ServerConnection::new(Arc::clone(tls.ok_or("no certificates")?))?;
            session.set_buffer_limit(None);
            self.tls = Some(session);
        }

        let (mut requests, spoke_http2) = (0, self.speaks_http2);
        loop {
            let is_drained = if self.tls.is_some() { self.read_tls()? } else { self.read_plain()? };
            if !self.input.is_empty() {
                requests += self.respond(responses, batch);
            }
            if is_drained {
                break;
            }
        }

        // A client of the v3 API sends no request before it has the settings.
        if batch.is_none() || self.speaks_http2 && !spoke_http2 {
            self.release();
            self.send()?;
        }
        Ok(requests)
    }

    /// Adds to the input. Returns whether the socket has no more bytes.
    fn read_plain(&mut self) -> io::Result<bool> {
        self.input.reserve(READ_BYTES);
        let free = self.input.capacity() - self.input.len();
        match rustix::io::read(&self.stream, spare_capacity(&mut self.input)) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => Ok(read < free),
            Err(Errno::AGAIN) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// Like [`Self::read_plain`].
    fn read_tls(&mut self) -> Result<bool, Error> {
        // rustls alone would read the socket in parts of 4 KiB.
        let start = self.input.len();
        let is_drained = self.read_plain()?;
        let received = self.input.split_off(start);

        let (session, mut records) = (self.tls.as_mut().expect("the connection has TLS"), &received[..]);
        while !records.is_empty() && session.read_tls(&mut records)? > 0 {
            let bytes = session.process_new_packets()?.plaintext_bytes_to_read();
            session.reader().take(bytes as u64).read_to_end(&mut self.input)?;
        }
        while session.wants_write() {
            session.write_tls(&mut self.stream)?;
        }
        Ok(is_drained)
    }

    /// Gathers the responses to all complete requests in the input. Returns their number.
    fn respond(&mut self, responses: &Responses, batch: &mut Option<PageBuffer>) -> usize {
        let mut append = |request: &[u8]| batch.iter_mut().for_each(|batch| batch.extend_from_slice(request));
        let mut rest = &self.input[..];
        if !self.speaks_http2 {
            let Some(frames) = rest.strip_prefix(PREFACE) else {
                append(rest);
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
            if frame.kind == kind::DATA {
                append(frame.payload);
                self.used_window += frame.payload.len() as u32;
            }
            if self.used_window >= WINDOW_STEP {
                let used = mem::take(&mut self.used_window);
                push_frame(&mut self.gathered, kind::WINDOW_UPDATE, 0, &[0; 4], &used.to_be_bytes());
            }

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
        match &mut self.tls {
            _ if self.released.is_empty() => {}
            None => self.stream.write_all(&self.released)?,
            Some(session) => {
                session.writer().write_all(&self.released)?;
                while session.wants_write() {
                    session.write_tls(&mut self.stream)?;
                }
            }
        }
        self.released.clear();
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
