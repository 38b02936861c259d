//! Memory that is counted for as long as a value exists.
//!
//! A *pool* has a limit for all connections together. Each connection has an [`Account`] with the pool, and each buffer has a
//! [`Reservation`] in the account. The reservation is a field beside the buffer, so both are dropped together on every path,
//! including errors and panics.

use std::cell::Cell;
use std::rc::Rc;

/// The part of a pool that one connection uses.
pub trait Account {
    /// Changes the size of one reservation, regardless of the limits. All releases pass through this function.
    fn count(&self, before: usize, now: usize);
}

/// An account whose limits can prevent the growth of a reservation.
pub trait LimitedAccount: Account {
    /// Like [`Account::count`], but changes nothing if a limit doesn't permit the new size.
    fn try_count(&self, before: usize, now: usize) -> Result<(), NoRoom>;
}

/// A sum of bytes for all connections.
#[derive(Default)]
pub struct Total(Cell<u64>);

impl Total {
    pub const fn bytes(&self) -> u64 {
        self.0.get()
    }
}

impl Account for Total {
    fn count(&self, before: usize, now: usize) {
        self.0.set(self.0.get() - before as u64 + now as u64);
    }
}

/// A limit doesn't permit a reservation now. A later attempt can succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoRoom;

/// Bytes that count in an account until this value is dropped.
#[must_use = "the memory is released when the reservation is dropped"]
pub struct Reservation<A: Account> {
    account: Rc<A>,
    bytes: usize,
}

impl<A: Account> Reservation<A> {
    pub fn empty(account: &Rc<A>) -> Self {
        Self { account: Rc::clone(account), bytes: 0 }
    }

    /// Reserves memory regardless of the limits, for data that exists already.
    pub fn new(account: &Rc<A>, bytes: usize) -> Self {
        let mut reservation = Self::empty(account);
        reservation.resize(bytes);
        reservation
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn account(&self) -> &A {
        &self.account
    }

    /// Changes the size regardless of the limits.
    pub fn resize(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.account.count(std::mem::replace(&mut self.bytes, bytes), bytes);
        }
    }
}

impl<A: LimitedAccount> Reservation<A> {
    /// Reserves memory if the limits permit it.
    pub fn try_new(account: &Rc<A>, bytes: usize) -> Result<Self, NoRoom> {
        let mut reservation = Self::empty(account);
        reservation.try_resize(bytes)?;
        Ok(reservation)
    }

    /// Changes the size if the limits permit it. Otherwise, the reservation keeps its size.
    pub fn try_resize(&mut self, bytes: usize) -> Result<(), NoRoom> {
        self.account.try_count(self.bytes, bytes)?;
        self.bytes = bytes;
        Ok(())
    }
}

impl<A: Account> Drop for Reservation<A> {
    fn drop(&mut self) {
        self.resize(0);
    }
}
