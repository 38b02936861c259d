//! Memory that connections share, and for which they wait when it is full.
//!
//! 1. While the pool is below its limit, each connection may take more.
//! 2. Above the limit, connections wait in a line in which client addresses take turns. One of them at a time has the
//!    *overdraft*, with which it completes one request or response regardless of the limit. Buffers that are half filled
//!    therefore never wait for each other, and a single buffer may be larger than the pool.
//! 3. A connection that keeps memory without progress while others wait is *stalled*, and loses this memory (`sweeper.rs`,
//!    `proxy.rs`).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::rc::{Rc, Weak};
use std::task::Waker;

use crate::shell::net::turns::ClientNetwork;

/// A connection is stalled after this number of seconds in which it has transferred less than [`PROGRESS_BYTES`] each.
const STALLED_SECONDS: u32 = 5;
const PROGRESS_BYTES: usize = 8 << 10;

pub struct Pool {
    bytes_max: u64,
    bytes: Cell<u64>,
    /// Whether the process is short of memory, so that the pool counts as full.
    pub is_closed: Cell<bool>,
    is_overdrawn: Cell<bool>,
    /// The waiting connections of each address, oldest first. No queue is empty.
    line: RefCell<BTreeMap<ClientNetwork, VecDeque<Weak<Share>>>>,
    /// The address that had the last turn.
    last_turn: Cell<ClientNetwork>,
    waits: Cell<u64>,
}

impl Pool {
    #[must_use]
    pub fn new(bytes_max: u64) -> Rc<Self> {
        let (bytes, is_closed, is_overdrawn, line, last_turn, waits) = Default::default();
        Rc::new(Self { bytes_max, bytes, is_closed, is_overdrawn, line, last_turn, waits })
    }

    pub const fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    pub const fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// How often a connection has begun to wait.
    pub const fn waits(&self) -> u64 {
        self.waits.get()
    }

    #[inline]
    pub const fn has_room(&self) -> bool {
        self.bytes.get() < self.bytes_max && !self.is_closed.get()
    }

    #[inline]
    pub fn has_waiters(&self) -> bool {
        !self.line.borrow().is_empty()
    }

    /// Wakes the next connection if there is room or the overdraft for it. That connection calls this function again after it
    /// was served, so that connections are only woken as long as they can continue.
    #[inline]
    pub fn pass_turn(&self) {
        if self.has_waiters()
            && (self.has_room() || !self.is_overdrawn.get())
            && let Some(next) = self.next_in_line()
        {
            next.is_in_line.set(false);
            if !self.has_room() {
                self.is_overdrawn.set(true);
                next.overdraft.set(Overdraft::Offered);
            }
            next.waker.wake_by_ref();
        }
    }

