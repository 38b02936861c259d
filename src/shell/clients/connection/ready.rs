//! The list of connections that can continue, for the task that serves them (`engine.rs`).
//!
//! Each thread has one list, so that a connection can have a [`Waker`](std::task::Waker) without `unsafe` code.
//! A connection's waker is only called on the thread that serves the connection.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake};

use crate::shell::host::notify::Notify;

thread_local! {
    static READY: ReadyList = ReadyList::default();
}

#[derive(Default)]
struct ReadyList {
    slots: RefCell<VecDeque<u32>>,
    /// Number of additions. A connection counts each time.
    count: Cell<u64>,
    added: Notify,
}

/// Adds the connection in a slot to the list.
#[derive(Debug)]
pub struct ReadySignal {
    slot: u32,
    is_listed: AtomicBool,
}

impl ReadySignal {
    pub fn new(slot: u32) -> Arc<Self> {
        Arc::new(Self { slot, is_listed: AtomicBool::new(false) })
    }

    /// Adds the connection, unless the list already contains it.
    pub fn set(&self) {
        // A plain load and store are sufficient on one thread, and much faster than `swap`.
        if !self.is_listed.load(Ordering::Relaxed) {
            self.is_listed.store(true, Ordering::Relaxed);
            READY.with(|ready| {
                ready.slots.borrow_mut().push_back(self.slot);
                ready.count.set(ready.count.get() + 1);
                ready.added.notify();
            });
        }
    }

    /// Called when the connection was taken from the list.
    pub fn clear(&self) {
        self.is_listed.store(false, Ordering::Relaxed);
    }
}

impl Wake for ReadySignal {
    fn wake(self: Arc<Self>) {
        self.set();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.set();
    }
}

/// Ready if a connection was added since the last ready result. The list may be empty again by then.
pub fn poll(context: &Context<'_>) -> Poll<()> {
    READY.with(|ready| ready.added.poll(context))
}

/// Length of the list.
pub fn len() -> usize {
    READY.with(|ready| ready.slots.borrow().len())
}

/// The slots of the first connections in the list.
pub fn first(count: usize) -> Vec<u32> {
    READY.with(|ready| ready.slots.borrow().iter().take(count).copied().collect())
}

/// Removes the first connection from the list, and returns its slot.
pub fn next() -> Option<u32> {
    READY.with(|ready| ready.slots.borrow_mut().pop_front())
}

/// Number of additions to the list. A connection counts each time.
pub fn count() -> u64 {
    READY.with(|ready| ready.count.get())
}

/// Whether all connections were served that had been added when [`count`] returned this number.
pub fn are_served(count: u64) -> bool {
    self::count() - len() as u64 >= count
}

#[test]
fn a_connection_is_listed_once() {
    let (first, second) = (ReadySignal::new(3), ReadySignal::new(5));
    [&first, &second, &first].into_iter().for_each(|signal| signal.set());
    assert_eq!((len(), count()), (2, 2));
    assert_eq!(next(), Some(3));
    assert!(are_served(1) && !are_served(2));
    first.clear();
    [&first, &second].into_iter().for_each(|signal| std::task::Waker::from(Arc::clone(signal)).wake());
    assert_eq!([next(), next(), next()], [Some(5), Some(3), None], "the second one was still in the list");
    assert!(are_served(3));
}
