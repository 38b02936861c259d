//! Checks the time limits of all connections once per second. If responses were refused for lack of memory, also closes
//! a slow connection of the client address that uses most of this memory. Another task wakes connections for the progress
//! notifications of watches, whose interval can be shorter than a second.

use std::collections::BTreeMap;
use std::time::Duration;

use glommio::timer::Timer;

use super::table::ConnectionHandle;
use crate::config::Timeouts;
use crate::shell::clients::frontend::Frontend;
use crate::shell::net::turns::ClientNetwork;

/// The unit of all time limits.
const STEP: Duration = Duration::from_secs(1);
/// Number of connections that are checked at once. Each can cause a cache miss, so this takes less than a millisecond.
const SLICE: usize = 1024;
/// A connection can be closed when its data has waited for the client for this number of seconds.
const UNREAD_SECONDS: u32 = 5;

/// Runs until the process ends.
pub async fn run(front: &'static Frontend, timeouts: Timeouts) {
    let mut rejected = 0;
    loop {
        Timer::new(STEP).await;
        let second = front.second.get().wrapping_add(1);
        front.second.set(second);
        free_memory(front, &mut rejected);
        wake_where(front, |conn| conn.deadline.check(&timeouts, second) || conn.results.is_check_due(second)).await;
    }
}

/// Runs until the process ends.
pub async fn time_progress(front: &'static Frontend) {
    loop {
        Timer::new(front.limits.v3.progress_step).await;
        let step = front.progress_step.get().wrapping_add(1);
        front.progress_step.set(step);
        wake_where(front, |conn| conn.results.is_progress_due(step)).await;
    }
}

/// Wakes the connections for which `is_due` returns true, in slices.
async fn wake_where(front: &Frontend, is_due: impl Fn(&ConnectionHandle) -> bool) {
    let mut slot = 0;
    loop {
        let end = front.connections.borrow().slots().min(slot + SLICE);
        for slot in slot..end {
            if let Some(conn) = front.connections.borrow().at(slot).filter(|conn| is_due(conn)) {
                conn.wake();
            }
        }
        if end <= slot {
            break;
        }
        slot = end;
        glommio::yield_if_needed().await;
    }
}

/// The response data that a connection keeps in memory.
struct UnsentData {
    network: ClientNetwork,
    bytes: usize,
    /// Number of seconds for which data has waited for the client.
    unread: u32,
}

/// Closes a connection if responses were refused since the last call. `rejected` is their total number at that time.
fn free_memory(front: &Frontend, rejected: &mut u64) {
    let now = front.member.metrics.answers_refused.get();
    if std::mem::replace(rejected, now) == now {
        return;
    }
    let connections = front.connections.borrow();
    let all: Vec<_> = connections.iter().collect();
    let unsent = all.iter().map(|conn| UnsentData {
        network: conn.requests.share.whose(),
        bytes: conn.responses.counted_bytes(),
        unread: conn.deadline.unread_for(front.second.get()),
    });
    if let Some(index) = choose(&unsent.collect::<Vec<_>>()) {
        tracing::warn!("closed a connection with unread responses: its address has most of the unsent responses");
        all[index].deadline.end();
        all[index].wake();
    }
}

/// Selects the connection whose data has waited for the longest time. The connection must belong to an address that has
/// more than half of all bytes in `unsent`, and there must be other addresses.
fn choose(unsent: &[UnsentData]) -> Option<usize> {
    let mut sums = BTreeMap::<ClientNetwork, usize>::new();
    unsent.iter().for_each(|one| *sums.entry(one.network).or_default() += one.bytes);
    let total: usize = sums.values().sum();
    let (&largest, _) = sums.iter().find(|(_, sum)| 2 * **sum > total).filter(|_| sums.len() > 1)?;
    let candidates = unsent.iter().enumerate().filter(|(_, one)| one.bytes > 0 && one.unread >= UNREAD_SECONDS);
    candidates.filter(|(_, one)| one.network == largest).max_by_key(|(_, one)| one.unread).map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unsent(from: u8, bytes: usize, unread: u32) -> UnsentData {
        UnsentData { network: ClientNetwork::of(Some([10, 0, 0, from].into())), bytes, unread }
    }

    #[test]
    fn the_address_with_most_data_loses_its_oldest_connection() {
        let all = [unsent(1, 50, 9), unsent(1, 50, 20), unsent(2, 30, 40), unsent(1, 0, 90)];
        assert_eq!(choose(&all), Some(1));
        assert_eq!(choose(&[unsent(1, 50, 4), unsent(2, 0, 0)]), None, "the data has not waited long enough");
        assert_eq!(choose(&[unsent(1, 50, 9), unsent(1, 50, 9)]), None, "there is no other address");
        assert_eq!(choose(&[unsent(1, 50, 9), unsent(2, 50, 9)]), None, "both use the same amount");
    }
}
