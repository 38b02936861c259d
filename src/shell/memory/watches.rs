//! The pool for watches, locks and observers, and a connection's account with it.
//!
//! These calls can last for days, so they don't share a pool with requests, and nothing waits for their memory.

use std::cell::Cell;
use std::rc::Rc;

use super::requests::FREE_BYTES;
use super::reservation::{Account, LimitedAccount, NoRoom, Reservation, Total};

/// The limit is at least this, which suffices for 100,000 watches.
const POOL_BYTES_MIN: u64 = 32 << 20;

pub type WatchMemory = Reservation<WatchAccount>;

/// The limit for all watches, if that for requests is `bodies_bytes`.
#[must_use]
pub fn pool_bytes(bodies_bytes: u64) -> u64 {
    bodies_bytes.saturating_mul(2).max(POOL_BYTES_MIN)
}

/// The watches of one connection.
pub struct WatchAccount {
    pool: Rc<Total>,
    pool_bytes_max: u64,
    bytes: Cell<usize>,
}

impl WatchAccount {
    pub fn new(pool: &Rc<Total>, pool_bytes_max: u64) -> Rc<Self> {
        Rc::new(Self { pool: Rc::clone(pool), pool_bytes_max, bytes: Cell::new(0) })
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
