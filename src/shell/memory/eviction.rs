//! Closes the largest connections when the process is about to exceed its memory.
//!
//! Each connection has limits of its own, but thousands of connections within these limits can fill any memory. The sizes are
//! determined only when memory is short, so that requests pay nothing for this protection.

use std::collections::BinaryHeap;
use std::time::Duration;

use crate::shell::host::{clock, executor};

/// How long the work lasts before other tasks run.
const SLICE: Duration = Duration::from_micros(500);

/// Closes the largest connections until the others take at most `bytes_max` together. `memory_of` returns the size of the
/// connection in one of the `slots`, if there is a connection. Returns the number of closed connections.
pub async fn evict(
    slots: usize,
    bytes_max: u64,
    memory_of: impl Fn(usize) -> Option<usize>,
    mut close: impl FnMut(usize),
) -> u64 {
    let mut begun = clock::monotonic();
    let (mut kept, mut kept_bytes, mut closed) = (BinaryHeap::new(), 0, 0);
    for slot in 0..slots {
        let Some(bytes) = memory_of(slot) else { continue };
        kept.push((bytes, slot));
        kept_bytes += bytes as u64;
        // Closing doesn't wait for all sizes, because the kernel continues to fill the buffers of sockets.
        while kept_bytes > bytes_max
            && let Some((bytes, slot)) = kept.pop()
        {
            close(slot);
            kept_bytes -= bytes as u64;
            closed += 1;
        }
        if begun.elapsed() > SLICE {
            executor::yield_now().await;
            begun = clock::monotonic();
        }
    }
    closed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evicted(bytes_max: u64) -> Vec<usize> {
        let (sizes, mut closed) = ([Some(10), Some(500), None, Some(70), Some(20)], Vec::new());
        let work = evict(sizes.len(), bytes_max, |slot| sizes[slot], |slot| closed.push(slot));
        let count = glommio::LocalExecutor::default().run(work);
        assert_eq!(count, closed.len() as u64);
        closed
    }

    #[test]
    fn the_largest_connections_are_closed_until_the_others_fit() {
        assert_eq!(evicted(600), [0_usize; 0]);
        assert_eq!(evicted(599), [1]);
        assert_eq!(evicted(30), [1, 3]);
        assert_eq!(evicted(0), [0, 1, 3, 4]);
    }
}
