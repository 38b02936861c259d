//! The state of the open streams of a connection, and of recently closed ones.

use std::cell::Cell;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use slab::Slab;

use super::byte_queue::ByteQueue;
use super::frame::StreamId;

#[derive(Debug)]
pub(super) struct Http2Stream<T> {
    /// The caller's state for this stream. The box makes streams so small that adding and removing them is cheap.
    pub kept: Box<T>,
    /// Number of bytes that can be sent. It can become negative when the peer reduces its initial window.
    pub window: i64,
    /// Number of received bytes for which no WINDOW_UPDATE was sent.
    pub window_used: u32,
    /// Number of bytes of the body that haven't arrived, if a client has sent `content-length`.
    pub content_left: Option<u64>,
    /// The second in which the stream was opened, or made progress for the last time.
    pub last_progress: u32,
    /// The second in which [`Http2Connection::pump`](super::connection::Http2Connection::pump) requested more data.
    pub continued_in: u32,
    /// The peer has sent END_STREAM.
    pub is_over: bool,
    /// The head of the response was sent by a server, or received by a client.
    pub has_head: bool,
    /// This side is a client, and has sent its whole request.
    pub is_request_sent: bool,
    /// Data that waits for a window. It is boxed because few streams have any.
    pub pending: Option<Box<PendingData>>,
}

impl<T: Default> Http2Stream<T> {
    /// Creates a stream with this send window.
    pub fn new(window: i64, second: u32) -> Self {
        Self {
            kept: Box::default(),
            window,
            window_used: 0,
            content_left: None,
            last_progress: second,
            continued_in: second,
            is_over: false,
            has_head: false,
            is_request_sent: false,
            pending: None,
        }
    }

    /// The data that waits for a window. The caller adds data in this `second`.
    pub fn waiting(&mut self, second: u32) -> &mut PendingData {
        // The timeout for opening a window starts when data begins to wait. It doesn't restart for data that `pump` has
        // requested in this second or the previous one, because a client could then keep a long response in memory forever
        // by reading single bytes.
        if self.pending.is_none() && second.wrapping_sub(self.continued_in) > 1 {
            self.last_progress = second;
        }
        self.pending.get_or_insert_default()
    }

    /// Whether this side is a client that has sent the whole request and received the whole response.
    pub const fn is_done(&self) -> bool {
        self.is_over && self.is_request_sent
    }
}

/// Data that a stream sends when its windows allow this.
#[derive(Debug, Default)]
pub(super) struct PendingData {
    pub data: ByteQueue,
    /// The header block after the data, which ends the stream. If it is empty, an empty DATA frame ends the stream.
    pub trailers: Option<Vec<u8>>,
    /// The caller has more data, and provides it when the stream can send it.
    pub has_more: bool,
    /// The stream is in the queue of the connection.
    pub is_queued: bool,
}

/// The open streams of a connection.
#[derive(Debug)]
pub(super) struct StreamTable<T> {
    all: Slab<(StreamId, Http2Stream<T>)>,
    /// The index in `all` by stream ID.
    indexes: HashMap<StreamId, usize, FixedState>,
    /// ID and index of the stream that was looked up last. Most requests arrive in one piece and are answered
    /// immediately, so the next lookup is usually for the same stream.
    last: Cell<Option<(StreamId, usize)>>,
}

impl<T> StreamTable<T> {
    pub fn new() -> Self {
        Self { all: Slab::new(), indexes: HashMap::default(), last: Cell::default() }
    }

    #[inline]
    fn index(&self, id: StreamId) -> Option<usize> {
        if let Some((last, index)) = self.last.get()
            && last == id
        {
            return Some(index);
        }
        let index = *self.indexes.get(&id)?;
        self.last.set(Some((id, index)));
        Some(index)
    }

    #[inline]
    pub fn get(&self, id: StreamId) -> Option<&Http2Stream<T>> {
        Some(&self.all.get(self.index(id)?)?.1)
    }

    #[inline]
    pub fn get_mut(&mut self, id: StreamId) -> Option<&mut Http2Stream<T>> {
        let index = self.index(id)?;
        Some(&mut self.all.get_mut(index)?.1)
    }

    /// Adds a stream with a new ID.
    pub fn insert(&mut self, id: StreamId, stream: Http2Stream<T>) {
        let index = self.all.insert((id, stream));
        self.indexes.insert(id, index);
        self.last.set(Some((id, index)));
    }

    pub fn remove(&mut self, id: StreamId) -> Option<Http2Stream<T>> {
        let index = self.indexes.remove(&id)?;
        self.last.set(None);
        Some(self.all.remove(index).1)
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (StreamId, &Http2Stream<T>)> {
        self.all.iter().map(|(_, (id, stream))| (*id, stream))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (StreamId, &mut Http2Stream<T>)> {
        self.all.iter_mut().map(|(_, (id, stream))| (*id, stream))
    }
}

/// The last closed streams, and whether this side has reset them. Frames on a reset stream are ignored, because the peer may
/// have sent them before the reset arrived. A client's headers and data on the other streams of this list are an error.
#[derive(Debug, Default)]
pub(super) struct ClosedStreams {
    last: [Option<(StreamId, bool)>; 32],
    next: usize,
}

impl ClosedStreams {
    pub fn add(&mut self, stream: StreamId, was_reset: bool) {
        self.last[self.next] = Some((stream, was_reset));
        self.next = (self.next + 1) % self.last.len();
    }

    /// Whether this side has reset the stream. Returns `None` if the stream isn't one of the last closed ones.
    pub fn was_reset(&self, stream: StreamId) -> Option<bool> {
        self.last.iter().flatten().find(|(id, _)| *id == stream).map(|(_, was_reset)| *was_reset)
    }
}
