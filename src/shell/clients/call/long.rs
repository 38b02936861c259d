//! Calls that take several steps, such as a lock or the download of a snapshot.
//!
//! Such a call is a type that implements [`LongCall`], in a file beside its service. The session knows none of these types. It
//! tells the call what has happened ([`Wakeup`]), and the call returns how it continues ([`Flow`]). During a step, the call owns
//! its state, so it can use [`Calls`] freely.

use std::any::Any;
use std::time::Instant;

use super::calls::{Calls, Starved};
use super::state::{ResponseFormat, State};
use crate::api::v3::status::Status;
use crate::core::outcome::ProposalOutcome;
use crate::core::step::Step;
use crate::core::v3::WatcherId;
use crate::shell::clients::CallId;

/// The state and the steps of a call.
pub trait LongCall: Any {
    fn lifetime(&self) -> Lifetime {
        Lifetime::Bounded
    }

    /// Approximate memory that counts neither as a request nor as a response, if it can be large.
    fn memory(&self) -> usize {
        0
    }

    /// Runs the next step. A call of the v3 API leaves the wakeups that mean nothing special to it to [`Flow::by_default`].
    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow;

    /// Cleans up what a drop can't, such as watchers, or what is too large for one drop ([`Calls::free_later`]). Runs whenever
    /// the call ends, also because its client has left, unless it has returned [`Flow::Done`].
    fn end(self: Box<Self>, _calls: &mut Calls) {}
}

/// What the end of a call depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    /// The call ends by itself.
    Bounded,
    /// Like `Bounded`, but the call is too expensive to be completed for a client that has probably left.
    Expensive,
    /// The call waits for other clients.
    Blocked,
    /// The call can last until the client ends it, or until its deadline.
    Endless,
}

/// Why a call is resumed.
pub enum Wakeup {
    /// The call has just begun, or has returned [`Flow::Yield`] or [`Flow::WaitForMemory`].
    Turn,
    /// The client can receive data after [`Flow::WaitForRoom`].
    Room,
    /// The log may have room after [`Flow::WaitForAdmission`].
    Admission,
    /// The values for [`Calls::read_values`] were read from the disk, or one of them is damaged.
    Values(Result<(), Status>),
    /// The round of ReadIndex that the call has waited for has succeeded.
    Confirmed,
    /// The result of the call's write, and when it was proposed.
    Written(ProposalOutcome, Instant),
    /// A watcher in the v3 key space has events.
    Watcher(WatcherId),
    /// The call's [`Task`](super::task::Task) has a result.
    Task,
    /// The call's [`Mailbox`](super::mailbox::Mailbox) has changed.
    Mailbox,
    /// The client may have lost a permission.
    Permissions,
    /// The call should end with this error, for example because the server stops.
    Interrupt(Status),
}

/// How a call continues after a step. The state can be of another type than before.
#[must_use]
pub enum Flow {
    /// Continue after other calls have had their turn.
    Yield(Box<dyn LongCall>),
    /// Continue when the client can receive data.
    WaitForRoom(Box<dyn LongCall>),
    /// Continue when it is the connection's turn in the pool for responses, which has refused memory in this step.
    WaitForMemory(Box<dyn LongCall>),
    /// Continue when the log may have room for the write that [`Calls::admit`] has postponed in this step.
    WaitForAdmission(Box<dyn LongCall>),
    /// Continue when something arrives that the call has requested.
    Wait(Box<dyn LongCall>),
    /// End a call of the v3 API with an error.
    Reject(Box<dyn LongCall>, Status),
    /// The response has ended, and the state needs [`LongCall::end`].
    End(Box<dyn LongCall>),
    /// Nothing is left of the state.
    Done,
}

impl Flow {
    /// How a call of the v3 API usually continues: it takes a turn when it has its values, and fails with an error.
    pub fn by_default(long: Box<dyn LongCall>, wakeup: Wakeup) -> Self {
        match wakeup {
            Wakeup::Values(Ok(())) => Self::Yield(long),
            Wakeup::Values(Err(status)) | Wakeup::Interrupt(status) => Self::Reject(long, status),
            _ => Self::Wait(long),
        }
    }

    /// Yields if the values for the next step are in memory. `values` is the result of [`Calls::provide_values`].
    pub fn after_values(long: Box<dyn LongCall>, values: Step) -> Self {
        match values {
            Step::Done => Self::Yield(long),
            Step::More => Self::Wait(long),
        }
    }
}

impl Calls {
    /// Lets a call continue with a state of its own. The caller arranges the first wakeup.
    pub fn begin_long(&mut self, id: CallId, long: Box<dyn LongCall>) {
        let Some(call) = self.get(id) else { return long.end(self) };
        call.state = State::Long(long);
        let has_no_end = call.has_no_end();
        self.endless += usize::from(has_no_end);
    }

    /// Like [`Calls::begin_long`], for an HTTP request.
    pub fn begin_http(&mut self, id: CallId, long: Box<dyn LongCall>) {
        self.start(id, ResponseFormat::Http, State::Served);
        self.begin_long(id, long);
    }

    /// Like [`Calls::begin_long`]. The first step runs after the other calls have had their turn.
    pub fn begin_long_later(&mut self, id: CallId, long: Box<dyn LongCall>) {
        self.begin_long(id, long);
        self.runnable.push_back(id);
    }

    /// Like [`Calls::begin_long`]. The first step runs at once.
    pub fn begin_long_now(&mut self, id: CallId, long: Box<dyn LongCall>, out: &mut Vec<u8>) {
        self.begin_long(id, long);
        self.wake(id, Wakeup::Turn, out);
    }

    /// Runs the next step of a long call. A wakeup that arrives after the end of the call has no effect.
    pub fn wake(&mut self, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) {
        let Some(call) = self.get(id) else { return };
        if call.is_reading && matches!(wakeup, Wakeup::Turn | Wakeup::Room) {
            // The call continues when its values have arrived.
            return;
        }
        let Some(long) = call.state.take_long() else { return };

        match long.resume(self, id, wakeup, out) {
            Flow::Yield(long) => {
                self.suspend(id, long);
                self.runnable.push_back(id);
                self.conn.responses.share.note_work();
            }
            Flow::WaitForMemory(long) => {
                self.suspend(id, long);
                self.starved.push_back(Starved::Call(id));
            }
            Flow::WaitForAdmission(long) => {
                self.suspend(id, long);
                self.stalled.push_back(id);
            }
            Flow::WaitForRoom(long) => {
                if self.suspend(id, long) {
                    self.continue_with_room(id);
                }
            }
            Flow::Wait(long) => {
                self.suspend(id, long);
            }
            Flow::Reject(long, status) => {
                self.reject(id, &status, out);
                long.end(self);
            }
            Flow::End(long) => long.end(self),
            Flow::Done => {
                // The stream stays open until the client has read the response.
                if let Some(state @ State::Running(_)) = self.state(id) {
                    *state = State::Served;
                }
            }
        }
    }

    /// Stores the state after a step. Returns false if the call has ended in the step, because a message couldn't be sent.
    fn suspend(&mut self, id: CallId, long: Box<dyn LongCall>) -> bool {
        if let Some(state @ State::Running(_)) = self.state(id) {
            *state = State::Long(long);
            true
        } else {
            long.end(self);
            false
        }
    }

    /// Ends a call with an error, in the way that its protocol requires.
    pub fn interrupt(&mut self, id: CallId, status: &Status, out: &mut Vec<u8>) {
        if let Some(State::Long(_)) = self.state(id) {
            self.wake(id, Wakeup::Interrupt(status.clone()), out);
        } else {
            self.reject(id, status, out);
        }
    }
}
