//! Time limits of connections.
//!
//! 1. A limit counts in full seconds, so that requests need neither timers nor clocks. A connection is closed up to two
//!    seconds after its limit, but not before, unless [`Deadline::hurry`] or [`Deadline::end`] is called.
//! 2. There is no limit while a request is being served, while a watch waits for events, or while events of the v3 API wait
//!    for their client.
//! 3. A client that reads less than [`READ_PER_SECOND_MIN`] counts as one that reads nothing, because the kernel
//!    accepts a few bytes even if the client reads nothing.

use std::cell::Cell;

use crate::config::Timeouts;

/// Bytes per second. A slower client could occupy the memory of a large response for hours.
const READ_PER_SECOND_MIN: u64 = 8 << 10;

/// The event that a connection is waiting for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// The first byte of a request.
    Idle,
    /// The rest of a head.
    Head,
    /// The rest of a body.
    Body,
    /// Space in the socket's send buffer, because the client doesn't read.
    Writing,
    /// Like `Writing`, with watches of the v3 API. Their further events take no memory, so the client may pause, as with etcd.
    WritingEvents,
    /// A result of the server. New connections start in this phase, so that the next phase is always a change.
    #[default]
    Served,
}

/// The time limit of a connection.
#[derive(Debug, Default)]
pub struct Deadline {
    phase: Cell<Phase>,
    /// The second in which the phase has started, or has made progress for the last time.
    since: Cell<u32>,
    is_overdue: Cell<bool>,
    /// Number of bytes that the client has read since the second in `since`.
    read: Cell<u64>,
}

impl Deadline {
    /// Starts a phase. If it is the current one, its time limit isn't extended.
    pub fn enter(&self, phase: Phase, second: u32) {
        if self.phase.replace(phase) != phase {
            self.since.set(second);
            self.is_overdue.set(false);
            self.read.set(0);
        }
    }

    /// Starts the phase [`Phase::Served`].
    pub fn serve(&self) {
        self.phase.set(Phase::Served);
        self.is_overdue.set(false);
    }

    /// Makes the connection overdue if it waits for a request, so that the connection limit allows another connection.
    /// Returns false if the connection doesn't wait for a request, or was overdue already.
    pub fn hurry(&self) -> bool {
        let is_idle = matches!(self.phase.get(), Phase::Idle | Phase::Head);
        is_idle && !self.is_overdue.replace(true)
    }

    /// Whether the connection waits for space in its socket.
    pub fn is_writing(&self) -> bool {
        matches!(self.phase.get(), Phase::Writing | Phase::WritingEvents)
    }

    /// The current phase, if its time limit has passed.
    pub fn overdue(&self) -> Option<Phase> {
        self.is_overdue.get().then(|| self.phase.get())
    }

    /// Records that the client has read some bytes in [`Phase::Writing`].
    pub fn sent(&self, bytes: usize) {
        self.read.set(self.read.get() + bytes as u64);
    }

    /// Checks the time limit. Returns true once when it has passed.
    pub fn check(&self, timeouts: &Timeouts, second: u32) -> bool {
        let limit = match self.phase.get() {
            Phase::Idle => timeouts.idle,
            Phase::Head => timeouts.head,
            Phase::Body => timeouts.body,
            Phase::Writing => timeouts.write,
            Phase::WritingEvents | Phase::Served => None,
        };
        // The phase has started during its first second, which therefore doesn't count.
        let Some(limit) = limit.filter(|limit| second.wrapping_sub(self.since.get()) > limit.get()) else {
            return false;
        };
        let makes_progress = self.read.replace(0) >= u64::from(limit.get()) * READ_PER_SECOND_MIN;
        if self.phase.get() == Phase::Writing && makes_progress {
            self.since.set(second);
            return false;
        }
        !self.is_overdue.replace(true)
    }

    /// Makes the connection overdue in any phase.
    pub fn end(&self) {
        self.is_overdue.set(true);
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    const TIMEOUTS: Timeouts =
        Timeouts { idle: NonZeroU32::new(10), head: NonZeroU32::new(2), body: NonZeroU32::new(3), write: None };

    #[test]
    fn a_head_that_arrives_byte_by_byte_is_reported_as_overdue_once() {
        let deadline = Deadline::default();
        deadline.enter(Phase::Head, 5);
        for second in 5..=7 {
            deadline.enter(Phase::Head, second);
            assert!(!deadline.check(&TIMEOUTS, second), "{second}");
        }
        assert!(deadline.check(&TIMEOUTS, 8));
        assert_eq!(deadline.overdue(), Some(Phase::Head));
        assert!(!deadline.check(&TIMEOUTS, 9), "the time limit is reported once");
        deadline.enter(Phase::Body, 9);
        assert_eq!(deadline.overdue(), None, "the body has its own time");
        assert!(!deadline.check(&TIMEOUTS, 12));
        assert!(deadline.check(&TIMEOUTS, 13));
    }

    #[test]
    fn some_phases_have_no_limit() {
        let deadline = Deadline::default();
        deadline.serve();
        assert!(!deadline.check(&TIMEOUTS, 1_000_000));
        deadline.enter(Phase::Writing, 0);
        assert!(!deadline.check(&TIMEOUTS, 1_000_000));
        deadline.enter(Phase::Idle, 20);
        assert!(!deadline.check(&TIMEOUTS, 30));
        assert!(deadline.check(&TIMEOUTS, 31));
        deadline.serve();
        assert_eq!(deadline.overdue(), None);
    }

    #[test]
    fn seconds_may_wrap() {
        let deadline = Deadline::default();
        deadline.enter(Phase::Head, u32::MAX);
        assert!(!deadline.check(&TIMEOUTS, 1));
        assert!(deadline.check(&TIMEOUTS, 2));
    }

    #[test]
    fn a_client_that_keeps_reading_is_not_overdue_but_a_slow_one_is() {
        let timeouts = Timeouts { write: NonZeroU32::new(2), ..TIMEOUTS };
        let deadline = Deadline::default();
        deadline.enter(Phase::Writing, 0);
        for second in 1..20 {
            deadline.sent(READ_PER_SECOND_MIN as usize);
            assert!(!deadline.check(&timeouts, second), "{second}");
        }
        for second in 20..25 {
            deadline.sent(100);
            if deadline.check(&timeouts, second) {
                assert_eq!(deadline.overdue(), Some(Phase::Writing));
                return;
            }
        }
        panic!("a client that reads a few bytes per second must be overdue");
    }
}
