//! Emulation of io_uring's system calls for glommio, based on epoll.
//!
//! glommio sets, cancels and awaits timers several times per scheduling round, and polls one ring from another before
//! it sleeps. With the kernel's io_uring, the write of a single client needs eleven system calls for this. Emulated
//! rings only change memory. An idle thread sleeps in one epoll instance that also watches the sockets ([`Poller`]).
//! Disk operations go to [`super::disk`], so environments without io_uring behave almost identically.
//!
//! As in the kernel, each submission gets exactly one completion with the result of its system call, and a cancelled
//! operation has no effect after its cancellation.
//!
//! Differences from the kernel:
//! * Operations on a file must be cancelled before the file is closed and its descriptor reused. glommio does so.
//!   Operations that were left behind are cancelled when the reuse is detected.
//! * Operations on files in non-blocking mode wait until the file is ready instead of returning `EAGAIN`.
//! * Timeouts complete only during a call of the emulation, such as [`super::expire_timeouts`].
//! * Operations and flags that glommio doesn't use return `EINVAL`.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::config::RingKind;
use crate::shell::host::clock;
use crate::shell::host::readiness::{OF_THE_RING, Poller, WaitingTask, whole_milliseconds};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use rustix::event::Timespec;
use rustix::event::epoll::{self, Event, EventData, EventFlags};
use rustix::thread::sched_yield;
use slab::Slab;

use super::abi::{
    Completion, ENTER_EXT_ARG, ENTER_GETEVENTS, FEAT_EXT_ARG, FEAT_NODROP, FEAT_SINGLE_MMAP, SETUP_CQSIZE,
    SETUP_IOPOLL, SQE_LINK, SetupParams, op,
};
use super::calls::{DurableWrite, Execution, OpId, Operation, WOULD_BLOCK};
use super::disk::DiskBackend;
use super::queues::Queues;
use super::spin::Spin;

/// The kernel's limit.
const SQ_ENTRIES_MAX: u32 = 32_768;
/// Maximum number of events per call of `epoll_wait`.
const EVENTS: usize = 256;
/// Event data of [`DiskBackend::bell`]. Not a valid file descriptor.
const BELL: u64 = u64::MAX;
/// Events that epoll reports and that complete any operation, regardless of the requested events.
const ALWAYS: EventFlags = EventFlags::ERR.union(EventFlags::HUP).union(EventFlags::RDHUP);
/// An `io_uring_enter` that neither waits nor submits a timeout with a deadline still calls `epoll_wait` if the last
/// call is older than this, so that events are noticed while tasks are running.
const POLL_EVERY: Duration = Duration::from_micros(500);
/// Limit for a sleep after the thread was awake for [`POLL_EVERY`]. Works around a bug in glommio 0.9.0 (`LocalExecutor::run`): if the
/// preemption timer or another event fires before a scheduling round has run its first task, glommio goes to sleep although tasks
/// are ready. Neither can happen sooner after a sleep.
const NAP: Duration = Duration::from_millis(2);
/// Limit for all other sleeps.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Events for which regular files are always ready.
const FILE_IS_READY: EventFlags = EventFlags::IN.union(EventFlags::OUT);

/// A positive error number.
pub type Errno = i32;

/// The event for which an operation waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitsFor {
    /// The end of the preceding operation of its chain. Also the value while an operation is being started or
    /// completed.
    Predecessor,
    /// The readiness of a file.
    File(RawFd),
    /// The deadline of a timeout, or the number of completions after which the timeout ends.
    Time,
    /// A completion in another ring.
    Ring(usize),
    /// The result of a disk operation ([`super::disk`]).
    Disk,
}

#[derive(Debug)]
struct PendingOp {
    ring: usize,
    operation: Operation,
    waits_for: WaitsFor,
    /// Duration of a timeout, measured from its start.
    span: Option<Duration>,
    deadline: Option<Duration>,
    /// For timeouts that wait for completions: the value of [`Ring::count`] that ends the timeout.
    until_count: Option<u32>,
    /// The linked operation, which starts after this operation has succeeded.
    next: Option<OpId>,
    /// The `LINK_TIMEOUT` that limits this operation.
    limit: Option<OpId>,
    /// For a `LINK_TIMEOUT`: the limited operation.
    limited: Option<OpId>,
    was_tried: bool,
}

