//! Memory limits for the input and output buffers of a proxy's connections. Members use `pool.rs` instead.
//!
//! All large request bodies together share a limit. If it is exceeded, the client address with the most buffered data
//! loses its newest unfinished body, unless it would then have less than the address that needs room. One client
//! address can therefore not lock out others, and a single client can use the whole limit.
//!
//! Small input doesn't count. If no other body counts, a body is accepted in any case, so that even a low limit permits
//! requests of any valid size.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};

use crate::shell::net::turns::ClientNetwork;

/// Buffered responses are sent when they reach this size, even if more requests are available.
pub const OUT_HIGH_BYTES: usize = 64 << 10;
/// Input buffers up to this size don't count, so that large bodies can't block small requests. If small buffers take too much
/// memory, `eviction.rs` closes connections.
pub const FREE_BYTES: usize = 64 << 10;

/// The memory that the buffers of all connections share.
#[derive(Debug)]
pub struct Bodies {
    bytes_max: u64,
    /// Whether the process is short of memory, so that no large body may grow.
    pub is_closed: Cell<bool>,
    bytes: Cell<u64>,
    /// Bodies that count, oldest first.
    large: RefCell<Vec<Rc<CountedBody>>>,
}

#[derive(Debug)]
struct CountedBody {
    whose: ClientNetwork,
    bytes: Cell<usize>,
    is_discarded: Cell<bool>,
    /// The task that waits for more data. `None` while the request is being served.
    receiver: RefCell<Option<Waker>>,
}

impl Bodies {
    /// Creates the budget with a limit of `bytes_max`.
    #[must_use]
    pub fn new(bytes_max: u64) -> Rc<Self> {
        Rc::new(Self { bytes_max, is_closed: Cell::new(false), bytes: Cell::new(0), large: RefCell::default() })
    }

    /// Current size of all bodies that count.
    pub const fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    /// The limit for all bodies that count.
    pub const fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Whether a body may grow from `before` to `now` bytes. Discards bodies of other addresses if necessary.
    fn admit(&self, whose: ClientNetwork, before: usize, now: usize) -> bool {
        loop {
            let others = self.bytes.get() - before as u64;
            if others == 0 || others + now as u64 <= self.bytes_max {
                return true;
            }
            let Some(index) = self.body_to_discard(whose, now - before) else { return false };
            let large = self.large.borrow_mut().remove(index);
            self.bytes.set(self.bytes.get() - large.bytes.take() as u64);
            large.is_discarded.set(true);
            if let Some(receiver) = large.receiver.take() {
                receiver.wake();
            }
        }
    }

    /// The position of the body to discard so that the address `whose` can use `more` bytes.
    fn body_to_discard(&self, whose: ClientNetwork, more: usize) -> Option<usize> {
        let large = self.large.borrow();
        let mut sums = BTreeMap::<ClientNetwork, usize>::new();
        large.iter().for_each(|one| *sums.entry(one.whose).or_default() += one.bytes.get());
        let own = sums.remove(&whose).unwrap_or(0) + more;
        let (largest, sum) = sums.into_iter().max_by_key(|(_, sum)| *sum)?;
        let index = large.iter().rposition(|one| one.whose == largest && one.receiver.borrow().is_some())?;
        (sum - large[index].bytes.get() >= own).then_some(index)
    }
}

/// The share of one connection in the budget. Dropping this value releases the share.
#[derive(Debug)]
pub struct BudgetShare {
    bodies: Rc<Bodies>,
    whose: ClientNetwork,
    large: RefCell<Option<Rc<CountedBody>>>,
}

impl BudgetShare {
    /// Creates the share for an empty input buffer.
    #[must_use]
    pub fn new(bodies: &Rc<Bodies>, whose: ClientNetwork) -> Self {
        Self { bodies: Rc::clone(bodies), whose, large: RefCell::default() }
    }

    /// The client address to which the connection belongs.
    pub const fn whose(&self) -> ClientNetwork {
        self.whose
    }

    /// Number of bytes that count.
    pub fn counted(&self) -> usize {
        self.large.borrow().as_ref().map_or(0, |large| large.bytes.get())
    }

    /// Counts the input buffer with its new size of `now` bytes. Returns false, and keeps the old count, if the budget
    /// doesn't allow this size.
    pub fn try_resize(&self, now: usize) -> bool {
        if now <= FREE_BYTES {
            self.release();
            return true;
        }

        let before = self.counted();
        if now > before && (self.bodies.is_closed.get() || !self.bodies.admit(self.whose, before, now)) {
            return false;
        }

        let mut large = self.large.borrow_mut();
        let large = large.get_or_insert_with(|| {
            let (bytes, is_discarded, receiver) = Default::default();
            let large = Rc::new(CountedBody { whose: self.whose, bytes, is_discarded, receiver });
            self.bodies.large.borrow_mut().push(Rc::clone(&large));
            large
        });
        large.bytes.set(now);
        self.bodies.bytes.set(self.bodies.bytes.get() - before as u64 + now as u64);
        true
    }

