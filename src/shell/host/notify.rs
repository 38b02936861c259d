//! A single-threaded event with one waiting task. A call of `notify` between two calls of `wait` is never lost.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

/// Wakes one waiting task.
#[derive(Debug, Default)]
pub struct Notify {
    set: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Notify {
    /// Sets the event and wakes the waiter.
    pub fn notify(&self) {
        if !self.set.replace(true)
            && let Some(waker) = self.waker.borrow_mut().take()
        {
            waker.wake();
        }
    }

    /// Waits until the event is set, and clears it.
    pub async fn wait(&self) {
        poll_fn(|context| self.poll(context)).await;
    }

    /// Like [`Self::wait`], for futures that are implemented by hand.
    pub fn poll(&self, context: &Context<'_>) -> Poll<()> {
        if self.set.replace(false) {
            return Poll::Ready(());
        }
        let mut waker = self.waker.borrow_mut();
        // Avoids cloning the waker if the same task is polled repeatedly.
        if !waker.as_ref().is_some_and(|known| known.will_wake(context.waker())) {
            *waker = Some(context.waker().clone());
        }
        Poll::Pending
    }

    /// Clears the event, and returns whether it was set.
    pub fn take(&self) -> bool {
        self.set.replace(false)
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, or};

    use super::*;

    #[test]
    fn a_notification_before_the_wait_is_kept() {
        let event = Notify::default();
        event.notify();
        event.notify();
        block_on(event.wait());
        let second = block_on(or(
            async {
                event.wait().await;
                true
            },
            async { false },
        ));
        assert!(!second, "two notifications before a wait are one");
    }
}