#[derive(Debug)]
struct Ring {
    fd: RawFd,
    /// The ring was created with [`SETUP_IOPOLL`].
    is_polled: bool,
    queues: Queues,
    /// Number of completions so far, modulo 2³², without those of expired timeouts.
    count: u32,
    /// Poll operations on this ring's descriptor.
    watchers: Vec<OpId>,
    /// Timeouts that end after a number of completions.
    counting: Vec<OpId>,
}

/// All rings of one thread.
pub struct Rings {
    rings: Vec<Ring>,
    ops: Slab<PendingOp>,
    by_user_data: HashMap<(usize, u64), OpId, FixedState>,
    /// Operations that wait for a file, indexed by descriptor.
    files: Vec<Vec<OpId>>,
    /// Deadlines, relative to `begun`.
    timers: BTreeSet<(Duration, OpId)>,
    poller: Rc<Poller>,
    events: Vec<Event>,
    disk: DiskBackend,
    /// The result of [`Self::start_write`], and the task that waits for it.
    write: (Option<i32>, WaitingTask),
    spin: Spin,
    begun: Instant,
    /// Time of the last call or `epoll_wait`, relative to `begun`.
    now: Duration,
    /// Time of the last `epoll_wait`, relative to `begun`.
    last_poll: Duration,
    /// The value of `last_poll` at the end of the last wait.
    awake_since: Duration,
}

impl Rings {
    /// Creates the state of a thread without rings. `kind` selects the implementation of disk operations.
    ///
    /// # Errors
    /// The process has no free file descriptor.
    pub fn new(kind: RingKind) -> io::Result<Self> {
        let (poller, disk) = (Poller::here()?, DiskBackend::new(kind)?);
        epoll::add(poller.epoll(), disk.bell(), EventData::new_u64(BELL), EventFlags::IN | EventFlags::ET)?;
        Ok(Self {
            rings: Vec::new(),
            ops: Slab::new(),
            by_user_data: HashMap::default(),
            files: Vec::new(),
            timers: BTreeSet::new(),
            poller,
            events: Vec::with_capacity(EVENTS),
            disk,
            write: Default::default(),
            spin: Spin::new(),
            begun: clock::monotonic(),
            now: Duration::ZERO,
            last_poll: Duration::ZERO,
            awake_since: Duration::ZERO,
        })
    }

    /// Implements `io_uring_setup`. Returns the descriptor of a new ring.
    ///
    /// # Errors
    /// `EINVAL` for sizes that the kernel would reject, or an error of the memory allocation.
    pub fn setup(&mut self, entries: u32, params: &mut SetupParams) -> Result<OwnedFd, Errno> {
        let cq_entries = if params.flags & SETUP_CQSIZE == 0 { entries.saturating_mul(2) } else { params.cq_entries };
        if entries == 0 || entries > SQ_ENTRIES_MAX || cq_entries < entries || cq_entries > 2 * SQ_ENTRIES_MAX {
            return Err(libc::EINVAL);
        }
        let (sq_entries, cq_entries) = (entries.next_power_of_two(), cq_entries.next_power_of_two());
        let number = |error: io::Error| error.raw_os_error().unwrap_or(libc::ENOMEM);
        let (file, queues) = Queues::create(sq_entries, cq_entries).map_err(number)?;
        queues.describe(params);
        params.features = FEAT_SINGLE_MMAP | FEAT_NODROP | FEAT_EXT_ARG;
        let fd = file.as_raw_fd();
        let (watchers, counting) = (Vec::new(), Vec::new());
        let is_polled = params.flags & SETUP_IOPOLL != 0;
        let ring = Ring { fd, is_polled, queues, count: 0, watchers, counting };
        // Closing a ring is not reported. A reused descriptor shows that the old ring was closed.
        match self.rings.iter().position(|ring| ring.fd == fd) {
            Some(old) => {
                self.forget(old);
                self.rings[old] = ring;
            }
            None => self.rings.push(ring),
        }
        Ok(file)
    }

