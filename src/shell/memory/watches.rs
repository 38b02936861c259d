//! The pool for watches, locks, observers and HTTP/2 streams, and a connection's account with it.
//!
//! These calls can last for days, so they don't share a pool with requests, and nothing waits for their memory.

use std::cell::Cell;
use std::rc::Rc;

use super::requests::FREE_BYTES;
use super::reservation::{Account, LimitedAccount, NoRoom, Reservation, Total};

/// The memory of an HTTP/2 stream with its call. Streams of `Watch` are the largest.
const STREAM_BYTES: usize = 832;
/// Number of streams of a connection that don't count, apart from those of `Watch`. So reads, writes and renewals work while
/// watches fill the pool.
const FREE_STREAMS: usize = 10_000;

pub type WatchMemory = Reservation<WatchAccount>;

/// The memory of an HTTP/2 stream, until this value is dropped.
pub enum StreamMemory {
    Free { _place: Rc<()> },
    Counted { _memory: WatchMemory },
}

/// The watches of one connection.
pub struct WatchAccount {
    pool: Rc<Total>,
    pool_bytes_max: u64,
    bytes: Cell<usize>,
    /// Each stream that doesn't count has a reference.
    free_streams: Rc<()>,
}

impl WatchAccount {
    pub fn new(pool: &Rc<Total>, pool_bytes_max: u64) -> Rc<Self> {
        Rc::new(Self { pool: Rc::clone(pool), pool_bytes_max, bytes: Cell::new(0), free_streams: Rc::default() })
    }

    /// Reserves the memory of a new stream, if the limit permits it.
    #[inline]
    pub fn reserve_stream(self: &Rc<Self>, is_for_watches: bool) -> Result<StreamMemory, NoRoom> {
        if is_for_watches || Rc::strong_count(&self.free_streams) > FREE_STREAMS {
            return Ok(StreamMemory::Counted { _memory: Reservation::try_new(self, STREAM_BYTES)? });
        }
        Ok(StreamMemory::Free { _place: Rc::clone(&self.free_streams) })
    }

    /// The sum of the reservations.
    pub const fn bytes(&self) -> usize {
        self.bytes.get()
    }
}

impl Account for WatchAccount {
    fn count(&self, before: usize, now: usize) {
        self.bytes.set(self.bytes.get() - before + now);
        self.pool.count(before, now);
    }
}

impl LimitedAccount for WatchAccount {
    fn try_count(&self, before: usize, now: usize) -> Result<(), NoRoom> {
        // A client with few watches doesn't depend on the watches of others.
        let more = now.saturating_sub(before);
        if more > 0 && self.bytes.get() + more > FREE_BYTES && self.pool.bytes() + more as u64 > self.pool_bytes_max {
            return Err(NoRoom);
        }
        self.count(before, now);
        Ok(())
    }
}

#[test]
fn a_full_pool_still_permits_a_few_watches_for_each_connection() {
    let pool = Rc::<Total>::default();
    let [first, second] = [(); 2].map(|()| WatchAccount::new(&pool, 1 << 20));
    let all = Reservation::try_new(&first, 1 << 20).expect("the pool is empty");
    let mut few = Reservation::try_new(&second, FREE_BYTES).expect("a few watches");
    assert_eq!(few.try_resize(FREE_BYTES + 1), Err(NoRoom));

    drop(all);
    assert_eq!(few.try_resize(FREE_BYTES + 1), Ok(()));
    assert_eq!(pool.bytes(), FREE_BYTES as u64 + 1);
}

#[test]
fn a_full_pool_still_permits_many_streams_without_watches() {
    let account = WatchAccount::new(&Rc::default(), 1 << 20);
    let reserve_all =
        |is_for_watches| std::iter::from_fn(|| account.reserve_stream(is_for_watches).ok()).collect::<Vec<_>>();
    let (of_watches, mut others) = (reserve_all(true), reserve_all(false));
    assert_eq!((of_watches.len(), others.len()), ((1 << 20) / STREAM_BYTES, FREE_STREAMS));

    others.pop();
    assert_eq!(reserve_all(false).len(), 1);
    drop(of_watches);
    assert_eq!(reserve_all(false).len(), 1 + (1 << 20) / STREAM_BYTES);
}
