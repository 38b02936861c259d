//! The format of HTTP/2 frames (RFC 9113, sections 4 and 6).

/// The first bytes of every client.
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Length of a frame's head.
pub const HEAD_BYTES: usize = 9;
/// Default maximum size of a payload. ringd doesn't allow its peers more, because incomplete frames stay in the input buffer.
pub const PAYLOAD_MAX: usize = 16_384;
/// Initial size of flow-control windows.
pub const WINDOW_DEFAULT: u32 = 65_535;
/// Maximum size of flow-control windows.
pub const WINDOW_MAX: i64 = (1 << 31) - 1;

/// The number of a stream. Clients use odd numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StreamId(u32);

impl StreamId {
    /// The number in frames that concern the whole connection.
    pub const CONNECTION: Self = Self(0);

    /// Converts the last four bytes of a frame's head, whose first bit is reserved.
    #[must_use]
    pub const fn new(raw: u32) -> Self {
        Self(raw & 0x7fff_ffff)
    }

    pub const fn get(self) -> u32 {
        self.0
    }
}

/// Types of frames (RFC 9113, section 6).
pub mod kind {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const PRIORITY: u8 = 2;
    pub const RST_STREAM: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PUSH_PROMISE: u8 = 5;
    pub const PING: u8 = 6;
    pub const GOAWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
    pub const CONTINUATION: u8 = 9;
}

/// Flags of frames. `ACK` and `END_STREAM` are the same bit in different types of frames.
pub mod flag {
    pub const ACK: u8 = 0x1;
    pub const END_STREAM: u8 = 0x1;
    pub const END_HEADERS: u8 = 0x4;
    pub const PADDED: u8 = 0x8;
    pub const PRIORITY: u8 = 0x20;
}

/// Settings (RFC 9113, section 6.5.2).
pub mod setting {
    pub const HEADER_TABLE_SIZE: u16 = 1;
    pub const ENABLE_PUSH: u16 = 2;
    pub const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub const INITIAL_WINDOW_SIZE: u16 = 4;
    pub const MAX_FRAME_SIZE: u16 = 5;
    pub const MAX_HEADER_LIST_SIZE: u16 = 6;
}

/// The reason for the end of a stream or connection (RFC 9113, section 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum ErrorCode {
    NoError = 0,
    ProtocolError = 1,
    InternalError = 2,
    FlowControlError = 3,
    SettingsTimeout = 4,
    StreamClosed = 5,
    FrameSizeError = 6,
    RefusedStream = 7,
    Cancel = 8,
    CompressionError = 9,
    ConnectError = 10,
    EnhanceYourCalm = 11,
    InadequateSecurity = 12,
    Http11Required = 13,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHead {
    /// Length of the payload, less than 2^24.
    pub length: usize,
    /// One of [`kind`], or an unknown type.
    pub kind: u8,
    /// Bits of [`flag`].
    pub flags: u8,
    pub stream: StreamId,
}

impl FrameHead {
    /// Parses the head at the start of `bytes`. Returns `None` if it isn't complete.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let &[l1, l2, l3, kind, flags, s1, s2, s3, s4] = bytes.first_chunk::<HEAD_BYTES>()?;
        let length = u32::from_be_bytes([0, l1, l2, l3]) as usize;
        Some(Self { length, kind, flags, stream: StreamId::new(u32::from_be_bytes([s1, s2, s3, s4])) })
    }

    pub const fn bytes(self) -> [u8; HEAD_BYTES] {
        let [_, l1, l2, l3] = (self.length as u32).to_be_bytes();
        let [s1, s2, s3, s4] = self.stream.get().to_be_bytes();
        [l1, l2, l3, self.kind, self.flags, s1, s2, s3, s4]
    }

    #[must_use]
    pub const fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

