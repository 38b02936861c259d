//! Reads requests from the bytes of an HTTP/1.1 connection, and decodes chunked bodies in place.
//!
//! The result doesn't depend on how the bytes are split into pieces. Bytes after a body belong to the next request and aren't
//! changed.

use super::http_request::{BodyKind, Limits, ParsedHead, RequestError, RequestHead, parse_head, worth_parsing};

/// Maximum length of a line with a chunk size and extensions, without CRLF. It is the same as in Go.
pub const CHUNK_LINE_BYTES_MAX: usize = 4096;
/// Maximum size of the trailer, which is ignored.
pub const TRAILER_BYTES_MAX: usize = 8 << 10;
/// Maximum size of chunk framing, as in Go. 16 bytes per chunk and two bytes per data byte don't count.
pub const CHUNK_OVERHEAD_MAX: usize = 16 << 10;
/// Bodies with a `Content-Length` up to this are read without asking the caller for a [`BodyLimit`].
pub const UNASKED_BYTES_MAX: u64 = 4 << 10;
/// A chunk size with more hex digits doesn't fit into 64 bits.
const CHUNK_SIZE_DIGITS_MAX: u32 = 16;

/// The reason why a body can't be read. The API still answers the request, with error 210 if it needs the body. Then the
/// connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.cause())]
pub enum BodyError {
    TooLarge,
    BadChunkLength,
    ChunkLengthTooLarge,
    /// CRLF is missing after the data of a chunk, a CR has no LF, or an extension or a trailer line ends with a bare LF.
    Malformed,
    /// See [`CHUNK_LINE_BYTES_MAX`] and [`TRAILER_BYTES_MAX`].
    LineTooLong,
    /// See [`CHUNK_OVERHEAD_MAX`].
    TooMuchFraming,
    /// The client closed the connection before the end of the body. This module never returns this error, because only the
    /// owner of the connection knows its end.
    UnexpectedEof,
}

