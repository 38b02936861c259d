//! Moves gRPC clients away from a member that can't serve, and fails none that have no other member.
//!
//! gRPC sends calls on each connection that has received settings, until that connection gets GOAWAY.
//!
//! 1. A member that hasn't been ready yet sends nothing.
//! 2. When a member becomes unavailable, all connections get GOAWAY. New ones get their settings after [`SILENCE`], so that clients
//!    prefer other members. They get GOAWAY as soon as a call needs the quorum.
//! 3. Calls wait as in etcd, except for those that etcd's Go client repeats on its next connection. Its balancer would otherwise lose a
//!    call on each new connection.

use std::rc::Rc;
use std::time::{Duration, Instant};

use glommio::timer::Timer;

use super::state::Transport;
use crate::api::v3::rpc::{CallKind, Method};
use crate::api::v3::status::{Code, Status};
use crate::core::effects::Unavailability;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::Calls;
use crate::shell::clients::call::session::Session;
use crate::shell::clients::call::state::{Call, State};
use crate::shell::clients::service::v3::{health, watch};
use crate::shell::host::clock;
use crate::shell::memory::responses::OUT_HIGH_BYTES;
use crate::shell::net::listen::Audience;

/// On exactly this text, etcd's Go client repeats even a write, up to [`ATTEMPTS`] times. So it is only for calls without an effect.
pub const REPEAT: Status = Status::fixed(Code::Unavailable, "there is no connection available");
const ATTEMPTS: u32 = 100;

/// Longer than the 250 ms after which gRPC tries its next address, and than the 500 ms after which the Go client resumes its renewals.
const SILENCE: Duration = Duration::from_millis(600);
/// A stream makes its client connect again after this time per open connection, at the earliest. Without a quorum, streams return at once,
/// and a large fleet would keep the member busy with handshakes.
const STAY_PER_CONNECTION: Duration = Duration::from_millis(2);

pub struct Steering {
    /// The output so far, while the client gets none.
    held: Option<Vec<u8>>,
    /// When the silence ends, if the member has been ready by then. `None` if it has ended.
    silent_until: Option<Instant>,
    /// The state of the member in the last step.
    state: Option<Unavailability>,
}

impl Steering {
    /// Appends the settings of a new connection to `out`, or holds them back.
    pub fn begin(calls: &Calls, mut settings: Vec<u8>, out: &mut Vec<u8>) -> Self {
        let state = unavailability(calls);
        if calls.conn.audience != Audience::Clients || calls.front.is_ready() && state.is_none() {
            out.append(&mut settings);
            return Self { held: None, silent_until: None, state };
        }

        let (silent_until, conn) = (Some(clock::monotonic() + SILENCE), Rc::downgrade(&calls.conn));
        glommio::spawn_local(async move {
            Timer::new(SILENCE).await;
            conn.upgrade().inspect(|conn| conn.wake());
        })
        .detach();
        Self { held: Some(settings), silent_until, state }
    }

    pub const fn is_silent(&self) -> bool {
        self.silent_until.is_some()
    }

    /// Lets the client have its output. Probes and browsers send their requests without waiting for settings.
    pub const fn end_silence(&mut self) {
        self.silent_until = None;
    }

    pub fn memory(&self) -> usize {
        self.held.as_ref().map_or(0, Vec::capacity)
    }

    /// The buffer for the output of the next step, while the connection is silent.
    pub const fn take_output(&mut self) -> Option<Vec<u8>> {
        self.held.take()
    }

    /// Takes the buffer of [`Self::take_output`] back after a step.
    pub fn hold_or_send(&mut self, calls: &Calls, mut held: Vec<u8>, out: &mut Vec<u8>) {
        let has_waited = |until: &mut Instant| self.state.is_none() || *until <= clock::monotonic();
        self.silent_until.take_if(|until| calls.front.is_ready() && has_waited(until) || held.len() >= OUT_HIGH_BYTES);

        if self.is_silent() {
            self.held = Some(held);
        } else {
            out.append(&mut held);
        }
    }

