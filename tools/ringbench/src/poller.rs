//! The clock of a load, and its wait for sockets.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

use crate::error::BenchError;

const TIMER: Token = Token(usize::MAX - 1);

pub struct Poller {
    poll: Poll,
    /// The timeout of epoll is rounded up to milliseconds, which would add to each latency that counts from a planned time.
    timer: OwnedFd,
    timer_end: Duration,
    origin: Instant,
}

impl Poller {
    pub fn new() -> Result<Self, BenchError> {
        let create = || {
            let (poll, timer) = (Poll::new()?, timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?);
            poll.registry().register(&mut SourceFd(&timer.as_raw_fd()), TIMER, Interest::READABLE)?;
            Ok(Self { poll, timer, timer_end: Duration::ZERO, origin: Instant::now() })
        };
        create().map_err(BenchError::io("wait for sockets"))
    }

    pub fn registry(&self) -> &Registry {
        self.poll.registry()
    }

    /// The time since the creation.
    pub fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Waits for events of sockets, at most until the time `end` or a signal.
    pub fn wait<'a>(
        &mut self,
        events: &'a mut Events,
        end: Duration,
    ) -> Result<impl Iterator<Item = &'a Event> + use<'a>, BenchError> {
        match self.poll_until(events, end) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => Err(BenchError::io("wait for sockets")(error)),
            _ => Ok(events.iter().filter(|event| event.token() != TIMER)),
        }
    }

    fn poll_until(&mut self, events: &mut Events, end: Duration) -> io::Result<()> {
        let left = end.saturating_sub(self.now());
        if left.is_zero() {
            return self.poll.poll(events, Some(Duration::ZERO));
        }

        if std::mem::replace(&mut self.timer_end, end) != end {
            let it_value = Timespec::try_from(left).map_err(io::Error::other)?;
            let once = Itimerspec { it_interval: Timespec::default(), it_value };
            timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;
        }
        self.poll.poll(events, None)
    }
}