    /// Drops all operations of a closed ring.
    fn forget(&mut self, ring: usize) {
        let gone: Vec<OpId> = self.ops.iter().filter(|(_, op)| op.ring == ring).map(|(id, _)| id).collect();
        for id in gone {
            if self.ops[id].waits_for == WaitsFor::Disk {
                // The identifier must not be reused before the result of the disk operation has arrived. Linked operations are
                // removed.
                let op = &mut self.ops[id];
                (op.ring, op.next, op.limit) = (usize::MAX, None, None);
            } else {
                self.leave(id);
                self.ops.remove(id);
            }
        }
        self.by_user_data.retain(|(owner, _), _| *owner != ring);
    }

    /// Implements `io_uring_enter`: starts up to `submitted` operations, and with `ENTER_GETEVENTS` waits for `wanted`
    /// completions or until `limit` has passed. Returns the number of operations started.
    ///
    /// # Errors
    /// * `EINVAL`: a flag isn't supported.
    /// * `EBADF`: the ring belongs to another thread.
    /// * `ETIME`: the time limit was reached and nothing was submitted.
    /// * `EINTR`: nothing was submitted, and a task that waited for a socket is ready, or a wait without a time limit
    ///   was as long as [`NAP`] or [`SLEEP_MAX`].
    pub fn enter(
        &mut self,
        fd: RawFd,
        submitted: u32,
        wanted: u32,
        flags: u32,
        limit: Option<Duration>,
    ) -> Result<u32, Errno> {
        if flags & !(ENTER_GETEVENTS | ENTER_EXT_ARG) != 0 {
            return Err(libc::EINVAL);
        }
        let ring = self.ring(fd).ok_or(libc::EBADF)?;
        self.now = self.begun.elapsed();
        self.rings[ring].queues.refill();
        let (taken, has_deadline) = self.submit(ring, submitted);
        self.take_results();
        let waited = if flags & ENTER_GETEVENTS != 0 && self.rings[ring].queues.ready() < wanted {
            let waited = self.wait(ring, wanted, limit);
            self.poller.forget_woken();
            waited
        } else {
            // A ring in polling mode asks for completions in each call, which is no reason to call `epoll_wait`.
            let asks = flags & ENTER_GETEVENTS != 0 && !self.rings[ring].is_polled;
            if asks || !has_deadline && self.now - self.last_poll > POLL_EVERY {
                let _ = self.poll_events(Some(Duration::ZERO));
            }
            self.expire();
            Ok(())
        };
        if taken > 0 { Ok(taken) } else { waited.map(|()| 0) }
    }

    /// Starts the work of [`super::write_and_sync`], which belongs to no ring.
    ///
    /// # Errors
    /// No worker thread exists and none can be created.
    pub fn start_write(&mut self, write: &DurableWrite) -> Result<(), Errno> {
        self.disk.start_write(write).map_err(|error| error.raw_os_error().unwrap_or(libc::EAGAIN))
    }

    /// Takes the result of that work.
    pub fn poll_write(&mut self, context: &Context<'_>) -> Poll<i32> {
        let (result, task) = &mut self.write;
        if result.is_none() {
            task.wait(context);
        }
        result.take().map_or(Poll::Pending, Poll::Ready)
    }

    fn ring(&self, fd: RawFd) -> Option<usize> {
        self.rings.iter().position(|ring| ring.fd == fd)
    }

