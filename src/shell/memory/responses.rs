//! The pool for responses that clients haven't read yet, and a connection's account with it.
//!
//! A reservation never fails, because a response that has begun must be completed. Services ask
//! [`MemoryLimits::response_bytes_max`](super::limits::MemoryLimits::response_bytes_max) before they begin a large one.

use std::cell::Cell;
use std::rc::Rc;

use super::bodies::OUT_HIGH_BYTES;
use super::reservation::{Account, Reservation};

/// This many bytes of a connection's responses don't count, because each connection has an output buffer of this size
/// anyway.
pub const RESPONSE_FREE_BYTES: usize = OUT_HIGH_BYTES;

pub type ResponseMemory = Reservation<ResponseAccount>;

/// A sum of bytes for all connections, whose users check the limit themselves.
#[derive(Default)]
pub struct Pool {
    bytes: Cell<u64>,
}

impl Pool {
    #[inline]
    pub const fn bytes(&self) -> u64 {
        self.bytes.get()
    }
}

impl Account for Pool {
    fn count(&self, before: usize, now: usize) {
        self.bytes.set(self.bytes.get() - before as u64 + now as u64);
    }
}

/// The responses of one connection.
pub struct ResponseAccount {
    pool: Rc<Pool>,
    /// The sum of the reservations, which are responses in progress.
    reserved: Cell<usize>,
    /// Data that waits for the client's HTTP/2 flow-control windows.
    waiting: Cell<usize>,
    /// Data that the socket hasn't accepted.
    unsent: Cell<usize>,
    /// The part of all three that counts in the pool.
    counted: Cell<usize>,
}

impl ResponseAccount {
    pub fn new(pool: &Rc<Pool>) -> Rc<Self> {
        let (reserved, waiting, unsent, counted) = Default::default();
        Rc::new(Self { pool: Rc::clone(pool), reserved, waiting, unsent, counted })
    }

    /// The sum of the reservations.
    pub const fn reserved_bytes(&self) -> usize {
        self.reserved.get()
    }

    /// The bytes that count in the pool.
    pub const fn counted_bytes(&self) -> usize {
        self.counted.get()
    }

    /// Sets the size of the data that waits for the client's HTTP/2 flow-control windows.
    #[inline]
    pub fn set_waiting(&self, bytes: usize) {
        if self.waiting.replace(bytes) != bytes {
            self.recount();
        }
    }

    /// Sets the size of the data that the socket hasn't accepted.
    #[inline]
    pub fn set_unsent(&self, bytes: usize) {
        if self.unsent.replace(bytes) != bytes {
            self.recount();
        }
    }

    fn recount(&self) {
        let in_progress = (self.reserved.get() + self.waiting.get()).saturating_sub(RESPONSE_FREE_BYTES);
        let now = in_progress + self.unsent.get().saturating_sub(RESPONSE_FREE_BYTES);
        self.pool.count(self.counted.replace(now), now);
    }
}

impl Account for ResponseAccount {
    fn count(&self, before: usize, now: usize) {
        self.reserved.set(self.reserved.get() - before + now);
        self.recount();
    }
}

impl Drop for ResponseAccount {
    fn drop(&mut self) {
        self.pool.count(self.counted.get(), 0);
    }
}

#[test]
fn an_account_counts_what_exceeds_its_buffers_until_it_is_dropped() {
    let pool = Rc::<Pool>::default();
    let account = ResponseAccount::new(&pool);
    let response = Reservation::new(&account, RESPONSE_FREE_BYTES);
    account.set_unsent(RESPONSE_FREE_BYTES);
    assert_eq!(pool.bytes(), 0);

    account.set_waiting(10);
    account.set_unsent(RESPONSE_FREE_BYTES + 5);
    assert_eq!(pool.bytes(), 15);

    drop(response);
    assert_eq!(pool.bytes(), 5);
    drop(account);
    assert_eq!(pool.bytes(), 0);
}
