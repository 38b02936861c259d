//! Fair scheduling of expensive operations, such as TLS handshakes and password checks.
//!
//! Each client address has its own queue, and the queues take turns. An address with a thousand connections delays
//! others no more than an address with one. Nobody is rejected: each task belongs to a connection or a call, which have
//! their own limits, and a task leaves its queue when it is dropped.
//!
//! A queue serves its oldest and its newest task alternately. If it served only the oldest, a crowd that gives up and retries
//! would get each turn just before its timeout, and nobody would finish.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::ops::Bound::{Excluded, Unbounded};

use futures_channel::oneshot;

/// Number of low bits of an IPv6 address that are ignored, because a single client can choose them freely.
const IPV6_OWN_BITS: u32 = 64;

/// A client, as identified by its address: an IPv4 address or an IPv6 /64 network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientNetwork(Option<IpAddr>);

impl ClientNetwork {
    #[must_use]
    pub fn of(address: Option<IpAddr>) -> Self {
        Self(address.map(|address| match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> IPV6_OWN_BITS << IPV6_OWN_BITS).into(),
            address => address,
        }))
    }
}

/// The waiting tasks of one address.
#[derive(Debug, Default)]
struct Queue {
    /// By the order of arrival. A task gets its turn when its sender is dropped.
    tasks: BTreeMap<u64, oneshot::Sender<()>>,
    is_newest_next: bool,
}

/// The queues for one kind of expensive operation.
#[derive(Debug)]
pub struct Turns {
    /// Number of further operations that may start now.
    free: Cell<usize>,
    /// No queue is empty.
    queues: RefCell<BTreeMap<ClientNetwork, Queue>>,
    /// The address that had the last turn.
    last_turn: Cell<ClientNetwork>,
    arrivals: Cell<u64>,
}

/// Permission to run an operation, until this value is dropped. While [`Turns::take`] waits, it is the place in a queue.
#[derive(Debug)]
pub struct TurnPermit<'a> {
    turns: &'a Turns,
    from: ClientNetwork,
    number: u64,
}

impl Drop for TurnPermit<'_> {
    fn drop(&mut self) {
        if !self.turns.leave(self.from, self.number) {
            self.turns.pass_on();
        }
    }
}

impl Turns {
    /// Allows `at_once` simultaneous operations.
    #[must_use]
    pub fn new(at_once: usize) -> Self {
        let (queues, last_turn, arrivals) = Default::default();
        Self { free: Cell::new(at_once), queues, last_turn, arrivals }
    }

    /// Number of waiting tasks.
    pub fn waiting(&self) -> usize {
        self.queues.borrow().values().map(|queue| queue.tasks.len()).sum()
    }

    /// Number of waiting tasks of one address.
    pub fn waiting_from(&self, address: Option<IpAddr>) -> usize {
        self.queues.borrow().get(&ClientNetwork::of(address)).map_or(0, |queue| queue.tasks.len())
    }