    fn next_in_line(&self) -> Option<Rc<Share>> {
        let mut line = self.line.borrow_mut();
        loop {
            let (&whose, _) = line.range((Excluded(self.last_turn.get()), Unbounded)).chain(line.iter()).next()?;
            let queue = line.get_mut(&whose)?;
            let next = queue.pop_front();
            if queue.is_empty() {
                line.remove(&whose);
            }

            if let Some(next) = next.and_then(|next| next.upgrade()).filter(|next| next.is_in_line.get()) {
                self.last_turn.set(whose);
                return Some(next);
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overdraft {
    None,
    /// The connection can use the overdraft the next time it is served.
    Offered,
    InUse,
    /// The buffer is complete, but the connection may still have its bytes.
    Returned,
}

/// Why a connection may take memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grant {
    Room,
    /// The connection has to call [`Share::return_overdraft`].
    Overdraft,
}

/// The part of a pool that one connection uses.
pub struct Share {
    pool: Rc<Pool>,
    whose: ClientNetwork,
    waker: Waker,
    bytes: Cell<usize>,
    is_in_line: Cell<bool>,
    overdraft: Cell<Overdraft>,
    /// Bytes of progress since the last [`Share::tick`].
    progress: Cell<usize>,
    /// Number of consecutive ticks without progress, and the second of the last tick.
    idle: Cell<(u32, u32)>,
}

impl Share {
    /// `waker` makes the connection check again what it waits for.
    #[must_use]
    pub fn new(pool: &Rc<Pool>, whose: ClientNetwork, waker: Waker) -> Rc<Self> {
        let (bytes, is_in_line, progress, idle) = Default::default();
        let overdraft = Cell::new(Overdraft::None);
        Rc::new(Self { pool: Rc::clone(pool), whose, waker, bytes, is_in_line, overdraft, progress, idle })
    }

    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    pub const fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Sets the size regardless of the limit.
    #[inline]
    pub fn resize(&self, now: usize) {
        let before = self.bytes.replace(now);
        self.pool.bytes.set(self.pool.bytes.get() - before as u64 + now as u64);
    }

    /// Whether the share may have this size, for memory that can't wait. The only buffer of a pool may exceed its limit.
    pub fn fits(&self, bytes: usize) -> bool {
        let others = self.pool.bytes() - self.bytes() as u64;
        !self.pool.is_closed.get() && (others == 0 || others + bytes as u64 <= self.pool.bytes_max)
    }

    /// Whether [`Share::take_turn`] would succeed. Otherwise, the connection is woken when it is its turn.
    pub fn has_turn(self: &Rc<Self>) -> bool {
        let pool = &self.pool;
        let is_first = !pool.is_overdrawn.get() && !pool.has_waiters();
        if pool.has_room() || is_first || self.overdraft.get() == Overdraft::Offered {
            return true;
        }
        self.join_line();
        false
    }

    /// Asks for more memory. After `None`, the connection is woken when it is its turn.
    pub fn take_turn(self: &Rc<Self>) -> Option<Grant> {
        if self.pool.has_room() {
            return Some(Grant::Room);
        }
        self.has_turn().then(|| {
            self.pool.is_overdrawn.set(true);
            self.overdraft.set(Overdraft::InUse);
            Grant::Overdraft
        })
    }

    pub fn join_line(self: &Rc<Self>) {
        if !self.is_in_line.replace(true) {
            self.pool.line.borrow_mut().entry(self.whose).or_default().push_back(Rc::downgrade(self));
            self.pool.waits.set(self.pool.waits.get() + 1);
        }
    }

    pub fn return_overdraft(&self) {
        if self.overdraft.get() == Overdraft::InUse {
            self.overdraft.set(Overdraft::Returned);
        }
    }

    /// Lets the next connection continue, after this one was served. `is_drained` tells that the bytes of a returned overdraft
    /// have left the memory.
    #[inline]
    pub fn settle(&self, is_drained: bool) {
        let overdraft = self.overdraft.get();
        if overdraft == Overdraft::Offered || (overdraft == Overdraft::Returned && is_drained) {
            self.overdraft.set(Overdraft::None);
            self.pool.is_overdrawn.set(false);
        }
        self.pool.pass_turn();
    }

    /// Ends the turns of a closed connection.
    pub fn close(&self) {
        self.is_in_line.set(false);
        self.return_overdraft();
        self.settle(true);
    }

    /// Records that the connection has transferred data.
    #[inline]
    pub fn note_progress(&self, bytes: usize) {
        self.progress.set(self.progress.get().saturating_add(bytes));
    }

    /// Records that the connection doesn't wait for its client.
    #[inline]
    pub fn note_work(&self) {
        self.idle.set((0, 0));
    }

    /// Measures the progress. Must be called each second while the pool has waiters. Returns [`Share::is_stalled`].
    pub fn tick(&self, second: u32) -> bool {
        let is_blocking = self.overdraft.get() != Overdraft::None || (self.bytes.get() > 0 && !self.is_in_line.get());
        let is_idle = self.progress.take() < PROGRESS_BYTES && is_blocking;
        let (seconds, last) = self.idle.get();
        let seconds = if last == second.wrapping_sub(1) { seconds } else { 0 };
        self.idle.set((if is_idle { seconds + 1 } else { 0 }, second));
        self.is_stalled()
    }

    /// Whether the connection makes others wait, and has made no progress for some time.
    #[inline]
    pub fn is_stalled(&self) -> bool {
        self.idle.get().0 >= STALLED_SECONDS && self.pool.has_waiters()
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.resize(0);
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(pool: &Rc<Pool>, address: u8) -> Rc<Share> {
        Share::new(pool, ClientNetwork::of(Some([10, 0, 0, address].into())), Waker::noop().clone())
    }

    /// A full pool, the share that fills it, and the share with the overdraft.
    fn overdrawn() -> (Rc<Pool>, Rc<Share>, Rc<Share>) {
        let pool = Pool::new(100);
        let (filling, owner) = (share(&pool, 1), share(&pool, 1));
        assert_eq!(filling.take_turn(), Some(Grant::Room));
        filling.resize(100);
        assert_eq!(owner.take_turn(), Some(Grant::Overdraft));
        (pool, filling, owner)
    }

    #[test]
    fn addresses_take_turns_with_the_overdraft() {
        let (pool, _filling, mut owner) = overdrawn();
        let waiters = [1, 1, 1, 2].map(|address| share(&pool, address));
        assert!(waiters.iter().all(|waiter| waiter.take_turn().is_none()));

        for next in [0, 3, 1, 2] {
            owner.return_overdraft();
            owner.settle(false);
            assert!(!waiters[next].has_turn(), "the bytes are still in memory");
            owner.settle(true);
            assert_eq!(waiters[next].take_turn(), Some(Grant::Overdraft));
            owner = Rc::clone(&waiters[next]);
        }
        assert_eq!((pool.has_waiters(), pool.waits()), (false, 4));
    }

    #[test]
    fn closed_connections_and_unused_turns_block_nobody() {
        let (pool, filling, owner) = overdrawn();
        let [closed, idle, last] = [1, 1, 1].map(|address| share(&pool, address));
        assert!(!closed.has_turn() && !idle.has_turn() && !last.has_turn());

        drop((closed, owner));
        idle.settle(true);
        assert_eq!(last.take_turn(), Some(Grant::Overdraft));
        drop(filling);
        assert_eq!((idle.take_turn(), pool.bytes()), (Some(Grant::Room), 0));
    }

    #[test]
    fn only_a_connection_without_progress_is_stalled() {
        let (pool, filling, owner) = overdrawn();
        let waiter = share(&pool, 2);
        waiter.resize(10);
        assert!(!waiter.has_turn());

        for second in 1..=STALLED_SECONDS {
            filling.note_progress(PROGRESS_BYTES);
            owner.note_progress(100);
            assert!(!filling.tick(second) && !waiter.tick(second));
            assert_eq!(owner.tick(second), second == STALLED_SECONDS);
        }
        assert!(!owner.tick(100), "nobody has waited in between");
    }
}