    /// Reports that the input buffer was freed.
    pub fn release(&self) {
        if let Some(large) = self.large.take() {
            self.bodies.bytes.set(self.bodies.bytes.get() - large.bytes.get() as u64);
            self.bodies.large.borrow_mut().retain(|other| !Rc::ptr_eq(other, &large));
        }
    }

    /// Waits for more data of a body. Returns `None` if the body was discarded. The caller then frees the buffer.
    pub async fn await_more<T>(&self, mut more: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        let Some(large) = self.large.borrow().clone() else { return Some(more.await) };
        poll_fn(|context| {
            if large.is_discarded.get() {
                return Poll::Ready(None);
            }
            let arrived = more.as_mut().poll(context).map(Some);
            *large.receiver.borrow_mut() = arrived.is_pending().then(|| context.waker().clone());
            arrived
        })
        .await
    }

    /// Moves the share to a new value that takes over the buffer. The share of this value is empty afterwards.
    #[must_use]
    pub fn hand_over(&self) -> Self {
        Self { bodies: Rc::clone(&self.bodies), whose: self.whose, large: RefCell::new(self.large.take()) }
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.release();
    }
}

/// Number of bytes to allocate for the rest of a body. The announced size may be wrong, so a buffer with more than
/// [`FREE_BYTES`] at most doubles.
#[must_use]
pub fn room_for_body(total: usize, arrived: usize) -> usize {
    total.saturating_sub(arrived).min(arrived.max(FREE_BYTES))
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;
    use std::task::Context;

    use super::*;

    const CEILING: u64 = 1 << 20;

    fn from(address: u8) -> ClientNetwork {
        ClientNetwork::of(Some([10, 0, 0, address].into()))
    }

    /// Whether a body that waits for more was discarded.
    fn is_discarded(share: &BudgetShare) -> bool {
        let more = pin!(pending::<()>());
        pin!(share.await_more(more)).poll(&mut Context::from_waker(Waker::noop())) == Poll::Ready(None)
    }

    #[test]
    fn bodies_share_a_limit_except_for_small_ones_and_a_single_one() {
        let bodies = Bodies::new(CEILING);
        let [first, second, third] = [1, 1, 1].map(|address| BudgetShare::new(&bodies, from(address)));
        assert!(first.try_resize(10 << 20), "a single body may exceed the limit");
        assert!(!second.try_resize(100 << 10));
        assert!(third.try_resize(FREE_BYTES));
        assert_eq!((second.counted(), third.counted(), bodies.bytes()), (0, 0, 10 << 20));
        assert!(first.try_resize(0));
        assert!(second.try_resize(600 << 10) && !third.try_resize(600 << 10));
        assert!(second.try_resize(300 << 10) && third.try_resize(600 << 10));
        assert!(!third.try_resize(800 << 10), "a body may not grow beyond the limit");
        assert_eq!(third.counted(), 600 << 10);
        second.release();
        drop(third);
        assert_eq!((bodies.bytes(), bodies.large.borrow().len()), (0, 0));
    }

    #[test]
    fn a_share_moves_with_its_buffer() {
        let bodies = Bodies::new(CEILING);
        let (first, other) = (BudgetShare::new(&bodies, from(1)), BudgetShare::new(&bodies, from(1)));
        assert!(first.try_resize(700 << 10) && !other.try_resize(700 << 10));
        let second = first.hand_over();
        assert_eq!((first.counted(), second.counted(), bodies.bytes()), (0, 700 << 10, 700 << 10));
        assert!(first.try_resize(100 << 10));
        drop(second);
        assert_eq!(bodies.bytes(), 100 << 10);
        drop((first, other));
        assert_eq!(bodies.bytes(), 0);
    }

    #[test]
    fn the_address_with_the_largest_share_loses_bodies_to_one_with_less() {
        let bodies = Bodies::new(CEILING);
        let greedy: Vec<BudgetShare> = (0..10).map(|_| BudgetShare::new(&bodies, from(1))).collect();
        assert!(greedy.iter().all(|share| share.try_resize(100 << 10)));
        let modest = BudgetShare::new(&bodies, from(2));
        assert!(!modest.try_resize(100 << 10), "all bodies of the other address are being served");
        assert!(!greedy.iter().any(is_discarded));
        assert!(modest.try_resize(100 << 10) && modest.try_resize(450 << 10));
        let discarded: Vec<bool> = greedy.iter().map(is_discarded).collect();
        assert_eq!(discarded, [false, false, false, false, false, true, true, true, true, true], "the newest bodies");
        assert!(!modest.try_resize(600 << 10), "the other address would have less");
        assert_eq!(bodies.bytes(), 950 << 10);
        drop((greedy, modest));
        assert_eq!((bodies.bytes(), bodies.large.borrow().len()), (0, 0));
    }

    #[test]
    fn a_single_large_body_is_not_discarded_for_another() {
        let bodies = Bodies::new(CEILING);
        let (first, second) = (BudgetShare::new(&bodies, from(1)), BudgetShare::new(&bodies, from(2)));
        assert!(first.try_resize(900 << 10) && !is_discarded(&first));
        assert!(!second.try_resize(200 << 10) && !is_discarded(&first));
    }
}
