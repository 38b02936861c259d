//! The part of a round that connections with queued watch events are sure of. In a round, each ready connection is served once.
//!
//! The writes of all connections cause these events. A share in time or of a fixed size falls behind when there are enough writers,
//! or when the process gets little processor time. So the share follows the bytes that were written.

/// The bytes that a connection may send for each byte in the log. An event with its previous value takes two, and the rest lets a
/// watch catch up.
const BYTES_PER_WRITTEN_BYTE: usize = 4;
/// Limits the shares of all connections together, so that many watches that read old events don't delay other clients for long.
const ROUND_BYTES_MAX: usize = 32 << 20;

#[derive(Debug, Default)]
pub struct WatchShare {
    /// The size of the log's frames at the beginning of this round.
    appended_bytes: u64,
    connection_bytes: usize,
    /// The rest of [`ROUND_BYTES_MAX`].
    left_bytes: usize,
}

impl WatchShare {
    pub fn begin_round(&mut self, appended_bytes: u64) {
        let written = appended_bytes - std::mem::replace(&mut self.appended_bytes, appended_bytes);
        self.connection_bytes = (written as usize).saturating_mul(BYTES_PER_WRITTEN_BYTE);
        self.left_bytes = ROUND_BYTES_MAX;
    }

    /// Whether a connection may send more after `bytes` in this round, of which `added` are new.
    pub fn continues(&mut self, bytes: usize, added: usize) -> bool {
        self.left_bytes = self.left_bytes.saturating_sub(added);
        // A watch that finds no events only uses time.
        added > 0 && bytes < self.connection_bytes && self.left_bytes > 0
    }
}

#[test]
fn a_watch_may_send_more_than_the_last_round_has_written() {
    const PART: usize = 64 << 10;
    let sent = |share: &mut WatchShare| (1..).map(|parts| parts * PART).find(|bytes| !share.continues(*bytes, PART));
    let mut share = WatchShare::default();

    share.begin_round(1 << 20);
    assert_eq!(sent(&mut share), Some(4 << 20));
    assert_eq!((0..100).filter(|_| sent(&mut share) > Some(PART)).count(), 7, "all connections share a limit");

    share.begin_round(1 << 20);
    assert_eq!(sent(&mut share), Some(PART), "nothing was written");
}
