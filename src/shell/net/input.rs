//! The input buffer of a client's connection to a member or a proxy.

use std::ops::Range;

use crate::shell::memory::bodies::{BudgetShare, room_for_body};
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

    /// Prepares for the rest of an incomplete request, whose expected size is `total`. Returns false if the input
    /// doesn't fit into the memory limit for request bodies, which all connections of a proxy share (`memory/bodies.rs`).
    pub fn expect_rest(&mut self, reader: &mut RequestReader, share: &BudgetShare, total: Option<usize>) -> bool {
        self.remove_framing(reader);
        let before = share.counted();
        if !share.try_resize(self.len()) {
            return false;
        }
        self.prepare_for_rest(share.counted() < before, total);
        true
    }

    /// Removes the framing of a chunked body.
    pub fn remove_framing(&mut self, reader: &mut RequestReader) {
        let slack = reader.slack();
        if !slack.is_empty() {
            let Range { start, end } = self.unread;
            self.buffer.copy_within(start + slack.end..end, start + slack.start);
            self.unread.end -= slack.len();
            reader.compacted();
        }
    }

    /// Sizes the buffer for a request of `total` bytes. `was_larger` tells that it has contained a large request, whose
    /// memory no longer counts.
    pub fn prepare_for_rest(&mut self, was_larger: bool, total: Option<usize>) {
        if was_larger && !self.is_shared {
            *self = Self::new(self.unread().to_vec());
        }
        if let Some(total) = total {
            self.reserve(room_for_body(total, self.len()));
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
    use super::*;
    use crate::shell::memory::bodies::Bodies;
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
        let (bodies, length) = (Bodies::new(10 << 20), 1 << 20);
        let share = BudgetShare::new(&bodies, ClientNetwork::default());
        let (mut input, mut reader) = (Input::default(), RequestReader::new());
        input.extend(format!("PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n").as_bytes());
        input.extend(&vec![b'a'; length - 1]);
        let action = reader.next(input.unread(), &Limits::default());
        let ReaderAction::NeedMore { total, .. } = action else { panic!("the body is incomplete") };
        assert!(input.expect_rest(&mut reader, &share, total));
        assert!(share.counted() >= length);
        input.extend(b"aGET /");
        assert!(matches!(reader.next(input.unread(), &Limits::default()), ReaderAction::Request(_)));
        input.advance(reader.served());
        assert_eq!(input.unread(), b"GET /");
        assert!(matches!(reader.next(input.unread(), &Limits::default()), ReaderAction::NeedMore { .. }));
        assert!(input.expect_rest(&mut reader, &share, None));
        assert_eq!((share.counted(), input.unread()), (0, &b"GET /"[..]));
        assert!(input.buffer.capacity() < 1000);
    }
}