impl BodyError {
    /// Go's text for this error, which is the cause in etcd's error 210.
    pub const fn cause(self) -> &'static str {
        match self {
            Self::TooLarge => "http: POST too large",
            Self::BadChunkLength => "invalid byte in chunk length",
            Self::ChunkLengthTooLarge => "http chunk length too large",
            Self::Malformed => "malformed chunked encoding",
            Self::LineTooLong => "header line too long",
            Self::TooMuchFraming => "chunked encoding contains too much non-data",
            Self::UnexpectedEof => "unexpected EOF",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChunkState {
    /// In the hex digits of a chunk size.
    Size {
        size: u64,
        digits: u32,
    },
    /// Between the digits and the CR, where white space and extensions are allowed.
    Extension {
        size: u64,
    },
    /// Before the LF of the size line.
    SizeLf {
        size: u64,
    },
    Data {
        left: u64,
    },
    /// Before the CR after the data of a chunk.
    DataCr,
    /// Before the LF after the data of a chunk.
    DataLf,
    /// In the trailer, after `line` bytes of the current line.
    Trailer {
        line: usize,
    },
    /// Before the LF of a trailer line.
    TrailerLf {
        line: usize,
    },
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkProgress {
    NeedMore,
    /// The body is complete. The first `body_len` bytes of the buffer are the decoded body, and the encoded body had `consumed`
    /// bytes.
    Done {
        body_len: usize,
        consumed: usize,
    },
}

/// Decodes a chunked body inside the buffer in which it arrives (RFC 9112, section 7.1).
#[derive(Clone, Debug)]
pub struct ChunkDecoder {
    state: ChunkState,
    /// Number of bytes of the buffer that were processed.
    read: usize,
    /// Number of decoded bytes at the start of the buffer.
    write: usize,
    /// Length of the current size line, or of the trailer.
    line: usize,
    /// Framing bytes that count for [`CHUNK_OVERHEAD_MAX`].
    overhead: usize,
    body_bytes_max: u64,
}

impl ChunkDecoder {
    /// Creates a decoder for a body with at most `body_bytes_max` decoded bytes.
    #[must_use]
    pub fn new(body_bytes_max: u64) -> Self {
        Self { state: ChunkState::Size { size: 0, digits: 0 }, read: 0, write: 0, line: 0, overhead: 0, body_bytes_max }
    }

    /// Decodes the bytes that have arrived since the last call. `body` is the same buffer as before, to which the caller has
    /// only appended bytes.
    ///
    /// # Errors
    /// The decoder must not be used after an error.
    pub fn advance(&mut self, body: &mut [u8]) -> Result<ChunkProgress, BodyError> {
        assert!(self.read <= body.len(), "the buffer of a chunked body became shorter");
        while self.state != ChunkState::Done && self.read < body.len() {
            if let ChunkState::Data { left } = self.state {
                self.copy_data(body, left);
            } else {
                let byte = body[self.read];
                self.read += 1;
                self.state = self.step(byte)?;
            }
        }
        Ok(if self.state == ChunkState::Done {
            ChunkProgress::Done { body_len: self.write, consumed: self.read }
        } else {
            ChunkProgress::NeedMore
        })
    }

    /// The range of the buffer that contains only processed framing. The caller can remove it from the buffer and then call
    /// [`ChunkDecoder::compacted`], so that a body with tiny chunks doesn't need six times its size.
    pub fn slack(&self) -> std::ops::Range<usize> {
        self.write..self.read
    }

    /// Tells the decoder that the caller has removed [`ChunkDecoder::slack`] from the buffer.
    pub fn compacted(&mut self) {
        self.read = self.write;
    }

    /// Tells the decoder that the caller has used the decoded bytes, and has removed everything before `slack().end` from the
    /// buffer. The limit of the decoder then doesn't apply to the whole body.
    pub fn passed_on(&mut self) {
        (self.read, self.write) = (0, 0);
    }

    fn copy_data(&mut self, body: &mut [u8], left: u64) {
        let available = usize::try_from(left).unwrap_or(usize::MAX).min(body.len() - self.read);
        body.copy_within(self.read..self.read + available, self.write);
        self.read += available;
        self.write += available;
        let left = left - available as u64;
        self.state = if left == 0 { ChunkState::DataCr } else { ChunkState::Data { left } };
    }

    /// Processes a byte that isn't data, and returns the next state.
    fn step(&mut self, byte: u8) -> Result<ChunkState, BodyError> {
        Ok(match self.state {
            ChunkState::Size { size, digits } => {
                self.count_line_byte(CHUNK_LINE_BYTES_MAX)?;
                match (char::from(byte).to_digit(16), byte) {
                    (Some(_), _) if digits == CHUNK_SIZE_DIGITS_MAX => return Err(BodyError::ChunkLengthTooLarge),
                    (Some(digit), _) => ChunkState::Size { size: size << 4 | u64::from(digit), digits: digits + 1 },
                    _ if digits == 0 => return Err(BodyError::BadChunkLength),
                    (None, b'\r') => ChunkState::SizeLf { size },
                    (None, b';' | b' ' | b'\t') => ChunkState::Extension { size },
                    _ => return Err(BodyError::BadChunkLength),
                }
            }
            ChunkState::Extension { size } => {
                self.count_line_byte(CHUNK_LINE_BYTES_MAX)?;
                match byte {
                    b'\r' => ChunkState::SizeLf { size },
                    b'\n' => return Err(BodyError::Malformed),
                    _ => ChunkState::Extension { size },
                }
            }
            ChunkState::SizeLf { size } if byte == b'\n' => self.begin_chunk(size)?,
            ChunkState::DataCr if byte == b'\r' => ChunkState::DataLf,
            ChunkState::DataLf if byte == b'\n' => ChunkState::Size { size: 0, digits: 0 },
            ChunkState::Trailer { line } => {
                self.count_line_byte(TRAILER_BYTES_MAX)?;
                match byte {
                    b'\r' => ChunkState::TrailerLf { line },
                    b'\n' => return Err(BodyError::Malformed),
                    _ => ChunkState::Trailer { line: line + 1 },
                }
            }
            ChunkState::TrailerLf { line: 0 } if byte == b'\n' => ChunkState::Done,
            ChunkState::TrailerLf { .. } if byte == b'\n' => ChunkState::Trailer { line: 0 },
            ChunkState::SizeLf { .. }
            | ChunkState::DataCr
            | ChunkState::DataLf
            | ChunkState::TrailerLf { .. }
            | ChunkState::Data { .. }
            | ChunkState::Done => return Err(BodyError::Malformed),
        })
    }

    /// Checks the limits after a complete size line.
    fn begin_chunk(&mut self, size: u64) -> Result<ChunkState, BodyError> {
        // `line` includes the CR. The LF and the CRLF after the data are three more bytes.
        let framing = self.line + 3;
        self.line = 0;
        if size == 0 {
            return Ok(ChunkState::Trailer { line: 0 });
        }
        let body_len = size.checked_add(self.write as u64).ok_or(BodyError::TooLarge)?;
        if body_len > self.body_bytes_max {
            return Err(BodyError::TooLarge);
        }
        let free = usize::try_from(size).unwrap_or(usize::MAX).saturating_mul(2).saturating_add(16);
        self.overhead = (self.overhead + framing).saturating_sub(free);
        if self.overhead > CHUNK_OVERHEAD_MAX {
            return Err(BodyError::TooMuchFraming);
        }
        Ok(ChunkState::Data { left: size })
    }

    fn count_line_byte(&mut self, max: usize) -> Result<(), BodyError> {
        self.line += 1;
        // The CR doesn't count.
        if self.line > max + 1 { Err(BodyError::LineTooLong) } else { Ok(()) }
    }
}

/// A request whose body is complete or has an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpRequest<'a> {
    pub head: RequestHead<'a>,
    /// The decoded body, which can be empty.
    pub body: Result<&'a [u8], BodyError>,
    /// Whether another request can follow. Always false after an error in the body.
    pub keep_alive: bool,
}

/// The maximum size of the body of a certain request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyLimit {
    /// This number of bytes, but at least [`UNASKED_BYTES_MAX`], and at most [`Limits::body_bytes_max`].
    Bytes(u64),
    /// This number of bytes. [`Limits::body_bytes_max`] doesn't apply to the requested path.
    OwnLimit(u64),
    /// The body isn't read, because the head has to be checked first.
    Nothing,
}

impl BodyLimit {
    const fn allows(self, length: u64, limits: &Limits) -> bool {
        match self {
            Self::Bytes(max) => length <= max && length <= limits.body_bytes_max,
            Self::OwnLimit(max) => length <= max,
            Self::Nothing => false,
        }
    }
}

/// The next task of the owner of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReaderAction<'a> {
    /// Serve this request, and remove the number of bytes that [`RequestReader::served`] returns from the buffer. If
    /// the request can't be served yet, the next call of [`RequestReader::next`] returns it again.
    Request(HttpRequest<'a>),
    /// Read more bytes from the client.
    NeedMore {
        /// Send [`super::http_response::CONTINUE`] before reading. This is true only once per request.
        send_continue: bool,
        /// Length of the complete request, if it is known.
        total: Option<usize>,
    },
    /// Call [`RequestReader::decode`] and then [`RequestReader::next`], both with the same buffer.
    Decode,
    /// Send [`RequestError::response`] and close the connection.
    Refuse(RequestError),
}

/// Splits the bytes of a connection into requests. It remembers the progress of an incomplete request, so that the body
/// isn't processed again when more bytes arrive.
#[derive(Debug, Default)]
pub struct RequestReader {
    stage: ReaderStage,
    /// Length of the request that `next` returned and that wasn't served yet. 0 means none.
    ready: usize,
}

#[derive(Debug)]
enum ReaderStage {
    /// The first `seen` bytes contain no complete head.
    Head { seen: usize },
    /// The length of the body is known. The whole request has `total` bytes.
    Length { total: usize },
    /// The body is chunked and starts at `head_len`. `decoded_to` is the length of the buffer after the last call of the
    /// decoder.
    Chunked { head_len: usize, decoder: ChunkDecoder, decoded_to: usize },
    /// The end of a chunked body: its decoded length and its encoded length.
    Decoded { end: Result<(usize, usize), BodyError> },
}

impl Default for ReaderStage {
    fn default() -> Self {
        Self::Head { seen: 0 }
    }
}

impl RequestReader {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether a part of a request has arrived.
    #[must_use]
    pub fn is_inside_request(&self, buf: &[u8]) -> bool {
        !buf.is_empty() || !matches!(self.stage, ReaderStage::Head { .. })
    }