    /// Starts up to `most` operations. Returns their number, and whether a timeout with a deadline is among them.
    fn submit(&mut self, ring: usize, most: u32) -> (u32, bool) {
        let (mut taken, mut has_deadline) = (0, false);
        let (mut first, mut last) = (None, None);

        while taken < most
            && let Some(operation) = self.rings[ring].queues.take()
        {
            taken += 1;
            let (span, submission) = (operation.span(), *operation.submission());
            has_deadline |= span.is_some();

            let id = self.ops.insert(PendingOp {
                ring,
                operation,
                waits_for: WaitsFor::Predecessor,
                span,
                deadline: None,
                until_count: None,
                next: None,
                limit: None,
                limited: None,
                was_tried: false,
            });
            if submission.user_data != 0 {
                self.by_user_data.insert((ring, submission.user_data), id);
            }

            match last {
                Some(before) if submission.opcode == op::LINK_TIMEOUT => {
                    self.ops[before].limit = Some(id);
                    self.ops[id].limited = last;
                }
                Some(before) => self.ops[before].next = Some(id),
                None => first = Some(id),
            }
            if submission.flags & SQE_LINK != 0 {
                // An operation after a `LINK_TIMEOUT` is linked to the limited operation.
                last = self.ops[id].limited.or(Some(id));
            } else {
                last = None;
                self.start(first.take().expect("a chain has a first"));
            }
        }

        if let Some(first) = first {
            self.start(first);
        }
        (taken, has_deadline)
    }

    /// Starts an operation. The operation may complete immediately.
    fn start(&mut self, id: OpId) {
        let (ring, submission) = (self.ops[id].ring, *self.ops[id].operation.submission());
        if submission.flags & !SQE_LINK != 0 {
            return self.finish(id, -libc::EINVAL);
        }
        match submission.opcode {
            op::NOP => return self.finish(id, 0),
            op::TIMEOUT if submission.op_flags == 0 => self.start_timeout(id),
            op::TIMEOUT_REMOVE | op::ASYNC_CANCEL | op::POLL_REMOVE if submission.op_flags == 0 => {
                let result = self.cancel(ring, submission.address, submission.opcode);
                return self.finish(id, result);
            }
            op::POLL_ADD => match self.ring(submission.fd) {
                Some(watched) if self.rings[watched].queues.ready() > 0 => {
                    return self.finish(id, libc::POLLIN.into());
                }
                Some(watched) => {
                    self.ops[id].waits_for = WaitsFor::Ring(watched);
                    self.rings[watched].watchers.push(id);
                }
                None => self.wait_for_file(id),
            },
            _ => match self.ops[id].operation.execution() {
                None => return self.finish(id, -libc::EINVAL),
                Some(Execution::Quick) => {
                    let result = self.ops[id].operation.call(false).run();
                    return self.finish(id, result);
                }
                Some(Execution::Blocks) => self.start_on_disk(id),
                Some(Execution::ReadyOrBlocks(_)) => self.wait_for_file(id),
                Some(Execution::Tries(_)) => return self.attempt(id),
            },
        }
        // The operation has started, so its time limit starts too.
        if let Some(limit) = self.ops.get(id).and_then(|op| op.limit) {
            self.start_timeout(limit);
        }
    }

    fn start_timeout(&mut self, id: OpId) {
        let op = &mut self.ops[id];
        op.waits_for = WaitsFor::Time;
        op.deadline = op.span.and_then(|span| self.now.checked_add(span));
        if let Some(deadline) = op.deadline {
            self.timers.insert((deadline, id));
        }
        let submission = op.operation.submission();
        if submission.opcode == op::TIMEOUT && submission.offset != 0 {
            let ring = &mut self.rings[op.ring];
            #[allow(clippy::cast_possible_truncation, reason = "the kernel uses the same 32 bits")]
            let until = ring.count.wrapping_add(submission.offset as u32);
            op.until_count = Some(until);
            ring.counting.push(id);
        }
    }

    fn start_on_disk(&mut self, id: OpId) {
        self.ops[id].waits_for = WaitsFor::Disk;
        if let Err(error) = self.disk.start(id, &self.ops[id].operation) {
            self.ops[id].waits_for = WaitsFor::Predecessor;
            self.finish(id, -error.raw_os_error().unwrap_or(libc::EAGAIN));
        }
    }

