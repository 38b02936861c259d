//! The input buffer of a client's connection to a member or a proxy.

use std::ops::Range;

use crate::shell::memory::requests::{FREE_BYTES, RequestAccount};
use crate::wire::http_body::RequestReader;

/// Received bytes that were not processed yet.
///
/// Most input is processed immediately, in a buffer that all connections share. The rest is copied to a buffer of the
/// connection.
#[derive(Default)]
pub struct Input {
    buffer: Vec<u8>,
    /// The part of `buffer` that wasn't processed.
    unread: Range<usize>,
    /// Whether `buffer` is the buffer that all connections share.
    is_shared: bool,
    /// The capacity that [`Input::return_buffer`] reserves for the unprocessed bytes and the rest of their request.
    expected: usize,
}

impl Input {
    #[must_use]
    pub fn new(received: Vec<u8>) -> Self {
        Self { unread: 0..received.len(), buffer: received, ..Self::default() }
    }

    /// Uses the first `length` bytes of the shared buffer, until [`Input::return_buffer`] is called.
    #[must_use]
    pub fn shared(buffer: Vec<u8>, length: usize) -> Self {
        Self { buffer, unread: 0..length, is_shared: true, expected: 0 }
    }

    /// Returns the shared buffer if it is in use, after copying the unprocessed bytes to a buffer of the connection.
    pub fn return_buffer(&mut self) -> Option<Vec<u8>> {
        if !self.is_shared {
            return None;
        }
        let mut rest = Vec::new();
        if !self.is_empty() {
            rest.reserve_exact(self.len().max(self.expected));
            rest.extend_from_slice(self.unread());
        }
        Some(std::mem::replace(self, Self::new(rest)).buffer)
    }

    pub fn unread(&self) -> &[u8] {
        &self.buffer[self.unread.clone()]
    }

    pub fn unread_mut(&mut self) -> &mut [u8] {
        &mut self.buffer[self.unread.clone()]
    }

    pub fn len(&self) -> usize {
        self.unread.len()
    }

    /// Size of the buffer.
    pub fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    pub fn is_empty(&self) -> bool {
        self.unread.is_empty()
    }

    /// Marks the first `count` bytes as processed.
    pub fn advance(&mut self, count: usize) {
        self.unread.start += count;
        if self.is_empty() && !self.is_shared {
            *self = Self::default();
        }
    }

    pub fn extend(&mut self, bytes: &[u8]) {
        self.remove_processed();
        self.buffer.extend_from_slice(bytes);
        self.unread.end += bytes.len();
    }

    fn remove_processed(&mut self) {
        self.buffer.truncate(self.unread.end);
        self.buffer.drain(..self.unread.start);
        self.unread = 0..self.buffer.len();
    }

    /// Removes the first `length` bytes, and returns them in the buffer in which they have arrived.
    pub fn take(&mut self, length: usize) -> Vec<u8> {
        self.remove_processed();
        let rest = self.buffer.split_off(length);
        std::mem::replace(self, Self::new(rest)).buffer
    }

    /// Counts an incomplete request in the connection's account, and prepares for its rest. `total` is its expected size.
    pub fn expect_rest(&mut self, reader: &mut RequestReader, requests: &RequestAccount, total: Option<usize>) {
        let before = requests.share.bytes();
        self.remove_framing(reader);
        requests.count_input(self.len());

        // The buffer has contained a large request, whose memory no longer counts.
        if requests.share.bytes() < before && !self.is_shared {
            *self = Self::new(self.unread().to_vec());
        }
        // The announced size may be wrong, so a buffer that counts at most doubles.
        if let Some(total) = total {
            self.reserve(total.saturating_sub(self.len()).min(self.len().max(FREE_BYTES)));
        }
    }

    /// Removes the framing of a chunked body.
    fn remove_framing(&mut self, reader: &mut RequestReader) {
        let slack = reader.slack();
        if !slack.is_empty() {
            let Range { start, end } = self.unread;
            self.buffer.copy_within(start + slack.end..end, start + slack.start);
            self.unread.end -= slack.len();
            reader.compacted();
        }
    }

    /// Reserves memory for further bytes.
    fn reserve(&mut self, additional: usize) {
        self.expected = self.len() + additional;
        if !self.is_shared {
            self.remove_processed();
            self.buffer.reserve(additional);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::shell::memory::pool::{Pool, Share};
    use crate::shell::net::turns::ClientNetwork;
    use crate::wire::http_body::ReaderAction;
    use crate::wire::http_request::Limits;

    #[test]
    fn unprocessed_bytes_stay_in_order() {
        let mut input = Input::shared(b"abcdef----".to_vec(), 6);
        input.advance(2);
        input.reserve(100);
        assert_eq!(input.return_buffer().map(|buffer| buffer.len()), Some(10));
        assert_eq!(input.return_buffer(), None);
        assert_eq!(input.unread(), b"cdef");
        input.extend(b"gh");
        input.advance(1);
        input.reserve(100);
        input.extend(b"i");
        assert_eq!((input.unread(), input.len()), (&b"defghi"[..], 6));
        assert_eq!(input.take(4), b"defg");
        assert_eq!(input.unread(), b"hi");
    }

    #[test]
    fn a_large_request_leaves_no_large_buffer_behind() {
        let (pool, length) = (Pool::new(10 << 20), 1 << 20);
        let requests = RequestAccount::new(Share::new(&pool, ClientNetwork::default(), Waker::noop().clone()), 0);
        let (mut input, mut reader) = (Input::default(), RequestReader::new());
        input.extend(format!("PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n").as_bytes());
        input.extend(&vec![b'a'; length - 1]);
        let action = reader.next(input.unread(), &Limits::default());
        let ReaderAction::NeedMore { total, .. } = action else { panic!("the body is incomplete") };
        input.expect_rest(&mut reader, &requests, total);
        assert!(requests.share.bytes() >= length);
        input.extend(b"aGET /");
        assert!(matches!(reader.next(input.unread(), &Limits::default()), ReaderAction::Request(_)));
        input.advance(reader.served());
        assert_eq!(input.unread(), b"GET /");
        assert!(matches!(reader.next(input.unread(), &Limits::default()), ReaderAction::NeedMore { .. }));
        input.expect_rest(&mut reader, &requests, None);
        assert_eq!((requests.share.bytes(), input.unread()), (0, &b"GET /"[..]));
        assert!(input.buffer.capacity() < 1000);
    }
}
