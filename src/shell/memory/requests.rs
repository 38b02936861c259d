//! A connection's account with the pool for requests ([`Bodies`]).
//!
//! It counts incomplete requests, requests that wait, and what remains of a request while its call lasts, such as a watch.

use std::cell::Cell;
use std::ops::Deref;
use std::rc::Rc;

use super::bodies::{Bodies, BudgetShare};
use super::reservation::{Account, LimitedAccount, NoRoom, Reservation};
use crate::shell::net::turns::ClientNetwork;

/// Minimum limit for the requests and watches of a connection. It suffices for 100,000 watches.
const ACCOUNT_BYTES_MIN: usize = 32 << 20;
/// Number of messages of the maximum size that can be received at the same time.
const LARGEST_MESSAGES: usize = 4;

pub type RequestMemory = Reservation<RequestAccount>;

/// The requests of one connection.
pub struct RequestAccount {
    /// The part that counts in the pool. While an HTTP/1 request is incomplete, it is the size of the input buffer.
    pub share: BudgetShare,
    bytes: Cell<usize>,
    bytes_max: usize,
}

impl RequestAccount {
    pub fn new(pool: &Rc<Bodies>, whose: ClientNetwork, message_bytes_max: usize) -> Rc<Self> {
        let pool_bytes = usize::try_from(pool.bytes_max()).unwrap_or(usize::MAX);
        let bytes_max = message_bytes_max.saturating_mul(LARGEST_MESSAGES).max(pool_bytes).max(ACCOUNT_BYTES_MIN);
        Rc::new(Self { share: BudgetShare::new(pool, whose), bytes: Cell::new(0), bytes_max })
    }

    /// The sum of the reservations.
    pub const fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Makes only the reservations count in the pool, and no longer the input buffer.
    pub fn recount(&self) {
        self.share.try_resize(self.bytes.get());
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
        let total = self.bytes.get() - before + now;
        if (now > before && total > self.bytes_max) || !self.share.try_resize(total) {
            return Err(NoRoom);
        }
        self.bytes.set(total);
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
    use super::*;

    fn account(pool: &Rc<Bodies>) -> Rc<RequestAccount> {
        RequestAccount::new(pool, ClientNetwork::default(), 1 << 20)
    }

    #[test]
    fn a_dropped_reservation_makes_room_for_another_connection() {
        let pool = Bodies::new(1 << 20);
        let (first, second) = (account(&pool), account(&pool));
        let message = KeptMessage::new(&first, &vec![7; 700 << 10]).expect("the pool is empty");
        assert_eq!(Reservation::try_new(&second, 700 << 10).err(), Some(NoRoom));
        assert_eq!((first.bytes(), second.bytes(), pool.bytes()), (700 << 10, 0, 700 << 10));

        assert_eq!(message.into_bytes().len(), 700 << 10);
        let reservation = Reservation::try_new(&second, 700 << 10).expect("the pool is empty again");
        assert_eq!((first.bytes(), pool.bytes()), (0, 700 << 10));

        drop(reservation);
        assert_eq!((second.bytes(), pool.bytes()), (0, 0));
    }

    #[test]
    fn a_reservation_keeps_its_size_at_the_limit_of_the_connection() {
        let pool = Bodies::new(1 << 20);
        let account = account(&pool);
        let mut reservation =
            Reservation::try_new(&account, ACCOUNT_BYTES_MIN).expect("one connection may exceed the pool");
        assert_eq!(reservation.try_resize(ACCOUNT_BYTES_MIN + 1), Err(NoRoom));
        assert_eq!((reservation.bytes(), account.bytes()), (ACCOUNT_BYTES_MIN, ACCOUNT_BYTES_MIN));

        assert_eq!(reservation.try_resize(100 << 10), Ok(()));
        assert_eq!(pool.bytes(), 100 << 10);
    }
}
