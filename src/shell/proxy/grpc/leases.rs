//! Renewal of leases for clients of the gRPC proxy. Clients without a token that renew the same lease share a renewal at a
//! member.
//!
//! 1. A response is reused for a tenth of the lease's TTL, but only for streams that a member has accepted without a token.
//!    Otherwise a lease is renewed whenever a client requests it.
//! 2. A stream with a token shares nothing. The member checks the permission for each renewal, and ends the whole stream if
//!    it is missing.
//! 3. If a member doesn't respond, the renewal is repeated on another connection.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use glommio::timer::Timer;

use super::link::ClientHandle;
use super::members::{MEMBER_TIMEOUT, MemberCall, MemberConnections, ResponseHandler};
use crate::api::v3::proto::{number_in, push_number};
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{self, Code, Status};
use crate::shell::host::clock;
use crate::shell::memory::proxy_account::ProxyReservation;
use crate::wire::grpc_call::{MessageAssembler, Metadata};
use crate::wire::http2::frame::StreamId;

/// A response is reused for the lease's TTL divided by this number.
const FRESH_PART: u32 = 10;

/// How often renewals without a response are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A renewal fails after this time, as in a member with default settings.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(7);
/// Maximum number of renewals on a stream that the member hasn't answered. With 1,000, ringd 0.5.0 would end the stream of all clients.
const OUTSTANDING_MAX: usize = 900;
/// Renewals of a stream beyond this number wait for those of other streams.
const PROMPT_RENEWALS_MAX: usize = 100;
/// Size of a renewal in memory.
const RENEWAL_BYTES: usize = 256;

/// A renewal that a client has requested.
struct Renewal {
    client: Rc<dyn ClientHandle>,
    stream: StreamId,
    /// Whether the stream has more than [`PROMPT_RENEWALS_MAX`] renewals in progress.
    is_bulk: bool,
    _held: ProxyReservation,
}

impl Renewal {
    fn respond(self, message: &[u8]) {
        self.client.send(self.stream, message);
        self.client.renewed(self.stream);
    }
}

struct LeaseRenewals {
    /// The clients that wait for a response.
    waiting: Vec<Renewal>,
    /// When the first client in `waiting` has started to wait.
    since: Instant,
    /// The last response, and until when it can be reused.
    response: Vec<u8>,
    fresh_until: Instant,
}

#[derive(Default)]
struct RenewalState {
    leases: BTreeMap<i64, LeaseRenewals>,
    /// Number of leases at which unused ones are removed.
    prune_at: usize,
    /// The open streams of clients, with the numbers of the clients, and whether a member has accepted them.
    streams: BTreeMap<(u64, StreamId), bool>,
    /// Leases with waiting clients, oldest first, as [`LeaseRenewals::since`] and the ID. May contain leases that were
    /// renewed in the meantime.
    outstanding: VecDeque<(Instant, i64)>,
    /// The entries of `outstanding` that weren't sent on `call` yet, by [`Renewal::is_bulk`].
    unsent: [VecDeque<(Instant, i64)>; 2],
    /// The last response while renewals were unsent. Waiting for a member that makes progress causes no timeout.
    busy_at: Option<Instant>,
    /// Number of renewals on `call` without a response.
    in_progress: usize,
    /// Whether a task checks `outstanding`.
    is_checking: bool,
    /// The stream to a member, and when it was opened or last had a response.
    call: Option<(MemberCall, Instant)>,
    is_connecting: bool,
    /// Why the last member did not respond.
    failure: Option<Status>,
    gathered: MessageAssembler,
}

/// Finds the group for a client's stream.
pub struct RenewalGroups {
    /// The groups for streams without a token, by [`Metadata::needs_leader`].
    shared: [Rc<RenewalGroup>; 2],
    members: Rc<MemberConnections>,
}

/// The renewals on one stream to a member.
pub struct RenewalGroup {
    members: Rc<MemberConnections>,
    metadata: Metadata,
    me: Weak<Self>,
    state: RefCell<RenewalState>,
}

impl RenewalGroups {
    pub fn new(members: &Rc<MemberConnections>) -> Self {
        let group = |needs_leader| RenewalGroup::new(members, Metadata { needs_leader, ..Metadata::default() });
        Self { shared: [false, true].map(group), members: Rc::clone(members) }
    }

    /// Returns the group for a stream with this metadata.
    pub fn of(&self, metadata: &Metadata) -> Rc<RenewalGroup> {
        match metadata.token {
            None => Rc::clone(&self.shared[usize::from(metadata.needs_leader)]),
            Some(_) => RenewalGroup::new(&self.members, metadata.clone()),
        }
    }
}

impl RenewalGroup {
    fn new(members: &Rc<MemberConnections>, metadata: Metadata) -> Rc<Self> {
        let members = Rc::clone(members);
        Rc::new_cyclic(|me| Self { members, metadata, me: Weak::clone(me), state: RefCell::default() })
    }

    /// Renews a lease for a client, whose stream has `in_progress` renewals with this one.
    ///
    /// # Errors
    /// The message is invalid or there are too many renewals, and the stream must end.
    pub fn renew(
        self: &Rc<Self>,
        client: &Rc<dyn ClientHandle>,
        stream: StreamId,
        in_progress: usize,
        message: &[u8],
    ) -> Result<(), Status> {
        let (id, key) = (number_in(message, 1)?, (client.number(), stream));
        let is_bulk = in_progress > PROMPT_RENEWALS_MAX;
        let renewal =
            Renewal { client: Rc::clone(client), stream, is_bulk, _held: client.reserve_lasting(RENEWAL_BYTES)? };

        let is_accepted = *self.state.borrow_mut().streams.entry(key).or_default();
        match self.fresh_response(id) {
            None => self.request(id, renewal),
            Some(response) if is_accepted => renewal.respond(&response),
            Some(_) => {
                let me = Rc::clone(self);
                glommio::spawn_local(async move {
                    let is_accepted = me.members.accepts(&me.metadata).await;
                    if !me.state.borrow_mut().set_accepted(&renewal, is_accepted) {
                        return;
                    }
                    match me.fresh_response(id).filter(|_| is_accepted) {
                        Some(response) => renewal.respond(&response),
                        None => me.request(id, renewal),
                    }
                })
                .detach();
            }
        }
        Ok(())
    }

