//! Passes events to the connections of their watchers, in slices.
//!
//! 1. A watcher receives its events in the order in which they were applied.
//! 2. Encoding and sending an event takes time for each watcher. At most [`SLICE`] connections receive events before
//!    others are served, so that a write to a key with thousands of watchers doesn't delay other clients.
//! 3. A slice of v2 events fits into a watcher's queue (`mailbox.rs`), and its connections are served before the next
//!    slice, so that a client which reads keeps its watch.
//! 4. The store limits the number of waiting events (`core/store/watch.rs`), and [`QUEUE_BYTES_MAX`] limits their size.
//!    At the latter limit, the oldest events are delivered at once, and watches whose mailboxes overflow end as in
//!    etcd.
//! 5. Values in snapshot files are read before their events are delivered. A watch ends instead if a new value is
//!    damaged, or if [`QUEUE_BYTES_MAX`] forces the delivery of an event whose values aren't in the page cache.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use super::call::mailbox::{MAILBOX_BYTES_MAX, MAILBOX_MAX};
use super::connection::ready;
use super::connection::table::ConnectionTable;
use crate::core::event::WatchEvent;
use crate::core::v2::{Event, Fired};
use crate::core::v3::Woken;
use crate::metrics::LoopStep;
use crate::shell::host::notify::Notify;
use crate::shell::host::{clock, executor};
use crate::shell::member::driver::LocalMember;
use crate::shell::member::repair::read_watched_event;

/// Maximum number of connections that receive events at once, and of v2 events that are delivered at once. Sending them
/// takes about half a millisecond.
const SLICE: usize = 64;
const _: () = assert!(SLICE < MAILBOX_MAX);
/// Number of watchers of the v3 API that are notified at once. This takes little time, because sessions read the events
/// in slices of their own. Sending their events takes about two milliseconds.
const V3_SLICE: usize = 2048;
/// Maximum size of the events in a slice with several events. An event counts once for all its watchers.
const SLICE_BYTES: u64 = 1 << 20;
const _: () = assert!(SLICE_BYTES < MAILBOX_BYTES_MAX);
/// Maximum size of the waiting events.
const QUEUE_BYTES_MAX: u64 = 64 << 20;
/// The memory of a larger queue is freed when it is empty.
const QUEUE_KEPT: usize = 1 << 12;

/// The events that have yet to reach their watchers.
#[derive(Default)]
pub struct FanOut {
    queue: RefCell<VecDeque<WatchEvent>>,
    /// Size of the events in the queue. An event for several watchers counts once if its entries are adjacent.
    bytes: Cell<u64>,
    /// Number of events of the v2 API in the queue.
    v2_events: Cell<usize>,
    /// Slices are being delivered, or the connections of the last slice weren't served yet.
    is_busy: Cell<bool>,
    /// The result of [`ready::count`] after the last slice.
    last: Cell<u64>,
    more: Notify,
}

impl FanOut {
    /// Queues events. The first slice is delivered at once if all earlier events were delivered, their connections were
    /// served, and no value must be read from the disk.
    pub fn add(&self, connections: &ConnectionTable, member: &LocalMember, fired: Vec<WatchEvent>) {
        if fired.is_empty() {
            return;
        }
        let before = self.waiting();
        self.extend(fired);
        member.outbox.events_waiting.set(self.v2_events.get());
        if before == 0 && !self.is_busy.replace(true) && self.complete_cached(member).is_empty() {
            self.deliver(connections, member);
        }
        while self.bytes.get() > QUEUE_BYTES_MAX {
            self.complete_cached(member);
            self.deliver(connections, member);
        }
        self.more.notify();
    }

    /// Number of waiting events.
    pub fn waiting(&self) -> usize {
        self.queue.borrow().len()
    }

    fn extend(&self, fired: Vec<WatchEvent>) {
        let mut queue = self.queue.borrow_mut();
        for one in fired {
            self.v2_events.set(self.v2_events.get() + usize::from(one.is_kept()));
            if !queue.back().is_some_and(|before| before.is_same(&one)) {
                self.bytes.set(self.bytes.get() + one.weight());
            }
            queue.push_back(one);
        }
    }

    /// Number of events in the next slice.
    fn slice(&self) -> usize {
        let queue = self.queue.borrow();
        if matches!(queue.front(), Some(WatchEvent::V3(_))) {
            let is_v3 = |one: &&WatchEvent| matches!(one, WatchEvent::V3(_));
            return queue.iter().take(V3_SLICE).take_while(is_v3).count();
        }
        let mut bytes = 0;
        for index in 0..queue.len().min(SLICE) {
            if index == 0 || !queue[index].is_same(&queue[index - 1]) {
                bytes += queue[index].weight();
            }
            if index > 0 && bytes > SLICE_BYTES {
                return index;
            }
        }
        queue.len().min(SLICE)
    }