    /// Attempts an operation. If it would block, the operation waits for its file.
    fn attempt(&mut self, id: OpId) {
        let op = &mut self.ops[id];
        let result = op.operation.attempt(std::mem::replace(&mut op.was_tried, true));
        if result != WOULD_BLOCK {
            return self.finish(id, result);
        }
        if op.waits_for == WaitsFor::Predecessor {
            self.wait_for_file(id);
            if let Some(limit) = self.ops.get(id).and_then(|op| op.limit) {
                self.start_timeout(limit);
            }
        }
    }

    /// Makes an operation wait until its file is ready.
    fn wait_for_file(&mut self, id: OpId) {
        let fd = self.ops[id].operation.submission().fd;
        let Ok(index) = usize::try_from(fd) else { return self.finish(id, -libc::EBADF) };
        if self.files.len() <= index {
            self.files.resize_with(index + 1, Vec::new);
        }
        self.ops[id].waits_for = WaitsFor::File(fd);
        self.files[index].push(id);
        self.arm(fd);
    }

    /// Registers the events for which operations on a file wait.
    fn arm(&mut self, fd: RawFd) {
        let waiting = &self.files[fd.cast_unsigned() as usize];
        let events =
            waiting.iter().fold(EventFlags::ONESHOT | ALWAYS, |all, &id| all | wanted(&self.ops[id].operation));
        let (is_alone, newest) = (waiting.len() == 1, waiting[waiting.len() - 1]);
        let operation = self.ops[newest].operation;

        let data = EventData::new_u64(OF_THE_RING | u64::from(fd.cast_unsigned()));
        let armed = match epoll::modify(self.poller.epoll(), operation.file(), data, events) {
            Err(rustix::io::Errno::NOENT) if is_alone => {
                epoll::add(self.poller.epoll(), operation.file(), data, events)
            }
            Err(rustix::io::Errno::NOENT) => {
                // The descriptor refers to a new file. Cancel the operations that were left behind on the old file.
                for id in self.files[fd.cast_unsigned() as usize].clone() {
                    if id != newest {
                        self.finish(id, -libc::ECANCELED);
                    }
                }
                let events = wanted(&operation) | EventFlags::ONESHOT | ALWAYS;
                epoll::add(self.poller.epoll(), operation.file(), data, events)
            }
            other => other,
        };

        match armed {
            Ok(()) => {}
            // epoll doesn't support regular files, which count as always ready.
            Err(rustix::io::Errno::PERM) => {
                self.leave(newest);
                if operation.submission().opcode == op::POLL_ADD {
                    let events = wanted(&operation) & FILE_IS_READY;
                    self.finish(newest, events.bits().cast_signed());
                } else {
                    self.start_on_disk(newest);
                }
            }
            Err(error) => self.finish(newest, -error.raw_os_error()),
        }
    }

    /// Continues the operations that wait for a file.
    fn on_ready(&mut self, fd: RawFd, events: EventFlags) {
        let index = fd.cast_unsigned() as usize;
        let mut at = 0;
        while let Some(&id) = self.files[index].get(at) {
            let operation = self.ops[id].operation;
            let matching = events & (wanted(&operation) | ALWAYS);
            if !matching.is_empty() {
                if operation.submission().opcode == op::POLL_ADD {
                    self.finish(id, matching.bits().cast_signed());
                } else {
                    self.attempt(id);
                }
            }
            // Completed operations have left the list, so the next operation is at the same index.
            at += usize::from(self.files[index].get(at) == Some(&id));
        }
        if !self.files[index].is_empty() {
            self.arm(fd);
        }
    }

    /// Removes an operation from the list in which it waits.
    fn leave(&mut self, id: OpId) {
        let op = &mut self.ops[id];
        let waits_for = std::mem::replace(&mut op.waits_for, WaitsFor::Predecessor);
        let list = match waits_for {
            WaitsFor::Predecessor | WaitsFor::Disk => return,
            WaitsFor::File(fd) => &mut self.files[fd.cast_unsigned() as usize],
            WaitsFor::Ring(ring) => &mut self.rings[ring].watchers,
            WaitsFor::Time => {
                if let Some(deadline) = op.deadline {
                    self.timers.remove(&(deadline, id));
                }
                if op.until_count.is_none() {
                    return;
                }
                &mut self.rings[op.ring].counting
            }
        };
        // Not `swap_remove`: operations on a file are served in their order.
        if let Some(at) = list.iter().position(|&other| other == id) {
            list.remove(at);
        }
    }

