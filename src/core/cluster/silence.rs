//! When a silent stream to another member is replaced.
//!
//! Silence alone doesn't tell a dead connection from a paused process, whose streams work again when it continues. So a stream is only
//! closed early if its member answers on a second connection, as after a firewall has lost its state.

use std::time::Duration;

/// A connection without any acknowledgement for this time is considered dead, as in etcd.
pub const SILENCE_LIMIT: Duration = Duration::from_secs(5);
/// A receiver reports its progress in a long frame at this interval, because it doesn't know the election timeout of the sender.
pub const PROBE_PERIOD_MIN: Duration = Duration::from_millis(50);
/// Other members may have a shorter election timeout, and close streams after [`SILENCE_LIMIT`].
const PROBE_PERIOD_MAX: Duration = Duration::from_millis(500);
const PROBES_PER_ELECTION_TIMEOUT: u32 = 10;
/// Number of unanswered probes before the second connection. The stream can then be replaced before an election begins.
const SUSPICIOUS_PROBES: u32 = 5;

/// The interval between the probes of a stream.
pub fn probe_period(election_timeout: Duration) -> Duration {
    (election_timeout / PROBES_PER_ELECTION_TIMEOUT).clamp(PROBE_PERIOD_MIN, PROBE_PERIOD_MAX)
}

/// The time until the next probe, which is `period` on average. A processor limit has a period, too, and regular probes could always
/// miss its pauses.
pub fn probe_pause(period: Duration, random: u64) -> Duration {
    period / 2 + period * u32::from(random as u8) / 256
}

/// What has happened since a stream's last data. Probes measure the time, because this process may have been paused.
#[derive(Clone, Copy, Debug, Default)]
pub struct Silence {
    duration: Duration,
    probes: u32,
    /// The number of probes when the member answered on a second connection.
    answered_at: Option<u32>,
}

impl Silence {
    #[must_use]
    pub fn after_probe(self, period: Duration) -> Self {
        Self { duration: self.duration + period, probes: self.probes + 1, ..self }
    }

    pub const fn duration(self) -> Duration {
        self.duration
    }

    pub const fn needs_second_connection(self) -> bool {
        self.probes >= SUSPICIOUS_PROBES && self.answered_at.is_none()
    }

    /// Records an answer on a second connection.
    #[must_use]
    pub const fn after_second_connection(self) -> Self {
        if self.needs_second_connection() { Self { answered_at: Some(self.probes), ..self } } else { self }
    }

    pub fn reason_to_close(self) -> Option<&'static str> {
        // A process that continues may serve the new connection first, so it gets a whole period.
        if self.answered_at.is_some_and(|probes| self.probes > probes + 1) {
            return Some("it answers on a new connection, but not on this one");
        }
        (self.duration > SILENCE_LIMIT).then_some("it doesn't answer probes")
    }
}

#[test]
fn only_an_answer_during_a_long_silence_closes_a_stream_early() {
    for (answered_at, closed_at) in [(None, 51), (Some(4), 51), (Some(5), 7), (Some(20), 22)] {
        let mut silence = Silence::default();
        while silence.reason_to_close().is_none() {
            silence = silence.after_probe(probe_period(Duration::from_secs(1)));
            if answered_at == Some(silence.probes) {
                silence = silence.after_second_connection();
            }
        }
        assert_eq!(silence.probes, closed_at, "{answered_at:?}");
    }
}
