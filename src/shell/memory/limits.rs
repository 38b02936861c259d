//! The memory limits for clients: the pools for requests and responses (`pool.rs`), and the measurements of the process.
//!
//! The response for a v2 directory, and the values that a v3 range copies to sort them, must fit into the limit for responses.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use super::pool::Pool;
use super::reservation::Total;
use crate::config::Ceilings;
use crate::shell::host::notify::Notify;
use crate::shell::memory::size::MemorySize;
use crate::shell::memory::warnings::MemoryWarnings;

/// The decisions of `guard.rs`, which measures the memory of the process.
pub struct ProcessMemory {
    pub size: Cell<MemorySize>,
    /// Whether the process has recently exceeded [`MemorySize::threshold`]. Shared with the thread for searches.
    pub is_short: Arc<AtomicBool>,
    /// The result of [`MemorySize::connection_bytes_max`] for the last measurement.
    pub connection_bytes_max: Cell<Option<u64>>,
    /// A measurement has exceeded [`MemorySize::threshold`].
    pub eviction_due: Notify,
    /// The time of the next measurement.
    pub(super) next_check: Cell<Option<Instant>>,
    /// Starts the next measurement.
    pub(super) check_wanted: Notify,
}

impl ProcessMemory {
    fn new(size: MemorySize) -> Self {
        Self {
            size: Cell::new(size),
            is_short: Arc::default(),
            connection_bytes_max: Cell::new(None),
            eviction_due: Notify::default(),
            next_check: Cell::new(None),
            check_wanted: Notify::default(),
        }
    }

    /// Starts the next measurement if it is due. A task that can run for long calls this function, because timers are late
    /// while the event loop and the processors are busy.
    #[inline]
    pub fn check_if_due(&self, now: Instant) {
        if self.next_check.get().is_some_and(|due| now >= due) {
            self.check_wanted.notify();
        }
    }

    /// Whether clients get no further memory.
    #[inline]
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }
}

/// The memory limits of a member, and their current use.
pub struct MemoryLimits {
    ceilings: Ceilings,
    pub process: ProcessMemory,
    pub warnings: MemoryWarnings,
    /// The pool for requests.
    pub bodies: Rc<Pool>,
    /// The pool for the buffers of responses.
    pub responses: Rc<Pool>,
    /// The pool for the events in mailboxes.
    pub events: Rc<Total>,
    /// The pool for watches, locks, observers and streams.
    pub watches: Rc<Total>,
    pub watches_bytes_max: u64,
    /// The connections, without their buffers and calls.
    pub connections: Rc<Total>,
}

impl MemoryLimits {
    #[must_use]
    pub fn new(ceilings: Ceilings, watches_bytes_max: u64, size: MemorySize) -> Self {
        Self {
            bodies: Pool::new(ceilings.bodies),
            responses: Pool::new(ceilings.answers),
            ceilings,
            process: ProcessMemory::new(size),
            warnings: MemoryWarnings::default(),
            watches: Rc::default(),
            watches_bytes_max,
            events: Rc::default(),
            connections: Rc::default(),
        }
    }

    /// The memory that clients keep for as long as they are connected. Unlike buffers, backpressure can't limit it.
    pub fn client_bytes(&self) -> u64 {
        self.connections.bytes() + self.watches.bytes()
    }

    /// Whether a response of `bytes` exceeds the limit for all responses together.
    #[must_use]
    pub const fn is_too_large(&self, bytes: u64) -> bool {
        bytes > self.ceilings.answers
    }

    pub const fn ceilings(&self) -> &Ceilings {
        &self.ceilings
    }
}