    /// Whether the head is complete and the body isn't, after [`ReaderAction::NeedMore`].
    pub fn is_inside_body(&self) -> bool {
        !matches!(self.stage, ReaderStage::Head { .. })
    }

    /// Marks the last request as served, and returns its length. The next request starts after it.
    ///
    /// # Panics
    /// [`RequestReader::next`] didn't return a request.
    pub fn served(&mut self) -> usize {
        assert!(self.ready > 0, "`next` returned no request");
        self.stage = ReaderStage::default();
        std::mem::take(&mut self.ready)
    }

    /// Reads the request at the start of `buf`. Between two calls the caller only appends bytes, and removes those that
    /// [`RequestReader::served`] and [`RequestReader::slack`] name.
    pub fn next<'a>(&mut self, buf: &'a [u8], limits: &Limits) -> ReaderAction<'a> {
        self.next_wanted(buf, limits, |_| BodyLimit::Bytes(u64::MAX))
    }

    /// Like [`RequestReader::next`], with a limit for each body. `body_limit` returns the limit, and is called before a body is
    /// read that is chunked or longer than [`UNASKED_BYTES_MAX`]. If the body is longer than its limit, the request is returned
    /// at once with [`BodyError::TooLarge`].
    #[inline]
    pub fn next_wanted<'a>(
        &mut self,
        buf: &'a [u8],
        limits: &Limits,
        body_limit: impl Fn(&RequestHead<'a>) -> BodyLimit,
    ) -> ReaderAction<'a> {
        match &self.stage {
            ReaderStage::Head { seen } => {
                if !worth_parsing(buf, *seen, limits) {
                    self.stage = ReaderStage::Head { seen: buf.len() };
                    return ReaderAction::NeedMore { send_continue: false, total: None };
                }
            }
            ReaderStage::Length { total } if buf.len() < *total => {
                return ReaderAction::NeedMore { send_continue: false, total: Some(*total) };
            }
            ReaderStage::Chunked { decoded_to, .. } if buf.len() == *decoded_to => {
                return ReaderAction::NeedMore { send_continue: false, total: None };
            }
            ReaderStage::Chunked { .. } => return ReaderAction::Decode,
            ReaderStage::Length { .. } | ReaderStage::Decoded { .. } => {}
        }
        match parse_head(buf, limits) {
            Ok(ParsedHead::Head(head)) => self.after_head(buf, head, limits, body_limit),
            Ok(ParsedHead::NeedMore) => {
                self.stage = ReaderStage::Head { seen: buf.len() };
                ReaderAction::NeedMore { send_continue: false, total: None }
            }
            Err(error) => ReaderAction::Refuse(error),
        }
    }

    /// Decodes a chunked body after [`ReaderAction::Decode`].
    pub fn decode(&mut self, buf: &mut [u8]) {
        let ReaderStage::Chunked { head_len, decoder, decoded_to } = &mut self.stage else { return };
        let head_len = *head_len;
        *decoded_to = buf.len();
        match decoder.advance(&mut buf[head_len..]) {
            Ok(ChunkProgress::NeedMore) => {}
            Ok(ChunkProgress::Done { body_len, consumed }) => {
                self.stage = ReaderStage::Decoded { end: Ok((body_len, consumed)) };
            }
            Err(error) => self.stage = ReaderStage::Decoded { end: Err(error) },
        }
    }

    /// The range of the buffer that contains only processed chunk framing. The caller can remove it from the buffer, and must
    /// then call [`RequestReader::compacted`].
    pub fn slack(&self) -> std::ops::Range<usize> {
        match &self.stage {
            ReaderStage::Chunked { head_len, decoder, .. } => {
                let slack = decoder.slack();
                head_len + slack.start..head_len + slack.end
            }
            _ => 0..0,
        }
    }

    /// Tells the reader that the caller has removed [`RequestReader::slack`] from the buffer.
    pub fn compacted(&mut self) {
        if let ReaderStage::Chunked { decoder, decoded_to, .. } = &mut self.stage {
            let slack = decoder.slack();
            *decoded_to -= slack.len();
            decoder.compacted();
        }
    }

    #[inline]
    fn after_head<'a>(
        &mut self,
        buf: &'a [u8],
        head: RequestHead<'a>,
        limits: &Limits,
        body_limit: impl Fn(&RequestHead<'a>) -> BodyLimit,
    ) -> ReaderAction<'a> {
        let is_accepted = matches!(self.stage, ReaderStage::Length { .. });
        let start = head.bytes.len();
        match head.body {
            BodyKind::None => self.complete(head, Ok(&[]), start),
            BodyKind::Length(length)
                if !is_accepted
                    && (length > UNASKED_BYTES_MAX || length > limits.body_bytes_max)
                    && !body_limit(&head).allows(length, limits) =>
            {
                self.complete(head, Err(BodyError::TooLarge), buf.len())
            }
            BodyKind::Length(length) => {
                let Some(total) = usize::try_from(length).ok().and_then(|n| n.checked_add(start)) else {
                    return self.complete(head, Err(BodyError::TooLarge), buf.len());
                };
                match buf.get(start..total) {
                    Some(body) => self.complete(head, Ok(body), total),
                    None => {
                        self.stage = ReaderStage::Length { total };
                        ReaderAction::NeedMore {
                            send_continue: head.expect_continue && !is_accepted,
                            total: Some(total),
                        }
                    }
                }
            }
            BodyKind::Chunked => match self.stage {
                ReaderStage::Decoded { end: Ok((body_len, consumed)) } => {
                    self.complete(head, Ok(&buf[start..start + body_len]), start + consumed)
                }
                ReaderStage::Decoded { end: Err(error) } => self.complete(head, Err(error), buf.len()),
                _ => {
                    let max = match body_limit(&head) {
                        BodyLimit::Bytes(max) => limits.body_bytes_max.min(max.max(UNASKED_BYTES_MAX)),
                        BodyLimit::OwnLimit(max) => max,
                        BodyLimit::Nothing => return self.complete(head, Err(BodyError::TooLarge), buf.len()),
                    };
                    let decoder = ChunkDecoder::new(max);
                    self.stage = ReaderStage::Chunked { head_len: start, decoder, decoded_to: start };
                    if buf.len() == start {
                        return ReaderAction::NeedMore { send_continue: head.expect_continue, total: None };
                    }
                    ReaderAction::Decode
                }
            },
        }
    }

    #[inline]
    fn complete<'a>(
        &mut self,
        head: RequestHead<'a>,
        body: Result<&'a [u8], BodyError>,
        len: usize,
    ) -> ReaderAction<'a> {
        self.ready = len;
        ReaderAction::Request(HttpRequest { head, body, keep_alive: head.keep_alive && body.is_ok() })
    }
}