pub fn push(out: &mut Vec<u8>, kind: u8, flags: u8, stream: StreamId, payload: &[u8]) {
    out.extend_from_slice(&FrameHead { length: payload.len(), kind, flags, stream }.bytes());
    out.extend_from_slice(payload);
}

/// Appends a frame whose payload `fill` appends. Returns the length of the payload.
pub fn push_with(out: &mut Vec<u8>, kind: u8, flags: u8, stream: StreamId, fill: impl FnOnce(&mut Vec<u8>)) -> usize {
    let start = out.len();
    out.extend_from_slice(&FrameHead { length: 0, kind, flags, stream }.bytes());
    fill(out);
    let length = out.len() - start - HEAD_BYTES;
    set_length(out, start, length);
    length
}

/// Changes the length in the head of the frame at `start`.
pub fn set_length(out: &mut [u8], start: usize, length: usize) {
    out[start..start + 3].copy_from_slice(&(length as u32).to_be_bytes()[1..]);
}

pub fn push_reset(out: &mut Vec<u8>, stream: StreamId, code: ErrorCode) {
    push(out, kind::RST_STREAM, 0, stream, &(code as u32).to_be_bytes());
}

/// Appends WINDOW_UPDATE. `more` must not be 0.
pub fn push_window(out: &mut Vec<u8>, stream: StreamId, more: u32) {
    push(out, kind::WINDOW_UPDATE, 0, stream, &more.to_be_bytes());
}

/// Appends GOAWAY. Requests with a higher number than `last` weren't processed, so that the client can repeat them elsewhere.
pub fn push_go_away(out: &mut Vec<u8>, last: StreamId, code: ErrorCode, why: &str) {
    push_with(out, kind::GOAWAY, 0, StreamId::CONNECTION, |out| {
        out.extend_from_slice(&last.get().to_be_bytes());
        out.extend_from_slice(&(code as u32).to_be_bytes());
        out.extend_from_slice(why.as_bytes());
    });
}

pub fn push_settings(out: &mut Vec<u8>, settings: &[(u16, u32)]) {
    push_with(out, kind::SETTINGS, 0, StreamId::CONNECTION, |out| {
        for (id, value) in settings {
            out.extend_from_slice(&id.to_be_bytes());
            out.extend_from_slice(&value.to_be_bytes());
        }
    });
}

/// Removes the padding from a payload. Returns `None` if the padding is longer than the payload.
#[must_use]
pub fn unpadded(head: FrameHead, payload: &[u8]) -> Option<&[u8]> {
    if !head.has(flag::PADDED) {
        return Some(payload);
    }
    let (&padding, rest) = payload.split_first()?;
    rest.get(..rest.len().checked_sub(usize::from(padding))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_and_decodes_heads() {
        let head = FrameHead { length: 0x01_02_03, kind: kind::DATA, flags: 0x9, stream: StreamId::new(0x7f00_0001) };
        assert_eq!(head.bytes(), [1, 2, 3, 0, 9, 0x7f, 0, 0, 1]);
        assert_eq!(FrameHead::read(&head.bytes()), Some(head));
        assert_eq!(FrameHead::read(&[1, 2, 3, 0, 9, 0xff, 0, 0, 1]), Some(head), "the reserved bit is ignored");
        assert_eq!(FrameHead::read(&head.bytes()[..8]), None);
    }

    #[test]
    fn removes_padding() {
        let head = |flags| FrameHead { length: 0, kind: kind::DATA, flags, stream: StreamId::new(1) };
        assert_eq!(unpadded(head(0), b"\x02ab"), Some(&b"\x02ab"[..]));
        assert_eq!(unpadded(head(flag::PADDED), b"\x02ab"), Some(&b""[..]));
        assert_eq!(unpadded(head(flag::PADDED), b"\x01ab"), Some(&b"a"[..]));
        assert_eq!(unpadded(head(flag::PADDED), b"\x03ab"), None);
        assert_eq!(unpadded(head(flag::PADDED), b""), None);
    }
}
