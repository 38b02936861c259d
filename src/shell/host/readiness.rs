//! Readiness of sockets: one epoll instance per thread, in which the executor sleeps when no task is ready.
//!
//! The emulated io_uring (`src/shell/host/ring`) uses the same instance. [`Poller::wait`] returns the events of io_uring's files.
//!
//! Events are edge-triggered (`EPOLLET`). A task waits for an event only after a system call has returned `EAGAIN` or
//! fewer bytes than requested, so no event is missed.

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::ops::Deref;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::Errno;
use slab::Slab;

/// Marks events that belong to the emulated io_uring, in the data of the event.
pub const OF_THE_RING: u64 = 1 << 63;
/// The peer has closed its side, or the connection has failed.
const ENDED: EventFlags = EventFlags::RDHUP.union(EventFlags::HUP).union(EventFlags::ERR);

thread_local! {
    static HERE: OnceCell<Rc<Poller>> = const { OnceCell::new() };
}

/// The epoll instance of the current thread.
pub struct Poller {
    epoll: OwnedFd,
    registered: RefCell<Slab<Rc<Readiness>>>,
    has_woken: Cell<bool>,
}

/// The state of a registered descriptor.
#[derive(Default)]
pub struct Readiness {
    /// The last read found no more data, and no event has arrived since.
    is_drained: Cell<bool>,
    /// The peer has closed its side, so reads never block again.
    has_ended: Cell<bool>,
    /// The task that waits for data.
    pub reader: WaitingTask,
    /// The task that waits for room in the send buffer.
    pub writer: WaitingTask,
    /// The task that waits for `has_ended`, without reading.
    observer: WaitingTask,
}

/// A task that may wait for a descriptor.
#[derive(Default)]
pub struct WaitingTask {
    waits: Cell<bool>,
    /// Kept after waking, because the same task usually waits again.
    waker: RefCell<Option<Waker>>,
}

/// Keeps a descriptor registered until this value is dropped.
pub struct Registration {
    poller: Rc<Poller>,
    index: usize,
    readiness: Rc<Readiness>,
}

impl WaitingTask {
    /// Registers the current task.
    pub fn wait(&self, context: &Context<'_>) {
        let mut waker = self.waker.borrow_mut();
        if !waker.as_ref().is_some_and(|known| known.will_wake(context.waker())) {
            *waker = Some(context.waker().clone());
        }
        self.waits.set(true);
    }

    /// Wakes the task if it waits. Returns whether the task has waited.
    fn wake(&self) -> bool {
        let waits = self.waits.replace(false);
        if waits && let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
        waits
    }
}

impl Readiness {
    /// Processes an event. Returns whether a task was woken.
    fn process_event(&self, flags: EventFlags) -> bool {
        let mut has_woken = false;
        if flags.intersects(ENDED) {
            self.has_ended.set(true);
            has_woken |= self.observer.wake();
        }
        if flags.intersects(EventFlags::IN | ENDED) {
            self.is_drained.set(false);
            has_woken |= self.reader.wake();
        }
        if flags.intersects(EventFlags::OUT | ENDED) {
            has_woken |= self.writer.wake();
        }
        has_woken
    }

    /// Whether the peer has closed its side. Otherwise the current task is woken when it does.
    pub fn poll_end(&self, context: &Context<'_>) -> bool {
        self.observer.wait(context);
        self.has_ended.get()
    }

    /// Whether an event has announced data, and none has announced the end or an error.
    pub fn has_only_data(&self) -> bool {
        !self.is_drained.get() && !self.has_ended.get()
    }

    /// Whether a read would return `EAGAIN`.
    pub fn is_drained(&self) -> bool {
        self.is_drained.get()
    }

    /// Reports that a read has returned `EAGAIN`.
    pub fn was_empty(&self) {
        self.is_drained.set(true);
    }

    /// Reports that a read has returned fewer bytes than requested, so the next one would return `EAGAIN` unless the
    /// peer has closed its side.
    pub fn was_short(&self) {
        self.is_drained.set(!self.has_ended.get());
    }
}

impl Poller {
    /// The instance of the current thread.
    ///
    /// # Errors
    /// The process has no free file descriptor.
    pub fn here() -> io::Result<Rc<Self>> {
        HERE.with(|here| {
            if let Some(poller) = here.get() {
                return Ok(Rc::clone(poller));
            }
            let epoll = epoll::create(CreateFlags::CLOEXEC)?;
            let poller = Rc::new(Self { epoll, registered: RefCell::default(), has_woken: Cell::new(false) });
            Ok(Rc::clone(here.get_or_init(|| poller)))
        })
    }

    /// Registers a descriptor. The caller closes the descriptor together with the returned value.
    ///
    /// # Errors
    /// The kernel has no memory for the registration.
    pub fn watch(self: &Rc<Self>, file: impl AsFd) -> io::Result<Registration> {
        let readiness = Rc::<Readiness>::default();
        let index = self.registered.borrow_mut().insert(Rc::clone(&readiness));
        let watched = Registration { poller: Rc::clone(self), index, readiness };
        let events = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        epoll::add(&self.epoll, file, EventData::new_u64(index as u64), events)?;
        Ok(watched)
    }

    /// The epoll descriptor, for registering files whose event data have the bit [`OF_THE_RING`].
    pub fn epoll(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }

    /// Waits for events up to `limit`, and wakes the tasks that wait for them. Returns the events marked with
    /// [`OF_THE_RING`] in `events`, whose capacity limits the number of events per call.
    ///
    /// # Errors
    /// The error of `epoll_wait`, such as `EINTR`.
    pub fn wait(&self, limit: Option<&Timespec>, events: &mut Vec<Event>) -> Result<(), Errno> {
        events.clear();
        epoll::wait(&self.epoll, spare_capacity(events), limit)?;
        let registered = self.registered.borrow();
        events.retain(|event| {
            let data = event.data.u64();
            if data & OF_THE_RING == 0
                && let Some(readiness) = registered.get(data as usize)
                && readiness.process_event(event.flags)
            {
                self.has_woken.set(true);
            }
            data & OF_THE_RING != 0
        });
        Ok(())
    }

    /// Wakes a task that waits for something else than a descriptor.
    pub fn wake(&self, task: &WaitingTask) {
        self.has_woken.set(task.wake() || self.has_woken());
    }

    /// Whether a task was woken since the last call of [`Self::forget_woken`].
    pub fn has_woken(&self) -> bool {
        self.has_woken.get()
    }

    /// Resets [`Self::has_woken`]. Called before tasks run.
    pub fn forget_woken(&self) {
        self.has_woken.set(false);
    }

    /// Number of registered descriptors.
    pub fn watched(&self) -> usize {
        self.registered.borrow().len()
    }
}

impl Deref for Registration {
    type Target = Readiness;

    fn deref(&self) -> &Readiness {
        &self.readiness
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.poller.registered.borrow_mut().remove(self.index);
    }
}

/// Rounds a duration up to whole milliseconds, the precision of `epoll_wait`.
#[must_use]
pub fn whole_milliseconds(limit: Duration) -> Duration {
    Duration::from_millis(limit.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX))
}
