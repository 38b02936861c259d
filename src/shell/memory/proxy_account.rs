//! Counts the memory that the gRPC proxy holds for a client, wherever the data is: in the client's connection, in a task, or
//! in a connection to a member. The data is accompanied by a [`Reservation`], so that no path can forget to release it.
//!
//! This data has arrived already, or stays for days, so nothing waits for a full pool: the call gets an error.

use std::cell::Cell;
use std::rc::Rc;
use std::task::Waker;

use super::pool::{Pool, Share};
use super::requests::FREE_BYTES;
use super::reservation::{Account, Reservation};
use crate::shell::host::notify::Notify;
use crate::shell::net::turns::ClientNetwork;

pub type ProxyReservation = Reservation<ProxyAccount>;

/// One kind of memory of a client.
pub struct ProxyAccount {
    bytes: Cell<usize>,
    /// The limit for this client. The last addition may exceed it, so that data of any valid size is possible.
    bytes_max: usize,
    /// The part of this account in the limit for all clients.
    share: Rc<Share>,
    /// Memory was released.
    pub released: Notify,
}

impl ProxyAccount {
    pub fn new(pool: &Rc<Pool>, whose: ClientNetwork, bytes_max: usize) -> Rc<Self> {
        let share = Share::new(pool, whose, Waker::noop().clone());
        Rc::new(Self { bytes: Cell::new(0), bytes_max, share, released: Notify::default() })
    }

    pub const fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Whether the account is within its own limit and that for all clients.
    pub fn has_room(&self) -> bool {
        self.permits(0)
    }

    /// Whether the limits permit `more` bytes, which the caller then adds.
    fn permits(&self, more: usize) -> bool {
        let wanted = self.bytes() + more;
        self.bytes() <= self.bytes_max && (wanted <= FREE_BYTES || self.share.fits(wanted))
    }

    /// Adds memory if the limits permit it.
    pub fn try_reserve(self: &Rc<Self>, bytes: usize) -> Option<ProxyReservation> {
        self.permits(bytes).then(|| self.reserve(bytes))
    }

    /// Adds memory regardless of the limits. The caller stops further growth while [`Self::has_room`] is false.
    pub fn reserve(self: &Rc<Self>, bytes: usize) -> ProxyReservation {
        Reservation::new(self, bytes)
    }
}

impl Account for ProxyAccount {
    fn count(&self, before: usize, now: usize) {
        self.bytes.set(self.bytes() - before + now);
        self.share.resize(if self.bytes() > FREE_BYTES { self.bytes() } else { 0 });
        if now < before {
            self.released.notify();
        }
    }
}

#[test]
fn accounts_have_their_own_limit_and_a_common_one() {
    let pool = Pool::new(1 << 20);
    let [first, second] = [(); 2].map(|()| ProxyAccount::new(&pool, ClientNetwork::default(), 500 << 10));
    let large = first.try_reserve(900 << 10).expect("the last addition may exceed the limit");
    assert!(!first.has_room() && first.try_reserve(1).is_none());
    assert!(second.try_reserve(200 << 10).is_none() && second.try_reserve(1 << 10).is_some());

    let forced = second.reserve(200 << 10);
    assert!(!second.has_room());
    drop(large);
    assert!(first.has_room() && second.has_room());
    drop(forced);
    assert_eq!((first.bytes(), second.bytes(), pool.bytes()), (0, 0, 0));
}