    /// Posts the completion of an operation, and continues the operations that depend on it.
    fn finish(&mut self, id: OpId, result: i32) {
        let (ring, user_data) = (self.ops[id].ring, self.ops[id].operation.submission().user_data);
        if ring < self.rings.len() {
            self.rings[ring].queues.post(Completion { user_data, result, flags: 0 });
        }
        self.continue_after(id, result);
    }

    /// Continues after the completion of an operation was posted.
    fn continue_after(&mut self, id: OpId, result: i32) {
        self.leave(id);
        let op = self.ops.remove(id);
        let submission = op.operation.submission();
        if self.by_user_data.get(&(op.ring, submission.user_data)) == Some(&id) {
            self.by_user_data.remove(&(op.ring, submission.user_data));
        }
        if op.ring < self.rings.len() {
            let has_expired = submission.opcode == op::TIMEOUT && result == -libc::ETIME;
            self.on_posted(op.ring, !has_expired);
        }
        if let Some(limited) = op.limited.and_then(|limited| self.ops.get_mut(limited)) {
            limited.limit = None;
        }
        if let Some(limit) = op.limit {
            self.finish(limit, -libc::ECANCELED);
        }
        match op.next {
            Some(next) if result < 0 => self.finish(next, -libc::ECANCELED),
            Some(next) => self.start(next),
            None => {}
        }
    }

    /// Completes the operations that wait for a completion in this ring. `counts` tells whether the new completion
    /// increments [`Ring::count`].
    fn on_posted(&mut self, ring: usize, counts: bool) {
        self.rings[ring].count = self.rings[ring].count.wrapping_add(counts.into());
        while let Some(id) = self.rings[ring].watchers.pop() {
            self.ops[id].waits_for = WaitsFor::Predecessor;
            self.finish(id, libc::POLLIN.into());
        }
        let count = self.rings[ring].count;
        let is_reached = |until: u32| count.wrapping_sub(until).cast_signed() >= 0;
        while let Some(&id) =
            self.rings[ring].counting.iter().find(|&&id| self.ops[id].until_count.is_some_and(is_reached))
        {
            self.finish(id, 0);
        }
    }

    /// Cancels the operation with this `user_data`. Returns 0, `-ENOENT`, or `-EALREADY` if the operation can't be stopped.
    /// `by` is the cancelling operation: `POLL_REMOVE` and `TIMEOUT_REMOVE` only cancel polls and timeouts.
    fn cancel(&mut self, ring: usize, user_data: u64, by: u8) -> i32 {
        let found = self.by_user_data.get(&(ring, user_data)).copied();
        let finds = |id: &OpId| match by {
            op::POLL_REMOVE => self.ops[*id].operation.submission().opcode == op::POLL_ADD,
            op::TIMEOUT_REMOVE => self.ops[*id].operation.submission().opcode == op::TIMEOUT,
            _ => true,
        };
        match found.filter(finds) {
            None => -libc::ENOENT,
            Some(id) => match self.ops[id].waits_for {
                // The kernel doesn't find operations that have not started either.
                WaitsFor::Predecessor => -libc::ENOENT,
                WaitsFor::Disk => -libc::EALREADY,
                _ => {
                    self.finish(id, -libc::ECANCELED);
                    0
                }
            },
        }
    }

    /// Posts the results of disk operations. Returns whether there were any.
    fn take_results(&mut self) -> bool {
        let mut has_any = false;
        while let Some((id, result)) = self.disk.result() {
            if id == DurableWrite::ID {
                self.write.0 = Some(result);
                self.poller.wake(&self.write.1);
            } else {
                self.ops[id].waits_for = WaitsFor::Predecessor;
                self.finish(id, result);
            }
            has_any = true;
        }
        has_any
    }