    /// Follows the state of the member. `is_check_due` is true once a second.
    #[inline]
    pub fn move_open_calls(&mut self, session: &mut Session, is_check_due: bool, out: &mut Vec<u8>) {
        let state = unavailability(&session.calls);
        let before = std::mem::replace(&mut self.state, state);
        if state != before {
            health::report_change(&mut session.calls, out);
        }

        match (before, state) {
            (None, Some(state)) => {
                leave(&mut session.calls, out);
                return_reads(session, out);
                end_streams(&mut session.calls, |wait| wait.is_none() || state.is_stuck(), out);
            }
            // Renewals need only the leader, so they usually work on a stalled member.
            (_, Some(state)) if is_check_due => {
                let patience = if state.is_lagging() { SILENCE } else { Duration::ZERO };
                end_streams(&mut session.calls, |wait| wait >= Some(patience) && state.is_stuck(), out);
            }
            _ => {}
        }
    }

    /// Sends GOAWAY if a call needs what this member can't give it.
    #[inline]
    pub fn move_connection(&self, session: &mut Session, out: &mut Vec<u8>) {
        let waits = || session.readers().next().is_some() || !session.calls.stalled.is_empty();
        if self.has_streams_to_move(&session.calls) || self.state.is_some() && waits() {
            leave(&mut session.calls, out);
        }
    }

    /// Whether the connection needs a check each second.
    pub fn has_streams_to_move(&self, calls: &Calls) -> bool {
        self.state.is_some() && !(calls.watching.all.is_empty() && calls.writers.is_empty())
    }
}

#[inline]
fn unavailability(calls: &Calls) -> Option<Unavailability> {
    calls.front.unavailability().filter(|_| calls.conn.audience == Audience::Clients)
}

/// Sends GOAWAY before an error, so that the Go client repeats the call on another connection. `ringctl` still needs the connection on
/// which its check has failed.
pub fn precede_error(calls: &mut Calls, id: CallId, status: &Status, out: &mut Vec<u8>) {
    if status.code != Code::Unavailable || unavailability(calls).is_none() {
        return;
    }

    let has_stayed = has_stayed(calls, calls.opened_at);
    if calls.get(id).is_some_and(|call| call.is_from_go && (has_stayed || !is_resumed(call))) {
        leave(calls, out);
    }
}

fn has_stayed(calls: &Calls, since: Instant) -> bool {
    let connections = calls.front.connections.borrow().len() as u32;
    since.elapsed() >= STAY_PER_CONNECTION * connections
}

fn leave(calls: &mut Calls, out: &mut Vec<u8>) {
    if let Transport::Http2(http) = &mut calls.transport {
        http.begin_leaving(out);
    }
}

/// Whether a call that needs the quorum, and has had no effect, ends with [`REPEAT`].
#[inline]
pub fn must_return(calls: &mut Calls, id: CallId) -> bool {
    let is_unary = |call: &Call| call.open.is_some_and(|(method, _)| method.kind() == CallKind::Unary);
    calls.front.is_stuck() && calls.get(id).is_some_and(|call| call.is_from_go && is_unary(call))
}

/// Like [`must_return`]. The client also repeats a read that has timed out, so a patient read lasts longer if it waits here.
#[inline]
pub fn must_return_read(calls: &mut Calls, id: CallId) -> bool {
    let now = calls.front.now.get();
    let is_soon = |deadline| deadline <= now + ATTEMPTS * SILENCE;
    must_return(calls, id) && calls.get(id).and_then(|call| call.deadline).is_some_and(is_soon)
}

/// Whether the client continues this stream on another connection after [`REPEAT`].
pub fn is_resumed(call: &Call) -> bool {
    call.is_from_go && matches!(call.open, Some((Method::Watch | Method::LeaseKeepAlive, _)))
}

#[cold]
fn return_reads(session: &mut Session, out: &mut Vec<u8>) {
    for id in session.readers().collect::<Vec<_>>() {
        let calls = &mut session.calls;
        if matches!(calls.state(id), Some(State::Waiting(..))) && must_return(calls, id) {
            calls.reject(id, &REPEAT, out);
        }
    }
}

/// Ends the streams that their client resumes. `ends_renewals` gets the time for which a stream has waited for a renewal.
#[cold]
fn end_streams(calls: &mut Calls, ends_renewals: impl Fn(Option<Duration>) -> bool, out: &mut Vec<u8>) {
    for id in calls.calls_where(is_resumed) {
        let Some(&mut Call { ref state, open: Some((_, begun)), .. }) = calls.get(id) else { continue };
        let ends = match state {
            State::KeepingAlive(renewals) => ends_renewals(renewals.waits_since().map(|since| since.elapsed())),
            _ => has_stayed(calls, begun) && watch::prepare_resumption(calls, id, out),
        };
        if ends {
            calls.reject(id, &REPEAT, out);
        }
    }
}
