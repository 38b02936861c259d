//! Fair scheduling of expensive operations, such as TLS handshakes and password checks.
//!
//! Each client address has its own queue, and the queues take turns. An address with a thousand connections delays
//! others no more than an address with one. The number of waiting tasks is limited. At the limit, the oldest task of
//! the longest queue is rejected, because its client is the most likely to have left.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;
use std::task::{Poll, Waker};

/// Number of low bits of an IPv6 address that are ignored, because a single client can choose them freely.
const IPV6_OWN_BITS: u32 = 64;

/// The error for tasks that are rejected because too many are waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooManyWaiting;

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

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum TicketState {
    #[default]
    Waiting,
    Admitted,
    Rejected,
}

#[derive(Debug, Default)]
struct Ticket {
    state: Cell<TicketState>,
    waker: RefCell<Option<Waker>>,
}

impl Ticket {
    fn set(&self, state: TicketState) {
        self.state.set(state);
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }
}

/// The queue for one kind of expensive operation.
#[derive(Debug)]
pub struct Turns {
    /// Maximum number of waiting tasks.
    most: usize,
    /// Number of further operations that may start now.
    free: Cell<usize>,
    /// Non-empty queues. The first one is next.
    queues: RefCell<VecDeque<(ClientNetwork, VecDeque<Rc<Ticket>>)>>,
}

/// Permission to run an operation, until this value is dropped.
#[derive(Debug)]
pub struct TurnPermit<'a>(&'a Turns);

impl Drop for TurnPermit<'_> {
    fn drop(&mut self) {
        self.0.pass_on();
    }
}

/// A position in a queue. Dropping this value removes the task from the queue.
struct QueuePosition<'a> {
    turns: &'a Turns,
    ticket: Rc<Ticket>,
}

impl Drop for QueuePosition<'_> {
    fn drop(&mut self) {
        match self.ticket.state.get() {
            TicketState::Waiting => self.turns.leave(&self.ticket),
            // The task was dropped after its turn had come.
            TicketState::Admitted => self.turns.pass_on(),
            TicketState::Rejected => {}
        }
    }
}

impl Turns {
    /// Allows `at_once` simultaneous operations and `most` waiting tasks.
    #[must_use]
    pub fn new(at_once: usize, most: usize) -> Self {
        Self { most, free: Cell::new(at_once), queues: RefCell::default() }
    }

    /// Number of waiting tasks.
    pub fn waiting(&self) -> usize {
        self.queues.borrow().iter().map(|(_, queue)| queue.len()).sum()
    }

