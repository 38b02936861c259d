//! Renewal of leases for clients of the gRPC proxy. Clients that renew the same lease share a renewal at a member.
//!
//! A response is reused for a tenth of the lease's TTL. Otherwise a lease is renewed whenever a client requests it. If
//! a member doesn't respond, the renewal is repeated on another connection.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use glommio::timer::Timer;

use super::link::ClientHandle;
use super::members::{MemberCall, MemberConnections, ResponseHandler};
use crate::api::v3::method::Method;
use crate::api::v3::proto::{number_in, push_number};
use crate::api::v3::status::{self, Code, Status};
use crate::shell::host::clock;
use crate::wire::grpc_call::{MessageAssembler, Metadata};
use crate::wire::http2::frame::StreamId;

/// A response is reused for the lease's TTL divided by this number.
const FRESH_PART: u32 = 10;

/// How often renewals without a response are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// If a member doesn't respond within this time, it may be paused or unreachable, and its connection isn't used for new
/// calls.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// A renewal fails after this time, as in a member with default settings.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(7);

struct LeaseRenewals {
    /// The clients that wait for a response.
    waiting: Vec<(Rc<dyn ClientHandle>, StreamId)>,
    /// When the first client in `waiting` has started to wait.
    since: Instant,
    /// The last response, and until when it can be reused.
    answer: Vec<u8>,
    fresh_until: Instant,
}

#[derive(Default)]
struct RenewalState {
    leases: BTreeMap<i64, LeaseRenewals>,
    /// Number of leases at which unused ones are removed.
    prune_at: usize,
    /// The open streams of clients, with the numbers of the clients.
    streams: BTreeSet<(u64, StreamId)>,
    /// Leases with waiting clients, oldest first, as [`LeaseRenewals::since`] and the ID. May contain leases that were
    /// renewed in the meantime.
    unanswered: VecDeque<(Instant, i64)>,
    /// Whether a task checks `unanswered`.
    is_checking: bool,
    /// The stream to a member, and when it was opened.
    call: Option<(MemberCall, Instant)>,
    is_connecting: bool,
    /// Why the last member did not respond.
    failure: Option<Status>,
    gathered: MessageAssembler,
}

/// All groups, by the metadata that their clients send.
pub struct RenewalGroups {
    all: RefCell<BTreeMap<Metadata, Weak<RenewalGroup>>>,
    members: Rc<MemberConnections>,
}

/// The renewals of all clients that send the same metadata, such as the token. A member would treat these clients
/// equally, so they can share a stream to it.
pub struct RenewalGroup {
    members: Rc<MemberConnections>,
    metadata: Metadata,
    me: Weak<Self>,
    state: RefCell<RenewalState>,
}

impl RenewalGroups {
    pub fn new(members: &Rc<MemberConnections>) -> Self {
        Self { all: RefCell::default(), members: Rc::clone(members) }
    }

    /// Returns the group for this metadata.
    pub fn of(&self, metadata: Metadata) -> Rc<RenewalGroup> {
        let mut all = self.all.borrow_mut();
        if let Some(renewals) = all.get(&metadata).and_then(Weak::upgrade) {
            return renewals;
        }
        all.retain(|_, renewals| renewals.strong_count() > 0);
        let renewals = Rc::new_cyclic(|me| RenewalGroup {
            members: Rc::clone(&self.members),
            metadata: metadata.clone(),
            me: Weak::clone(me),
            state: RefCell::default(),
        });
        all.insert(metadata, Rc::downgrade(&renewals));
        renewals
    }
}

impl RenewalGroup {
    /// Renews a lease for a client.
    pub fn renew(&self, client: &Rc<dyn ClientHandle>, stream: StreamId, message: &[u8]) {
        let id = match number_in(message, 1) {
            Ok(id) => id,
            Err(error) => return client.end(stream, Err(error.into())),
        };
        let now = clock::monotonic();
        let mut state = self.state.borrow_mut();
        state.streams.insert((client.number(), stream));
        if state.leases.len() >= state.prune_at {
            state.leases.retain(|_, lease| !lease.waiting.is_empty() || lease.fresh_until > now);
            state.prune_at = 2 * state.leases.len() + 100;
        }
        if let Some(lease) = state.leases.get(&id).filter(|lease| lease.fresh_until > now) {
            let answer = lease.answer.clone();
            drop(state);
            client.send(stream, &answer);
            return client.renewed(stream);
        }
        let lease = state.leases.entry(id).or_insert_with(|| LeaseRenewals {
            waiting: Vec::new(),
            since: now,
            answer: Vec::new(),
            fresh_until: now,
        });
        lease.waiting.push((Rc::clone(client), stream));
        if lease.waiting.len() == 1 {
            lease.since = now;
            state.unanswered.push_back((now, id));
            if let Some((call, _)) = &state.call {
                call.send(|out| push_number(out, 1, id.cast_unsigned()));
            }
            drop(state);
            self.connect_if_needed();
            self.check_regularly();
        }
    }

    /// Removes a client's stream.
    pub fn leave(&self, client: u64, stream: StreamId) {
        let mut state = self.state.borrow_mut();
        state.streams.remove(&(client, stream));
        let mut idle = None;
        if state.streams.is_empty() {
            idle = state.call.take();
            state.gathered = MessageAssembler::default();
            state.unanswered.clear();
            state.leases.clear();
        }
        drop(state);
        idle.iter().for_each(|(call, _)| call.cancel());
    }