    /// Waits for permission to run an operation.
    pub async fn take(&self, address: Option<IpAddr>) -> TurnPermit<'_> {
        let (from, number) = (ClientNetwork::of(address), self.arrivals.replace(self.arrivals.get() + 1));
        let permit = TurnPermit { turns: self, from, number };
        if let Some(free) = self.free.get().checked_sub(1) {
            self.free.set(free);
            self.last_turn.set(from);
        } else {
            let (sender, admitted) = oneshot::channel();
            self.queues.borrow_mut().entry(from).or_default().tasks.insert(number, sender);
            let _ = admitted.await;
        }
        permit
    }

    /// Removes a task from its queue. Returns false if the task doesn't wait, because it has got its turn.
    fn leave(&self, from: ClientNetwork, number: u64) -> bool {
        let mut queues = self.queues.borrow_mut();
        let Some(queue) = queues.get_mut(&from) else { return false };
        let was_waiting = queue.tasks.remove(&number).is_some();
        if queue.tasks.is_empty() {
            queues.remove(&from);
        }
        was_waiting
    }

    /// Gives the permission to a task of the next queue.
    fn pass_on(&self) {
        let mut queues = self.queues.borrow_mut();
        let later = queues.range((Excluded(self.last_turn.get()), Unbounded));
        let Some((&from, _)) = later.chain(queues.iter()).next() else { return self.free.set(self.free.get() + 1) };
        self.last_turn.set(from);

        let queue = queues.get_mut(&from).expect("the queue was just found");
        drop(if queue.is_newest_next { queue.tasks.pop_last() } else { queue.tasks.pop_first() });
        queue.is_newest_next = !queue.is_newest_next;
        if queue.tasks.is_empty() {
            queues.remove(&from);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn address(last: u8) -> Option<IpAddr> {
        Some(IpAddr::from([10, 0, 0, last]))
    }

    type Waiter<'a> = Pin<Box<dyn Future<Output = TurnPermit<'a>> + 'a>>;

    fn poll<'a>(waiter: &mut Waiter<'a>) -> Option<TurnPermit<'a>> {
        match waiter.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(permit) => Some(permit),
            Poll::Pending => None,
        }
    }

    fn wait(turns: &Turns, from: u8) -> Waiter<'_> {
        let mut waiter: Waiter<'_> = Box::pin(turns.take(address(from)));
        assert!(poll(&mut waiter).is_none(), "the task must wait");
        waiter
    }

    /// The positions of tasks with these addresses, in the order of their turns.
    fn order(addresses: &[u8]) -> Vec<usize> {
        let turns = Turns::new(1);
        let mut working = poll(&mut (Box::pin(turns.take(None)) as Waiter<'_>)).unwrap();
        let mut waiters: Vec<_> = addresses.iter().map(|&from| wait(&turns, from)).enumerate().collect();
        let mut order = Vec::new();
        while !waiters.is_empty() {
            drop(working);
            let called = waiters.iter_mut().enumerate().find_map(|(at, (_, waiter))| Some((at, poll(waiter)?)));
            let (at, turn) = called.expect("one task gets its turn");
            order.push(waiters.remove(at).0);
            working = turn;
        }
        drop(working);
        assert_eq!((turns.free.get(), turns.waiting()), (1, 0));
        order
    }

    #[test]
    fn addresses_take_turns_regardless_of_their_number_of_tasks() {
        let addresses = [1, 1, 1, 1, 2, 2, 3];
        assert_eq!(order(&addresses).into_iter().map(|at| addresses[at]).collect::<Vec<_>>(), [1, 2, 3, 1, 2, 1, 1]);
    }

    #[test]
    fn the_oldest_and_the_newest_task_of_an_address_alternate() {
        assert_eq!(order(&[1; 5]), [0, 4, 1, 3, 2]);
    }

    #[test]
    fn dropped_tasks_leave_the_queue_and_pass_their_turn_on() {
        let turns = Turns::new(1);
        let working = poll(&mut (Box::pin(turns.take(None)) as Waiter<'_>)).unwrap();
        let (first, second, mut third) = (wait(&turns, 1), wait(&turns, 2), wait(&turns, 3));
        drop(second);
        assert_eq!(turns.waiting(), 2);
        drop(working);
        drop(first);
        let turn = poll(&mut third).expect("the third task gets the turn");
        drop(turn);
        drop(third);
        assert_eq!((turns.free.get(), turns.waiting()), (1, 0));
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address() {
        let of = |text: &str| ClientNetwork::of(Some(text.parse().unwrap()));
        assert_eq!(of("2001:db8:1:2::1"), of("2001:db8:1:2:ffff::9"));
        assert_ne!(of("2001:db8:1:2::1"), of("2001:db8:1:3::1"));
        assert_eq!(of("::ffff:10.0.0.1"), ClientNetwork::of(address(1)));
    }
}
