//! A connection's account with the [`Pool`] for responses.
//!
//! A response counts with the bytes that it buffers, not with its length: keys and values that it shares with the store are
//! free. A service asks before it buffers more than [`RESPONSE_FREE_BYTES`], and waits if it isn't the connection's turn.

use std::cell::Cell;
use std::rc::Rc;

#[cfg(doc)]
use super::pool::Pool;
use super::pool::{Grant, Share};
use super::reservation::{Account, Reservation};

/// Buffered responses are sent when they reach this size, even if more requests are available.
pub const OUT_HIGH_BYTES: usize = 64 << 10;
/// This many bytes of a connection's responses don't count, because each connection has an output buffer of this size
/// anyway.
pub const RESPONSE_FREE_BYTES: usize = OUT_HIGH_BYTES;

/// The responses of one connection.
pub struct ResponseAccount {
    pub share: Rc<Share>,
    /// The sum of the reservations, which are responses in progress.
    reserved: Cell<usize>,
    /// Data that waits for the client's HTTP/2 flow-control windows.
    waiting: Cell<usize>,
    /// Data that the socket hasn't accepted.
    unsent: Cell<usize>,
    /// The connection joins the line when its client has read the earlier responses.
    wants_turn: Cell<bool>,
}

impl ResponseAccount {
    pub fn new(share: Rc<Share>) -> Rc<Self> {
        let (reserved, waiting, unsent, wants_turn) = Default::default();
        Rc::new(Self { share, reserved, waiting, unsent, wants_turn })
    }

    /// The sum of the reservations.
    pub const fn reserved_bytes(&self) -> usize {
        self.reserved.get()
    }

    /// Sets the size of the data that waits for the client's HTTP/2 flow-control windows.
    #[inline]
    pub fn set_waiting(&self, bytes: usize) {
        if self.waiting.replace(bytes) != bytes {
            self.recount();
        }
    }

    /// Records that the socket has accepted `sent` bytes of the output and not `unsent` bytes, and passes the turn on.
    #[inline]
    pub fn settle(&self, sent: usize, unsent: usize) {
        if self.unsent.replace(unsent) != unsent {
            self.recount();
        }
        self.share.note_progress(sent);

        let is_drained = self.is_drained();
        if is_drained && self.wants_turn.take() {
            self.share.join_line();
        }
        self.share.settle(is_drained);
    }

    /// Releases the buffers and the turn of a closed connection.
    pub fn close(&self) {
        self.waiting.set(0);
        self.unsent.set(0);
        self.recount();
        self.share.close();
    }

    /// Whether a call may ask for memory now. Otherwise, the connection is woken when it is its turn.
    pub fn has_turn(&self) -> bool {
        self.may_ask() && self.share.has_turn()
    }

    /// Whether `bytes` may be written to the connection now. Otherwise, the connection is woken when it is its turn.
    #[inline]
    pub fn admits(&self, bytes: usize) -> bool {
        bytes <= RESPONSE_FREE_BYTES
            || self.take_turn().inspect(|grant| self.end_turn(*grant == Grant::Overdraft)).is_some()
    }

    fn take_turn(&self) -> Option<Grant> {
        if self.may_ask() { self.share.take_turn() } else { None }
    }

    fn end_turn(&self, has_overdraft: bool) {
        if has_overdraft {
            self.share.return_overdraft();
        }
    }

    /// Only clients that read get the overdraft.
    fn may_ask(&self) -> bool {
        let may_ask = self.share.pool().has_room() || self.is_drained();
        self.wants_turn.set(self.wants_turn.get() || !may_ask);
        may_ask
    }

    const fn is_drained(&self) -> bool {
        self.waiting.get() <= RESPONSE_FREE_BYTES && self.unsent.get() <= RESPONSE_FREE_BYTES
    }

    fn recount(&self) {
        let in_progress = (self.reserved.get() + self.waiting.get()).saturating_sub(RESPONSE_FREE_BYTES);
        self.share.resize(in_progress + self.unsent.get().saturating_sub(RESPONSE_FREE_BYTES));
    }
}

impl Account for ResponseAccount {
    fn count(&self, before: usize, now: usize) {
        self.reserved.set(self.reserved.get() - before + now);
        self.recount();
    }
}

/// The buffer of one response. Once it has the overdraft, it keeps it until it is empty.
pub struct ResponseMemory {
    reservation: Reservation<ResponseAccount>,
    has_overdraft: bool,
}

impl ResponseMemory {
    /// Reserves memory regardless of the limit, for data that exists already.
    pub fn new(account: &Rc<ResponseAccount>, bytes: usize) -> Self {
        Self { reservation: Reservation::new(account, bytes), has_overdraft: false }
    }

    pub const fn bytes(&self) -> usize {
        self.reservation.bytes()
    }

    /// Changes the size regardless of the limit.
    #[inline]
    pub fn resize(&mut self, bytes: usize) {
        self.reservation.resize(bytes);
        if bytes == 0 {
            self.reservation.account().end_turn(std::mem::take(&mut self.has_overdraft));
        }
    }

    /// Grows to at least `bytes`. After false, the connection is woken when it is its turn.
    #[must_use]
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes() {
            return true;
        }
        if bytes > RESPONSE_FREE_BYTES && !self.has_overdraft {
            let Some(grant) = self.reservation.account().take_turn() else { return false };
            self.has_overdraft = grant == Grant::Overdraft;
        }
        self.reservation.resize(bytes);
        true
    }

    /// [`ResponseAccount::admits`] for a part of this response.
    #[inline]
    pub fn admits(&self, bytes: usize) -> bool {
        self.has_overdraft || self.reservation.account().admits(bytes)
    }
}

impl Drop for ResponseMemory {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::shell::memory::pool::Pool;
    use crate::shell::net::turns::ClientNetwork;

    const LARGE: usize = 1 << 20;

    fn account(pool: &Rc<Pool>) -> Rc<ResponseAccount> {
        ResponseAccount::new(Share::new(pool, ClientNetwork::default(), Waker::noop().clone()))
    }

    #[test]
    fn an_account_counts_what_exceeds_its_buffers_until_it_is_dropped() {
        let pool = Pool::new(1);
        let account = account(&pool);
        let response = ResponseMemory::new(&account, RESPONSE_FREE_BYTES);
        account.settle(0, RESPONSE_FREE_BYTES);
        assert_eq!(pool.bytes(), 0);

        account.set_waiting(10);
        account.settle(0, RESPONSE_FREE_BYTES + 5);
        assert_eq!(pool.bytes(), 15);

        drop(response);
        assert_eq!(pool.bytes(), 5);
        drop(account);
        assert_eq!(pool.bytes(), 0);
    }

    #[test]
    fn clients_that_read_take_turns_while_another_one_fills_the_pool() {
        let pool = Pool::new(1000);
        let [unread, first, second] = [(); 3].map(|()| account(&pool));
        unread.settle(0, LARGE);
        assert!(!unread.admits(LARGE) && unread.admits(RESPONSE_FREE_BYTES));

        let mut response = ResponseMemory::new(&first, 0);
        assert!(response.grow_to(LARGE) && !second.admits(LARGE));
        assert!(response.grow_to(2 * LARGE) && response.admits(LARGE), "a response that has begun is completed");
        assert!(!first.admits(LARGE), "the overdraft is for one response");

        drop(response);
        first.settle(0, 2 * LARGE);
        assert!(!second.admits(LARGE));
        first.settle(2 * LARGE, 0);
        assert!(!first.admits(LARGE) && second.admits(LARGE));
    }
}
