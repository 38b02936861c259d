//! A worker is present while it has its key, a lease that is renewed in time, and all of its watches.

use std::time::Duration;

use ringbench::grpc::CallError;

use super::client::{CallId, Client, Decoded, NEVER, Role};
use super::context::Context;
use super::registration::Registration;
use super::watches::{WATCH, Watches};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    New,
    Present,
    Away,
    Leaving,
}

pub struct Worker {
    number: usize,
    presence: Presence,
    /// The number of the last outage that has counted this worker.
    outage: Option<usize>,
    pub registration: Registration,
    pub watches: Watches,
}

impl Worker {
    pub fn new(number: usize, context: &Context) -> Self {
        let watches = Watches::new(context.plan.keys.first_watched_by(number));
        Self { number, presence: Presence::New, outage: None, registration: Registration::default(), watches }
    }

    /// Whether nothing more is known about the worker by waiting.
    pub fn is_settled(&self, versions: &[i64]) -> bool {
        self.presence == Presence::Present
            && self.registration.is_confirmed()
            && self.watches.outstanding(versions) == 0
    }

    pub fn is_unconfirmed(&self) -> bool {
        self.presence == Presence::Present && !self.registration.is_confirmed()
    }

    pub fn leave(&mut self) {
        self.presence = Presence::Leaving;
    }

    fn update_presence(&mut self, client: &mut Client, context: &mut Context) {
        let (now, is_complete) = (context.now, self.registration.is_complete() && self.watches.is_complete());
        match self.presence {
            Presence::New if is_complete => context.tally.count_registration(now),
            Presence::Away if is_complete => context.tally.count_return(now),
            Presence::Present if !is_complete => {
                let since = self.registration.late_since(now).unwrap_or(now);
                context.tally.count_absence(since, &mut self.outage);
                self.presence = Presence::Away;
                return;
            }
            _ => return,
        }

        self.presence = Presence::Present;
        client.succeed();
    }
}

impl Role for Worker {
    fn advance(&mut self, client: &mut Client, context: &mut Context) -> Duration {
        if self.presence == Presence::Leaving {
            client.cancel(WATCH);
            self.registration.remove(client, context);
            return NEVER;
        }

        let due = self.registration.advance(self.number, client, context);
        self.watches.advance(client, context);
        self.update_presence(client, context);
        due
    }

    fn receive(&mut self, call: CallId, message: &[u8], client: &mut Client, context: &mut Context) -> Decoded {
        match call {
            WATCH => self.watches.receive(message, client, context),
            _ => self.registration.receive(call, message, client, context),
        }
    }

    fn accept(&mut self, call: CallId, error: &CallError, client: &mut Client, context: &mut Context) -> bool {
        self.registration.accept(call, error, client, context)
    }

    fn is_finished(&self) -> bool {
        self.presence == Presence::Leaving && self.registration.is_removed()
    }
}