    /// Adds the values that are in the page cache to the events of the next slice. Returns the events whose values must be
    /// read from the disk.
    fn complete_cached(&self, member: &LocalMember) -> Vec<Rc<Event>> {
        let mut incomplete: Vec<Rc<Event>> = Vec::new();
        for one in self.queue.borrow().iter().take(self.slice()) {
            if let WatchEvent::V2(Fired { event, .. }) = one
                && !event.is_in_memory()
                && !incomplete.last().is_some_and(|last| Rc::ptr_eq(last, event))
            {
                incomplete.push(Rc::clone(event));
            }
        }

        incomplete.retain(|event| match member.values.complete_cached(event) {
            Some(whole) => {
                self.replace(event, &whole);
                false
            }
            None => true,
        });
        incomplete
    }

    /// Replaces an event for all its watchers, which are adjacent in the queue.
    fn replace(&self, event: &Rc<Event>, whole: &Rc<Event>) {
        let mut queue = self.queue.borrow_mut();
        let events = queue.iter_mut().filter_map(|one| match one {
            WatchEvent::V2(fired) => Some(&mut fired.event),
            WatchEvent::V3(_) => None,
        });
        let same = events.skip_while(|other| !Rc::ptr_eq(other, event)).take_while(|other| Rc::ptr_eq(other, event));
        same.for_each(|other| *other = Rc::clone(whole));
    }

    /// Reads the values that the events of the next slice need from the disk.
    async fn read_values(&self, member: &Rc<LocalMember>) {
        let read = |event: Rc<Event>| {
            let member = Rc::clone(member);
            glommio::spawn_local(async move { (Rc::clone(&event), read_watched_event(member, event).await) })
        };
        let reading: Vec<_> = self.complete_cached(member).into_iter().map(read).collect();
        for one in reading {
            match one.await {
                (event, Ok(whole)) => self.replace(&event, &whole),
                (_, Err(damaged)) => tracing::error!("a watch ends, because {}", damaged.fault()),
            }
        }
    }

    fn deliver(&self, connections: &ConnectionTable, member: &LocalMember) {
        let (slice, before) = (self.slice(), ready::count());
        let mut queue = self.queue.borrow_mut();
        for _ in 0..slice {
            if ready::count() - before >= SLICE as u64 {
                break;
            }
            let one = queue.pop_front().expect("a slice is in the queue");
            if !queue.front().is_some_and(|next| next.is_same(&one)) {
                self.bytes.set(self.bytes.get() - one.weight());
            }

            self.v2_events.set(self.v2_events.get() - usize::from(one.is_kept()));
            let Fired { token, watcher, event, last } = match one {
                WatchEvent::V2(fired) => fired,
                WatchEvent::V3(Woken { token, watcher }) => {
                    if let Some(conn) = connections.get(token as u32, (token >> 32) as u32) {
                        conn.results.wake_watcher(watcher);
                    }
                    continue;
                }
            };

            let (slot, generation) = (token as u32, (token >> 32) as u32);
            let kept = connections.get(slot, generation).is_some_and(|conn| {
                if event.is_in_memory() {
                    return conn.results.add_event(watcher, event, last);
                }
                conn.results.end_watch(watcher);
                false
            });
            if !kept && !last {
                member.node.borrow_mut().store_mut().unwatch(watcher);
            }
        }

        if queue.is_empty() && queue.capacity() > QUEUE_KEPT {
            *queue = VecDeque::new();
        }
        member.outbox.events_waiting.set(self.v2_events.get());
        self.last.set(ready::count());
    }

    /// Delivers further slices. Never ends.
    pub async fn run(&self, connections: &RefCell<ConnectionTable>, member: &Rc<LocalMember>) {
        loop {
            self.more.wait().await;
            loop {
                // Waits until the connections of the last slice were served. Otherwise, other clients would wait behind
                // all connections with events.
                executor::yield_now().await;
                while !ready::are_served(self.last.get()) {
                    executor::yield_now().await;
                }
                if self.waiting() == 0 {
                    break;
                }
                self.read_values(member).await;
                let begun = clock::monotonic();
                self.deliver(&connections.borrow(), member);
                member.metrics.step(LoopStep::FanOut, begun.elapsed());
            }
            self.is_busy.set(false);
        }
    }
}
