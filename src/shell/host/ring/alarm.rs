//! Preemption timer: posts a timeout's completion from a second thread while the executor thread runs tasks.
//!
//! glommio runs tasks until a completion appears in the ring's memory (`need_preempt`), without entering the ring. An
//! emulated ring therefore needs another thread that makes the completion visible when the timeout is due.
//!
//! Protocol: the executor thread writes the timeout's completion behind the tail of the completion queue and arms the alarm
//! ([`Alarm::arm`]). When the deadline has passed, the alarm thread changes [`AlarmState::set`] to [`RUNG`] and advances the
//! tail by one. Before the executor thread posts other completions, it disarms the alarm ([`Alarm::disarm`]). If the alarm
//! has already rung but the alarm thread has not advanced the tail yet, the executor thread advances the tail. The first
//! thread that changes `set` decides whether the alarm has rung, so neither thread ever waits for the other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use super::queues::Memory;

/// No alarm is set.
const UNSET: u64 = 0;
/// The alarm has rung. The value of an armed alarm always has the highest bit set.
const RUNG: u64 = 1;
/// Width of the deadline in [`AlarmState::set`]. Deadlines are in microseconds and wrap around after 36 minutes.
const DEADLINE_BITS: u32 = 31;
/// Longest time until a deadline. Later deadlines don't need an alarm, because the executor enters the ring earlier.
const AHEAD_MAX: Duration = Duration::from_secs(600);
/// Interval at which the alarm thread checks [`AlarmState::set`], and thus the longest delay of an alarm. The executor's
/// preemption timers have the same length (`shell/host/executor.rs`).
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug)]
struct AlarmState {
    /// [`UNSET`], [`RUNG`], or the deadline and the tail position of the completion (see [`pack`]).
    set: AtomicU64,
    /// An alarm was armed since the last check.
    was_set: AtomicBool,
    sleeps: AtomicBool,
    ended: AtomicBool,
    memory: Arc<Memory>,
    begun: Instant,
}

/// The alarm of one ring.
#[derive(Debug)]
pub struct Alarm {
    shared: Arc<AlarmState>,
    thread: Thread,
}

impl Alarm {
    /// Starts the alarm thread. Deadlines are relative to `begun`.
    ///
    /// # Errors
    /// The thread can't be created.
    pub fn start(memory: Arc<Memory>, begun: Instant) -> std::io::Result<Self> {
        let set = AtomicU64::new(UNSET);
        let [was_set, sleeps, ended] = [const { AtomicBool::new(false) }; 3];
        let shared = Arc::new(AlarmState { set, was_set, sleeps, ended, memory, begun });
        let own = Arc::clone(&shared);
        let handle = thread::Builder::new().name("ring-alarm".to_owned()).spawn(move || own.watch())?;
        Ok(Self { shared, thread: handle.thread().clone() })
    }

    /// Arms the alarm: at `deadline`, the completion at position `tail` is posted.
    pub fn arm(&self, deadline: Duration, tail: u32) {
        if deadline.saturating_sub(self.shared.begun.elapsed()) > AHEAD_MAX {
            return;
        }
        self.shared.was_set.store(true, Ordering::Relaxed);
        self.shared.set.store(pack(deadline, tail), Ordering::SeqCst);
        if self.shared.sleeps.load(Ordering::SeqCst) {
            self.thread.unpark();
        }
    }

    /// Disarms the alarm. Returns whether the alarm has rung, in which case its completion is posted.
    pub fn disarm(&self, tail: u32) -> bool {
        // Only this thread arms the alarm, so a relaxed load can't miss an armed alarm.
        if self.shared.set.load(Ordering::Relaxed) == UNSET {
            return false;
        }
        let has_rung = self.shared.set.swap(UNSET, Ordering::AcqRel) == RUNG;
        if has_rung {
            self.shared.post(tail);
        }
        has_rung
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        self.shared.ended.store(true, Ordering::SeqCst);
        self.thread.unpark();
    }
}

impl AlarmState {
    /// Posts the completion at position `tail`, unless the other thread has done so.
    fn post(&self, tail: u32) {
        let next = tail.wrapping_add(1);
        let _ = self.memory.tail().compare_exchange(tail, next, Ordering::AcqRel, Ordering::Relaxed);
    }

    /// The main loop of the alarm thread.
    fn watch(&self) {
        while !self.ended.load(Ordering::SeqCst) {
            let was_set = self.was_set.swap(false, Ordering::Relaxed);
            let set = self.set.load(Ordering::SeqCst);
            if set == UNSET || set == RUNG {
                // Waking this thread would cost a busy executor a system call in each round.
                if was_set {
                    thread::park_timeout(CHECK_INTERVAL);
                    continue;
                }
                self.sleeps.store(true, Ordering::SeqCst);
                if self.set.load(Ordering::SeqCst) <= RUNG && !self.ended.load(Ordering::SeqCst) {
                    thread::park();
                }
                self.sleeps.store(false, Ordering::SeqCst);
                self.was_set.store(false, Ordering::Relaxed);
                continue;
            }

            let left = left(set, self.begun.elapsed());
            if left.is_zero() {
                // The exchange fails if the executor thread has disarmed or rearmed the alarm in the meantime.
                if self.set.compare_exchange(set, RUNG, Ordering::AcqRel, Ordering::Relaxed).is_ok() {
                    #[allow(clippy::cast_possible_truncation, reason = "the lower half is the tail")]
                    self.post(set as u32);
                }
            } else {
                thread::park_timeout(left.min(CHECK_INTERVAL));
            }
        }
    }
}

fn pack(deadline: Duration, tail: u32) -> u64 {
    // Rounded up, so that no alarm rings early.
    let microseconds = deadline.as_nanos().div_ceil(1000) & ((1 << DEADLINE_BITS) - 1);
    #[allow(clippy::cast_possible_truncation, reason = "masked above")]
    let microseconds = microseconds as u64;
    1 << 63 | microseconds << 32 | u64::from(tail)
}

/// Time until a packed deadline, which may have wrapped around.
fn left(set: u64, now: Duration) -> Duration {
    let mask = (1u64 << DEADLINE_BITS) - 1;
    #[allow(clippy::cast_possible_truncation, reason = "only the lower bits count")]
    let now = now.as_micros() as u64;
    let ahead = (set >> 32).wrapping_sub(now) & mask;
    if ahead > mask / 2 { Duration::ZERO } else { Duration::from_micros(ahead) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_wrap_around_and_are_never_early() {
        let second = Duration::from_secs(1);
        for begun in [0, 1, 2147, 2148, 90_000].map(Duration::from_secs) {
            let set = pack(begun + second, 7);
            assert_eq!(left(set, begun), second);
            assert_eq!(left(set, begun + second), Duration::ZERO);
            assert_eq!(left(set, begun + second * 100), Duration::ZERO);
            let exact = begun + Duration::from_nanos(1500);
            assert_eq!(left(pack(exact, 7), begun + Duration::from_nanos(1999)), Duration::from_micros(1));
            assert!(set > RUNG);
        }
    }
}
