//! Lets connections that are ready together share system calls: one receives their first bytes, and one sends their short outputs.

use std::os::fd::AsFd as _;

use super::ready;
use super::state::{Buffers, Connection, READ_BYTES};
use crate::shell::host::ring::batch::{SOCKETS_MAX, SocketRing};

/// The part of the buffer for received data that each connection of a batch gets.
const RECEIVED_BYTES_MAX: usize = READ_BYTES / SOCKETS_MAX;
/// Longer output is sent at once, because its bytes cost more than the system call.
const SENT_BYTES_MAX: usize = 8 << 10;

#[derive(Default)]
pub(super) struct Batches {
    /// Served connections whose output is sent together.
    #[expect(clippy::vec_box, reason = "the connections return to their slots")]
    waiting: Vec<Box<Connection>>,
    ring: SocketRing,
}

impl Batches {
    /// Receives for those of the next `count` ready connections that will read. `connections` has them by their slots.
    pub(super) fn receive(&mut self, count: usize, connections: &[Option<Box<Connection>>], buffers: &mut Buffers) {
        if count < 2 || !self.ring.is_available() {
            return;
        }

        // A reused slot can be in the list twice.
        let mut slots = ready::first(count);
        slots.sort_unstable();
        slots.dedup();
        let sockets: Vec<_> = slots
            .into_iter()
            .filter_map(|slot| connections.get(slot as usize)?.as_deref())
            .filter(|connection| connection.will_read())
            .map(|connection| connection.stream.socket())
            .filter(|socket| socket.may_receive_ahead())
            .collect();

        let input = buffers.input();
        let parts = input.chunks_mut(RECEIVED_BYTES_MAX);
        let lengths = self.ring.receive(sockets.iter().map(|socket| socket.as_fd()).zip(parts));
        for ((socket, part), length) in sockets.iter().zip(input.chunks(RECEIVED_BYTES_MAX)).zip(lengths) {
            socket.add_received(&part[..length], part.len());
        }
    }

    /// Whether a connection's output should wait for that of others.
    pub(super) fn takes(&self, out: &[u8]) -> bool {
        let has_others = !self.waiting.is_empty() || ready::len() > 0;
        has_others && self.ring.is_available() && (1..=SENT_BYTES_MAX).contains(&out.len())
    }

    /// Adds a connection after [`Connection::begin_batched_send`].
    pub(super) fn add(&mut self, connection: Box<Connection>) {
        self.waiting.push(connection);
    }

    /// Returns the waiting connections, each with the number of bytes that its socket has accepted.
    pub(super) fn send(&mut self) -> impl Iterator<Item = (Box<Connection>, usize)> {
        let sends = self.waiting.iter_mut().map(|connection| connection.batched_send());
        let sent = (sends.len() > 0).then(|| self.ring.send(sends));
        self.waiting.drain(..).zip(sent.into_iter().flatten())
    }
}