    /// Processes events of files and results of disk operations. Waits for them up to `limit`.
    fn poll_events(&mut self, limit: Option<Duration>) -> Result<(), Errno> {
        let sleeps = limit != Some(Duration::ZERO);
        if sleeps {
            self.disk.will_sleep(true);
        }
        let limit = if self.take_results() { Some(Duration::ZERO) } else { limit };
        let limit = limit.and_then(|limit| Timespec::try_from(whole_milliseconds(limit)).ok());
        let mut events = std::mem::take(&mut self.events);
        let waited = self.poller.wait(limit.as_ref(), &mut events);
        if sleeps {
            self.disk.will_sleep(false);
        }
        self.now = self.begun.elapsed();
        self.last_poll = self.now;
        for event in events.drain(..) {
            match event.data.u64() {
                BELL => {}
                #[allow(clippy::cast_possible_truncation, reason = "the lower half is the descriptor")]
                data => self.on_ready(data as RawFd, event.flags),
            }
        }
        self.events = events;
        self.take_results();

        // The kernel's io_uring interrupts the wait between a write and its sync.
        waited.or_else(|error| if error == rustix::io::Errno::INTR { Ok(()) } else { Err(error.raw_os_error()) })
    }

    /// Whether a wait for `wanted` completions has ended.
    fn is_over(&self, ring: usize, wanted: u32) -> bool {
        self.poller.has_woken() || self.rings[ring].queues.ready() >= wanted
    }

    /// Waits for completions in one ring, or until a task is ready.
    fn wait(&mut self, ring: usize, wanted: u32, limit: Option<Duration>) -> Result<(), Errno> {
        let (begun, spin_time) = (self.now, self.spin.limit());
        while !self.is_over(ring, wanted) && self.now - begun < spin_time {
            // `sleep` below repeats the call and returns the error.
            let _ = self.poll_events(Some(Duration::ZERO));
            self.expire();
            if !self.is_over(ring, wanted) {
                sched_yield();
            }
        }

        let waited = if self.is_over(ring, wanted) { Ok(()) } else { self.sleep(ring, wanted, limit) };
        self.spin.waited(begun..self.now);
        self.awake_since = self.last_poll;
        // A ready task is no completion, so `EINTR` tells glommio that the wait has ended early.
        waited.and(if self.rings[ring].queues.ready() >= wanted { Ok(()) } else { Err(libc::EINTR) })
    }

    fn sleep(&mut self, ring: usize, wanted: u32, limit: Option<Duration>) -> Result<(), Errno> {
        let until = self.now + limit.unwrap_or(if self.now - self.awake_since > POLL_EVERY { NAP } else { SLEEP_MAX });
        loop {
            let next = self.timers.first().map_or(until, |(deadline, _)| until.min(*deadline));
            self.poll_events(Some(next.saturating_sub(self.now)))?;
            self.expire();
            if self.is_over(ring, wanted) {
                return Ok(());
            }
            if until <= self.now {
                return Err(if limit.is_some() { libc::ETIME } else { libc::EINTR });
            }
        }
    }

    /// Implements [`super::expire_timeouts`].
    pub fn expire_now(&mut self) {
        self.now = self.begun.elapsed();
        self.expire();
    }

    /// Completes the operations whose timeouts have expired.
    fn expire(&mut self) {
        while let Some(&(deadline, id)) = self.timers.first()
            && deadline <= self.now
        {
            if let Some(limited) = self.ops[id].limited {
                if self.ops[limited].waits_for == WaitsFor::Disk {
                    // A disk operation can't be stopped. Its time limit completes together with the operation.
                    self.timers.remove(&(deadline, id));
                    continue;
                }
                self.finish(id, -libc::ETIME);
                self.finish(limited, -libc::ECANCELED);
            } else {
                self.finish(id, -libc::ETIME);
            }
        }
    }
}

/// The events for which an operation waits.
fn wanted(operation: &Operation) -> EventFlags {
    match operation.execution() {
        Some(Execution::Tries(events) | Execution::ReadyOrBlocks(events)) => events,
        _ => EventFlags::from_bits_retain(operation.submission().op_flags & 0xffff),
    }
}