    /// Waits for permission to run an operation.
    ///
    /// # Errors
    /// [`TooManyWaiting`] if a later task needs the place of this one, or if no queue is longer than one task.
    pub async fn take(&self, address: Option<IpAddr>) -> Result<TurnPermit<'_>, TooManyWaiting> {
        if self.free.get() > 0 {
            self.free.set(self.free.get() - 1);
            return Ok(TurnPermit(self));
        }
        let position = QueuePosition { turns: self, ticket: self.join(ClientNetwork::of(address)) };
        let admitted = poll_fn(|context| match position.ticket.state.get() {
            TicketState::Waiting => {
                *position.ticket.waker.borrow_mut() = Some(context.waker().clone());
                Poll::Pending
            }
            TicketState::Admitted => Poll::Ready(Ok(())),
            TicketState::Rejected => Poll::Ready(Err(TooManyWaiting)),
        });
        admitted.await?;
        // From here on, `TurnPermit` instead of `QueuePosition` passes the permission on.
        position.ticket.state.set(TicketState::Rejected);
        Ok(TurnPermit(self))
    }

    fn join(&self, from: ClientNetwork) -> Rc<Ticket> {
        let is_full = self.waiting() >= self.most;
        let (ticket, mut queues) = (Rc::<Ticket>::default(), self.queues.borrow_mut());
        match queues.iter_mut().find(|(whose, _)| *whose == from) {
            Some((_, own)) => own.push_back(Rc::clone(&ticket)),
            None => queues.push_back((from, VecDeque::from([Rc::clone(&ticket)]))),
        }

        if is_full {
            let longest = queues.iter_mut().max_by_key(|(whose, queue)| (queue.len(), *whose == from));
            let oldest = longest.and_then(|(_, queue)| queue.pop_front()).expect("a task has just joined");
            oldest.set(TicketState::Rejected);
            queues.retain(|(_, queue)| !queue.is_empty());
        }
        ticket
    }

    fn leave(&self, ticket: &Rc<Ticket>) {
        let mut queues = self.queues.borrow_mut();
        for (_, queue) in queues.iter_mut() {
            queue.retain(|other| !Rc::ptr_eq(other, ticket));
        }
        queues.retain(|(_, queue)| !queue.is_empty());
    }

    /// Gives the permission to the first task of the next queue.
    fn pass_on(&self) {
        let mut queues = self.queues.borrow_mut();
        let Some((from, mut queue)) = queues.pop_front() else {
            self.free.set(self.free.get() + 1);
            return;
        };
        let next = queue.pop_front().expect("no queue is empty");
        if !queue.is_empty() {
            queues.push_back((from, queue));
        }
        next.set(TicketState::Admitted);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::Context;

    use super::*;

    fn address(last: u8) -> Option<IpAddr> {
        Some(IpAddr::from([10, 0, 0, last]))
    }

    type Waiter<'a> = Pin<Box<dyn Future<Output = Result<TurnPermit<'a>, TooManyWaiting>> + 'a>>;

    fn poll<'a>(waiter: &mut Waiter<'a>) -> Option<Result<TurnPermit<'a>, TooManyWaiting>> {
        match waiter.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => None,
        }
    }

    fn wait(turns: &Turns, from: u8) -> Waiter<'_> {
        let mut waiter: Waiter<'_> = Box::pin(turns.take(address(from)));
        assert!(poll(&mut waiter).is_none(), "the task must wait");
        waiter
    }

    #[test]
    fn addresses_take_turns_regardless_of_their_number_of_tasks() {
        let turns = Turns::new(1, 100);
        let mut working = poll(&mut (Box::pin(turns.take(address(1))) as Waiter<'_>)).unwrap().unwrap();
        let mut waiters: Vec<(u8, Waiter<'_>)> = [1, 1, 1, 1, 2, 2, 3].map(|from| (from, wait(&turns, from))).into();
        let mut order = Vec::new();
        while !waiters.is_empty() {
            drop(working);
            let called = waiters.iter_mut().enumerate().find_map(|(at, (_, waiter))| Some((at, poll(waiter)?)));
            let (at, turn) = called.expect("one task gets its turn");
            order.push(waiters.remove(at).0);
            working = turn.unwrap();
        }
        assert_eq!(order, [1, 2, 3, 1, 2, 1, 1]);
        drop(working);
        assert_eq!((turns.free.get(), turns.waiting()), (1, 0));
    }

    #[test]
    fn at_the_limit_the_longest_queue_loses_its_oldest_task() {
        let turns = Turns::new(1, 4);
        let _working = poll(&mut (Box::pin(turns.take(None)) as Waiter<'_>)).unwrap().unwrap();
        let mut many: Vec<Waiter<'_>> = (0..5).map(|_| wait(&turns, 1)).collect();
        let mut others = [wait(&turns, 2), wait(&turns, 3), wait(&turns, 4)];
        let rejected: Vec<bool> =
            many.iter_mut().map(|waiter| poll(waiter).is_some_and(|turn| turn.is_err())).collect();
        assert_eq!((rejected, turns.waiting()), (vec![true, true, true, true, false], 4));

        let mut newcomer: Waiter<'_> = Box::pin(turns.take(address(5)));
        assert_eq!(poll(&mut newcomer).map(|turn| turn.err()), Some(Some(TooManyWaiting)), "no other queue is longer");
        assert!(others.iter_mut().all(|waiter| poll(waiter).is_none()));
    }

    #[test]
    fn dropped_tasks_leave_the_queue_and_pass_their_turn_on() {
        let turns = Turns::new(1, 10);
        let working = poll(&mut (Box::pin(turns.take(None)) as Waiter<'_>)).unwrap().unwrap();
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
