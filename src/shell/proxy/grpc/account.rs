//! Counts the memory that the gRPC proxy holds for a client, wherever the data is: in the client's connection, in a task, or
//! in a connection to a member. The data is accompanied by a [`Held`], so that no path can forget to release it.

use std::cell::Cell;
use std::rc::Rc;

use crate::shell::host::notify::Notify;
use crate::shell::memory::bodies::{Bodies, BudgetShare};
use crate::shell::net::turns::ClientNetwork;

/// One kind of memory of a client.
pub struct Account {
    bytes: Cell<usize>,
    /// The limit for this client. The last addition may exceed it, so that data of any valid size is possible.
    bytes_max: usize,
    /// The part of this account in the limit for all clients.
    pub share: BudgetShare,
    /// Memory was released.
    pub released: Notify,
}

/// Memory in an account, until this value is dropped.
pub struct Held {
    account: Rc<Account>,
    bytes: usize,
}

impl Account {
    pub fn new(budget: &Rc<Bodies>, whose: ClientNetwork, bytes_max: usize) -> Rc<Self> {
        let share = BudgetShare::new(budget, whose);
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
    pub fn permits(&self, more: usize) -> bool {
        self.bytes() <= self.bytes_max && self.share.hold(self.bytes() + more)
    }

    /// Adds memory if the limits permit it.
    pub fn try_hold(self: &Rc<Self>, bytes: usize) -> Option<Held> {
        self.permits(bytes).then(|| self.hold(bytes))
    }

    /// Adds memory regardless of the limits. The caller stops further growth while [`Self::has_room`] is false.
    pub fn hold(self: &Rc<Self>, bytes: usize) -> Held {
        let mut held = Held { account: Rc::clone(self), bytes: 0 };
        held.resize(bytes);
        held
    }
}

impl Held {
    /// Changes the size regardless of the limits.
    pub fn resize(&mut self, bytes: usize) {
        let (account, before) = (&self.account, std::mem::replace(&mut self.bytes, bytes));
        if bytes == before {
            return;
        }

        account.bytes.set(account.bytes() - before + bytes);
        account.share.hold(account.bytes());
        if bytes < before {
            account.released.notify();
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[test]
fn accounts_have_their_own_limit_and_a_common_one() {
    let budget = Bodies::new(1 << 20);
    let [first, second] = [(); 2].map(|()| Account::new(&budget, ClientNetwork::default(), 500 << 10));
    let large = first.try_hold(900 << 10).expect("the last addition may exceed the limit");
    assert!(!first.has_room() && first.try_hold(1).is_none());
    assert!(second.try_hold(200 << 10).is_none() && second.try_hold(1 << 10).is_some());

    let forced = second.hold(200 << 10);
    assert!(!second.has_room());
    drop(large);
    assert!(first.has_room() && second.has_room());
    drop(forced);
    assert_eq!((first.bytes(), second.bytes(), budget.bytes()), (0, 0, 0));
}