    /// The last response for a lease, if it can be reused.
    fn fresh_response(&self, id: i64) -> Option<Vec<u8>> {
        let state = self.state.borrow();
        state.leases.get(&id).filter(|lease| lease.fresh_until > clock::monotonic()).map(|lease| lease.response.clone())
    }

    /// Lets a client wait for the member's next response for a lease.
    fn request(&self, id: i64, renewal: Renewal) {
        let now = clock::monotonic();
        let mut state = self.state.borrow_mut();
        if state.leases.len() >= state.prune_at {
            state.leases.retain(|_, lease| !lease.waiting.is_empty() || lease.fresh_until > now);
            state.prune_at = 2 * state.leases.len() + 100;
        }

        let lease = state.leases.entry(id).or_insert_with(|| LeaseRenewals {
            waiting: Vec::new(),
            since: now,
            response: Vec::new(),
            fresh_until: now,
        });
        let queue = usize::from(renewal.is_bulk);
        lease.waiting.push(renewal);
        if lease.waiting.len() == 1 {
            lease.since = now;
            state.outstanding.push_back((now, id));
            if state.call.is_some() {
                state.unsent[queue].push_back((now, id));
                state.send_requests();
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
            state.outstanding.clear();
            state.unsent = Default::default();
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
                    (state.unsent, state.in_progress) = ([VecDeque::new(), state.outstanding.clone()], 0);
                    state.call = Some((call, clock::monotonic()));
                    state.send_requests();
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

                let until =
                    now.checked_sub(RENEWAL_TIMEOUT).filter(|until| state.busy_at.is_none_or(|at| at <= *until));
                let late = state.take_outstanding(until);
                let failure = state.failure.clone().unwrap_or(status::TIMEOUT);

                let oldest = state.outstanding.front().map(|(since, _)| *since);
                state.is_checking = oldest.is_some();
                let is_silent = |since: Instant| now.saturating_duration_since(since) >= MEMBER_TIMEOUT;
                let silent = state.call.take_if(|(_, since)| is_silent(*since) && oldest.is_some_and(is_silent));
                if silent.is_some() {
                    state.gathered = MessageAssembler::default();
                }
                drop(state);

                for Renewal { client, stream, .. } in late {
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
        let now = clock::monotonic();
        state.in_progress = state.in_progress.saturating_sub(1);
        state.call.iter_mut().for_each(|(_, received_at)| *received_at = now);
        if state.unsent.iter().any(|queue| !queue.is_empty()) {
            state.busy_at = Some(now);
        }
        state.send_requests();

        let Some(lease) = state.leases.get_mut(&id) else { return };
        if self.metadata.token.is_none() {
            message.clone_into(&mut lease.response);
            lease.fresh_until = now + Duration::from_secs(u64::try_from(seconds).unwrap_or(0)) / FRESH_PART;
        }
        let mut waiting = std::mem::take(&mut lease.waiting);
        waiting.retain(|renewal| state.set_accepted(renewal, true));
        state.failure = None;
        drop(state);
        waiting.into_iter().for_each(|renewal| renewal.respond(message));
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
        let waiting = state.take_outstanding(Some(clock::monotonic()));
        drop(state);
        for Renewal { client, stream, .. } in waiting {
            client.end(stream, Err(status.clone()));
        }
    }
}

impl RenewalState {
    /// Records whether a member has accepted the stream of a renewal. Returns false if the stream has ended.
    fn set_accepted(&mut self, renewal: &Renewal, is_accepted: bool) -> bool {
        self.streams.get_mut(&(renewal.client.number(), renewal.stream)).map(|known| *known = is_accepted).is_some()
    }

    /// Sends waiting renewals to the member, as far as [`OUTSTANDING_MAX`] allows.
    fn send_requests(&mut self) {
        let Some((call, _)) = &self.call else { return };
        while self.in_progress < OUTSTANDING_MAX
            && let Some(entry @ (_, id)) = self.unsent.iter_mut().find_map(VecDeque::pop_front)
        {
            if self.is_outstanding(entry) {
                call.send(|out| push_number(out, 1, id.cast_unsigned()));
                self.in_progress += 1;
            }
        }
    }

    /// Whether clients still wait for the response to an entry of [`RenewalState::outstanding`].
    fn is_outstanding(&self, (since, id): (Instant, i64)) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.since == since && !lease.waiting.is_empty())
    }

    /// Removes the leases whose clients have waited since `until` or longer, and returns these clients. Also removes
    /// outdated entries from the start of `outstanding`.
    fn take_outstanding(&mut self, until: Option<Instant>) -> Vec<Renewal> {
        let mut taken = Vec::new();
        while let Some(&(since, id)) = self.outstanding.front() {
            if self.is_outstanding((since, id)) {
                if until.is_none_or(|until| since > until) {
                    break;
                }
                taken.extend(self.leases.remove(&id).into_iter().flat_map(|lease| lease.waiting));
            }
            self.outstanding.pop_front();
        }
        taken
    }
}