    /// Opens a stream to a member if there is none, and requests the renewals for which clients wait.
    fn connect_if_needed(&self) {
        let Some(me) = self.me.upgrade() else { return };
        let mut state = self.state.borrow_mut();
        if state.call.is_some() || std::mem::replace(&mut state.is_connecting, true) {
            return;
        }
        drop(state);
        glommio::spawn_local(async move {
            let handler: Rc<dyn ResponseHandler> = Rc::clone(&me) as _;
            let found = me.members.call(Method::LeaseKeepAlive, &me.metadata, &handler).await;
            let mut state = me.state.borrow_mut();
            state.is_connecting = false;
            match found {
                Ok(call) if state.streams.is_empty() => {
                    drop(state);
                    call.cancel();
                }
                Ok(call) => {
                    for (_, id) in state.unanswered.iter().filter(|entry| state.is_unanswered(**entry)) {
                        call.send(|out| push_number(out, 1, id.cast_unsigned()));
                    }
                    state.call = Some((call, clock::monotonic()));
                }
                Err(status) => state.failure = Some(status),
            }
        })
        .detach();
    }

    /// Checks unanswered renewals until there are none.
    fn check_regularly(&self) {
        let Some(me) = self.me.upgrade() else { return };
        if std::mem::replace(&mut self.state.borrow_mut().is_checking, true) {
            return;
        }
        glommio::spawn_local(async move {
            loop {
                Timer::new(CHECK_INTERVAL).await;
                let now = clock::monotonic();
                let mut state = me.state.borrow_mut();
                let late = state.take_unanswered(now.checked_sub(RENEWAL_TIMEOUT));
                let failure = state.failure.clone().unwrap_or(status::TIMEOUT);
                let oldest = state.unanswered.front().map(|(since, _)| *since);
                state.is_checking = oldest.is_some();
                let is_silent = |since: Instant| now.saturating_duration_since(since) >= MEMBER_TIMEOUT;
                let silent = state.call.take_if(|(_, since)| is_silent(*since) && oldest.is_some_and(is_silent));
                if silent.is_some() {
                    state.gathered = MessageAssembler::default();
                }
                drop(state);
                for (client, stream) in late {
                    client.end(stream, Err(failure.clone()));
                }
                if let Some((call, _)) = silent {
                    me.members.avoid(&call);
                    call.cancel();
                }
                if oldest.is_none() {
                    return;
                }
                me.connect_if_needed();
            }
        })
        .detach();
    }

    /// Processes a response of the member.
    fn receive(&self, message: &[u8]) {
        let (Ok(id), Ok(seconds)) = (number_in(message, 2), number_in(message, 3)) else { return };
        let mut state = self.state.borrow_mut();
        let Some(lease) = state.leases.get_mut(&id) else { return };
        message.clone_into(&mut lease.answer);
        let ttl = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
        lease.fresh_until = clock::monotonic() + ttl / FRESH_PART;
        let waiting = std::mem::take(&mut lease.waiting);
        state.failure = None;
        drop(state);
        for (client, stream) in waiting {
            client.send(stream, message);
            client.renewed(stream);
        }
    }
}

impl ResponseHandler for RenewalGroup {
    fn data(&self, call: &MemberCall, bytes: &[u8]) {
        let mut gathered = std::mem::take(&mut self.state.borrow_mut().gathered);
        gathered.add(bytes, |message| self.receive(message));
        let mut state = self.state.borrow_mut();
        // If no client is left, the stream was already cancelled.
        if state.call.is_some() {
            state.gathered = gathered;
            call.resume();
        }
    }

    fn ended(&self, outcome: Result<(), Status>) {
        let status =
            outcome.err().unwrap_or_else(|| Status::fixed(Code::Unavailable, "the member has ended the stream"));
        let mut state = self.state.borrow_mut();
        (state.call, state.gathered) = Default::default();
        if status.code == Code::Unavailable && !(self.metadata.needs_leader && status == status::NO_LEADER) {
            // The next check opens a new stream.
            state.failure = Some(status);
            return;
        }
        let waiting = state.take_unanswered(Some(clock::monotonic()));
        drop(state);
        for (client, stream) in waiting {
            client.end(stream, Err(status.clone()));
        }
    }
}

impl RenewalState {
    /// Whether clients still wait for the response to an entry of [`RenewalState::unanswered`].
    fn is_unanswered(&self, (since, id): (Instant, i64)) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.since == since && !lease.waiting.is_empty())
    }

    /// Removes the leases whose clients have waited since `until` or longer, and returns these clients. Also removes
    /// outdated entries from the start of `unanswered`.
    fn take_unanswered(&mut self, until: Option<Instant>) -> Vec<(Rc<dyn ClientHandle>, StreamId)> {
        let mut taken = Vec::new();
        while let Some(&(since, id)) = self.unanswered.front() {
            if self.is_unanswered((since, id)) {
                if until.is_none_or(|until| since > until) {
                    break;
                }
                taken.extend(self.leases.remove(&id).into_iter().flat_map(|lease| lease.waiting));
            }
            self.unanswered.pop_front();
        }
        taken
    }
}
