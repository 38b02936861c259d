//! A connection's account with the [`Pool`] for requests, which counts incomplete requests and requests that wait.
//!
//! Data that has arrived always counts. The connection asks before it processes more ([`RequestAccount::may_receive`]), so a full
//! pool slows clients down through the flow control of TCP. A body counts as it arrives, because announcing it costs nothing.

use std::cell::Cell;
use std::ops::Deref;
use std::rc::Rc;

#[cfg(doc)]
use super::pool::Pool;
use super::pool::{Grant, Share};
use super::reservation::{Account, LimitedAccount, NoRoom, Reservation};

/// Input buffers up to this size don't count, so that large bodies can't block small requests. If small buffers take too much
/// memory, `eviction.rs` closes connections.
pub const FREE_BYTES: usize = 64 << 10;
/// Minimum limit for the requests of a connection. Waiting doesn't help above this limit, because the rest of each request
/// arrives between parts of the others.
const ACCOUNT_BYTES_MIN: usize = 32 << 20;
/// Number of messages of the maximum size that can be received at the same time.
const LARGEST_MESSAGES: usize = 4;
/// Number of long messages that a process decompresses at the same time. Their size isn't known before, so without this limit the
/// threads could fill the memory before the event loop runs again.
pub const DECOMPRESSIONS_MAX: usize = 4;

pub type RequestMemory = Reservation<RequestAccount>;

/// The requests of one connection.
pub struct RequestAccount {
    /// The part that counts in the pool. While an HTTP/1 request is incomplete, it is the size of the input buffer.
    pub share: Rc<Share>,
    bytes: Cell<usize>,
    bytes_max: usize,
    /// The size of the share when the connection got the overdraft, while it has it.
    overdrawn_from: Cell<Option<usize>>,
}

impl RequestAccount {
    pub fn new(share: Rc<Share>, message_bytes_max: usize) -> Rc<Self> {
        let pool_bytes = usize::try_from(share.pool().bytes_max()).unwrap_or(usize::MAX);
        let bytes_max = message_bytes_max.saturating_mul(LARGEST_MESSAGES).max(pool_bytes).max(ACCOUNT_BYTES_MIN);
        Rc::new(Self { share, bytes: Cell::new(0), bytes_max, overdrawn_from: Cell::new(None) })
    }

    /// Whether the connection may process more input. Otherwise, it is woken when it is its turn. Small requests never wait.
    #[inline]
    pub fn may_receive(&self) -> bool {
        if self.share.bytes() == 0 || self.overdrawn_from.get().is_some() {
            return true;
        }
        let grant = self.share.take_turn();
        self.overdrawn_from.set((grant == Some(Grant::Overdraft)).then(|| self.share.bytes()));
        grant.is_some()
    }

    /// Makes the input buffer count in the pool instead of the reservations.
    #[inline]
    pub fn count_input(&self, bytes: usize) {
        let (before, now) = (self.share.bytes(), if bytes > FREE_BYTES { bytes } else { 0 });
        self.share.resize(now);
        if now >= before {
            return self.share.note_progress(now - before);
        }

        // A request is complete. With HTTP/2, the overdraft has also let others begin, which must not pile up without a limit.
        self.share.note_work();
        let pool = self.share.pool();
        if self.overdrawn_from.get().is_some_and(|from| now <= from || pool.bytes() / 2 <= pool.bytes_max()) {
            self.overdrawn_from.set(None);
            self.share.return_overdraft();
        }
    }

    /// The sum of the reservations.
    pub const fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Makes only the reservations count in the pool, and no longer the input buffer.
    pub fn recount(&self) {
        self.count_input(self.bytes.get());
    }

    /// Resizes a reservation that is only created when it is needed, because most calls need none.
    pub fn try_resize(self: &Rc<Self>, memory: &mut Option<RequestMemory>, bytes: usize) -> Result<(), NoRoom> {
        memory.get_or_insert_with(|| Reservation::empty(self)).try_resize(bytes)
    }
}

impl Account for RequestAccount {
    fn count(&self, before: usize, now: usize) {
        self.bytes.set(self.bytes.get() - before + now);
        self.recount();
    }
}

impl LimitedAccount for RequestAccount {
    fn try_count(&self, before: usize, now: usize) -> Result<(), NoRoom> {
        if now > before && self.bytes.get() - before + now > self.bytes_max {
            return Err(NoRoom);
        }
        self.count(before, now);
        Ok(())
    }
}

/// A copy of a request's message, which is served later.
pub struct KeptMessage {
    bytes: Box<[u8]>,
    _memory: RequestMemory,
}

impl KeptMessage {
    /// Copies a message if the limits permit it.
    pub fn new(account: &Rc<RequestAccount>, message: &[u8]) -> Result<Self, NoRoom> {
        Ok(Self { _memory: Reservation::try_new(account, message.len())?, bytes: message.into() })
    }

    pub fn empty(account: &Rc<RequestAccount>) -> Self {
        Self { bytes: Box::default(), _memory: Reservation::empty(account) }
    }

    /// Releases the reservation, so that the request doesn't count twice if it has to wait again.
    pub fn into_bytes(self) -> Box<[u8]> {
        self.bytes
    }
}

impl Deref for KeptMessage {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::shell::memory::pool::Pool;
    use crate::shell::net::turns::ClientNetwork;

    fn account(pool: &Rc<Pool>) -> Rc<RequestAccount> {
        RequestAccount::new(Share::new(pool, ClientNetwork::default(), Waker::noop().clone()), 1 << 20)
    }

    #[test]
    fn incomplete_bodies_that_fill_the_pool_are_completed_in_turn() {
        let pool = Pool::new(1 << 20);
        let [first, second, small] = [(); 3].map(|()| account(&pool));
        first.count_input(600 << 10);
        second.count_input(600 << 10);
        small.count_input(FREE_BYTES);
        assert_eq!([&first, &second, &small].map(|account| account.may_receive()), [true, false, true]);

        first.count_input(10 << 20);
        assert!(first.may_receive() && !second.may_receive());
        let _waiting = KeptMessage::new(&first, &vec![7; 600 << 10]).expect("the connection has room");
        first.share.settle(true);
        assert!(!first.may_receive() && second.may_receive());
    }

    #[test]
    fn a_reservation_keeps_its_size_at_the_limit_of_the_connection() {
        let pool = Pool::new(1 << 20);
        let account = account(&pool);
        let mut reservation =
            Reservation::try_new(&account, ACCOUNT_BYTES_MIN).expect("one connection may exceed the pool");
        assert_eq!(reservation.try_resize(ACCOUNT_BYTES_MIN + 1), Err(NoRoom));
        assert_eq!((reservation.bytes(), account.bytes()), (ACCOUNT_BYTES_MIN, ACCOUNT_BYTES_MIN));

        assert_eq!(reservation.try_resize(100 << 10), Ok(()));
        assert_eq!(pool.bytes(), 100 << 10);
    }
}
