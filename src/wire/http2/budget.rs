//! Limits frames that cause work without being part of a request: pings, settings, resets, empty frames and window updates.
//!
//! Each connection has a budget, which such frames reduce, and which time and responses refill. It is large enough for common
//! client libraries under load: grpc-go, netty and grpc-core send a ping for each response to measure the bandwidth, and then
//! change their settings. Some libraries send a WINDOW_UPDATE for each frame. All of them cancel thousands of calls at once
//! when a deadline passes.

/// The initial and maximum budget.
const FULL: i32 = 250_000;
const PER_SECOND: i32 = 25_000;
/// Added for each DATA frame that is sent. It pays for a ping and some window updates.
const PER_DATA_FRAME: i32 = 15;

/// Costs of frames. The numbers are relative: a cost of 100 is about the work for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub enum Cost {
    /// WINDOW_UPDATE, PRIORITY, an acknowledgement of settings, a request above the limit for open streams, or a late
    /// frame for a closed stream.
    Small = 1,
    /// The client resets a stream in the same second in which the stream was opened or made progress, before the request is
    /// complete or while the response waits for a window.
    Reset = 5,
    /// PING, GOAWAY from a client, an empty DATA frame, a small CONTINUATION frame, or an unknown type.
    Idle = 10,
    /// An error that ends a stream, such as a malformed request, or data for a stream that the client has closed.
    Wrong = 20,
    /// SETTINGS, which can change the window of every stream.
    Settings = 100,
}

/// Maximum number of pings that arrive too early after the last response, as in grpc-go.
const EARLY_PINGS_MAX: u8 = 2;
/// Minimum interval between two pings while no request is in progress, in seconds.
const IDLE_PING_PAUSE: u32 = 2 * 3600;

#[derive(Debug)]
pub struct Budget {
    left: i32,
    second: u32,
    /// Minimum interval between two pings, in seconds.
    ping_pause: Option<u32>,
    last_ping: Option<u32>,
    early_pings: u8,
    /// A part of a response was sent since the last ping. Clients measure the bandwidth with the next ping.
    has_responded: bool,
}

impl Budget {
    #[must_use]
    pub const fn new(second: u32) -> Self {
        Self { left: FULL, second, ping_pause: None, last_ping: None, early_pings: 0, has_responded: false }
    }

    /// Refills the budget at the start of a second.
    pub fn tick(&mut self, second: u32) {
        if second != self.second {
            let elapsed = second.wrapping_sub(self.second).min((FULL / PER_SECOND) as u32) as i32;
            self.left = (self.left + elapsed * PER_SECOND).min(FULL);
            self.second = second;
        }
    }

    /// The second of the last call of [`Self::tick`].
    pub const fn second(&self) -> u32 {
        self.second
    }

    /// Reduces the budget. Returns false if it is exhausted.
    #[must_use]
    pub const fn spend(&mut self, cost: Cost) -> bool {
        self.left -= cost as i32;
        self.left >= 0
    }

    /// Sets the minimum interval between two pings.
    pub const fn want_ping_pause(&mut self, seconds: u32) {
        self.ping_pause = Some(seconds);
    }

    /// Records a ping. Returns false if too many pings arrived too early. `is_busy` tells whether a request is in progress.
    #[must_use]
    pub fn ping(&mut self, is_busy: bool) -> bool {
        let Some(pause) = self.ping_pause else { return true };
        let pause = if is_busy { pause } else { IDLE_PING_PAUSE.max(pause) };
        let last = self.last_ping.replace(self.second);
        let is_early = last.is_some_and(|last| self.second.wrapping_sub(last) < pause);
        if std::mem::take(&mut self.has_responded) {
            self.early_pings = 0;
        } else {
            self.early_pings += u8::from(is_early);
        }
        self.early_pings <= EARLY_PINGS_MAX
    }

    /// Records that the head or the end of a response was sent.
    pub const fn record_response(&mut self) {
        self.has_responded = true;
    }

    /// Records that a DATA frame was sent.
    pub const fn earn(&mut self) {
        self.record_response();
        self.left += PER_DATA_FRAME;
        if self.left > FULL {
            self.left = FULL;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spend_all(budget: &mut Budget, cost: Cost) -> i32 {
        (0..).take_while(|_| budget.spend(cost)).count() as i32
    }

    #[test]
    fn limits_early_pings_like_grpc_go() {
        let pings = |seconds: &[u32], is_busy| {
            let mut budget = Budget::new(0);
            budget.want_ping_pause(5);
            seconds.iter().position(|&second| {
                budget.tick(second);
                !budget.ping(is_busy)
            })
        };
        assert_eq!(pings(&[0, 1, 2, 3, 4], true), Some(3));
        assert_eq!(pings(&[0, 5, 10, 15, 20, 25], true), None);
        assert_eq!(pings(&[0, 5, 10, 15, 20, 25], false), Some(3));
        assert_eq!(pings(&[0, 7200, 14400, 21600, 28800], false), None);
        let mut budget = Budget::new(0);
        assert!((0..100).all(|_| budget.ping(false)), "without a minimum interval");
        budget.want_ping_pause(5);
        for _ in 0..100 {
            assert!(budget.ping(true));
            budget.earn();
        }
    }

    #[test]
    fn time_and_responses_refill_the_budget() {
        let mut budget = Budget::new(7);
        assert_eq!(spend_all(&mut budget, Cost::Idle), FULL / 10);
        budget.tick(7);
        assert!(!budget.spend(Cost::Small));
        let mut budget = Budget { left: 0, ..Budget::new(7) };
        budget.tick(9);
        assert_eq!(spend_all(&mut budget, Cost::Reset), 2 * PER_SECOND / 5);
        let mut budget = Budget { left: 0, ..Budget::new(u32::MAX) };
        budget.tick(2_000_000);
        assert_eq!(budget.left, FULL);
        for _ in 0..1_000_000 {
            assert!(budget.spend(Cost::Idle));
            budget.earn();
        }
        assert_eq!(budget.left, FULL);
    }
}
