//! Clients whose requests begin at planned times, whatever the responses, so that no wait goes unmeasured.

use ringd_core::disk::log_manager::{Admission, SizeChange};
use ringd_core::effects::Effects;
use ringd_core::event::ClientToken;
use ringd_core::input::Input;
use ringd_core::outcome::ProposalOutcome;
use ringd_storage::ids::LeaseId;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::{KeyWrite, WriteMethod};

use super::STEP;
use crate::events::{HostId, Nanos, SECOND};
use crate::simulation::{FailureClass, Simulation};

const SLOT: u32 = u32::MAX - 2;
/// One request begins per step.
const ROUND: [Kind; 5] = [Kind::Write, Kind::Read, Kind::Write, Kind::Renewal, Kind::Write];
const VALUE: &[u8] = &[b'v'; 2000];
pub(super) const BYTES_PER_SECOND: u64 = VALUE.len() as u64 * (SECOND / STEP) * 3 / 5;
/// The shortest TTL that the server grants. With this number of leases, each is renewed after a third of it.
const TTL_SECONDS: u64 = 2;
const LEASES: usize = 13;
/// For this long, a member sends a renewal again.
const REQUEST_TIMEOUT: Nanos = 7 * SECOND;
/// One in this many rounds grants a lease that nobody renews.
const ABANDONED_EVERY: usize = 50;

#[derive(Clone, Copy)]
enum Kind {
    Write,
    Read,
    Renewal,
}

struct Request {
    begun: Nanos,
    /// The time of the response, and whether it was a success.
    end: Option<(Nanos, bool)>,
}

#[derive(Default)]
pub(super) struct Load {
    hosts: Vec<HostId>,
    requests: Vec<Request>,
    /// The numbers of the writes that wait for room in the log.
    waiting: Vec<usize>,
}

impl Load {
    /// The longest time that a request from `since` on has taken so far.
    pub(super) fn longest_since(&self, since: Nanos, now: Nanos) -> Nanos {
        let later = self.requests.iter().filter(|request| request.begun >= since);
        later.map(|request| request.end.map_or(now, |(at, _)| at) - request.begun).max().unwrap_or(0)
    }

    pub(super) fn has_failed_since(&self, since: Nanos) -> bool {
        self.requests.iter().any(|request| request.begun >= since && matches!(request.end, Some((_, false))))
    }
}

impl Simulation {
    pub(super) fn begin_load(&mut self, hosts: &[HostId]) {
        self.sickness.load.hosts = hosts.to_vec();
    }

    /// Begins the next request, and lets a step pass.
    pub(super) fn step_load(&mut self) {
        let load = &mut self.sickness.load;
        load.waiting.push(load.requests.len());
        load.requests.push(Request { begun: self.now, end: None });

        for number in std::mem::take(&mut load.waiting) {
            self.send_load_request(number);
        }
        self.run_until(self.now + STEP);
    }

    fn send_load_request(&mut self, number: usize) {
        let host = self.sickness.load.hosts[number % self.sickness.load.hosts.len()];
        if self.is_paused(host) {
            return self.sickness.load.waiting.push(number);
        }

        let (token, round) = (ClientToken { slot: SLOT, generation: 0, seq: number as u32 }, number / ROUND.len());
        // The other clients have higher IDs.
        let id = LeaseId::new((1 + round % LEASES) as i64);
        let command = match ROUND[number % ROUND.len()] {
            // In a trial, renewals are no part of raft.
            Kind::Renewal if self.config.replaces_etcd => return self.give_input(host, Input::LinearRead { token }),
            Kind::Read if round.is_multiple_of(ABANDONED_EVERY) && !self.config.replaces_etcd => {
                let id = LeaseId::new((1 + LEASES + round / ABANDONED_EVERY) as i64);
                Command::V3(Write::LeaseGrant { id, ttl: TTL_SECONDS })
            }
            Kind::Read => return self.give_input(host, Input::LinearRead { token }),
            Kind::Renewal if round < LEASES => Command::V3(Write::LeaseGrant { id, ttl: TTL_SECONDS }),
            Kind::Renewal => {
                self.lease_ends.may_be_renewed(id, self.now + REQUEST_TIMEOUT);
                Command::V3(Write::LeaseRenew { id })
            }
            Kind::Write => {
                let process = self.hosts[usize::from(host)].process.as_mut().expect("no process ends in these runs");
                if process.log.admit(VALUE.len(), || SizeChange::Unchanged) != Admission::Yes {
                    self.sickness.load.waiting.push(number);
                    return self.plan_file_work(host);
                }
                Command::Keys(KeyWrite { value: VALUE, ..KeyWrite::new(WriteMethod::Put, b"/load") })
            }
        };
        self.give_input(host, Input::Propose { token, command });
    }

    /// Removes the responses to these requests from the effects of a turn.
    pub(crate) fn take_load_responses(&mut self, effects: &mut Effects) {
        let (now, requests) = (self.now, &mut self.sickness.load.requests);
        let mut end = |token: ClientToken, is_success| requests[token.seq as usize].end = Some((now, is_success));
        effects.reads_ready.extract_if(.., |token| token.slot == SLOT).for_each(|token| end(token, true));
        effects.reads_failed.extract_if(.., |token| token.slot == SLOT).for_each(|token| end(token, false));

        let mut has_lost_lease = false;
        for response in effects.answers.extract_if(.., |response| response.token.slot == SLOT) {
            end(response.token, !matches!(response.outcome, ProposalOutcome::Failed(_)));
            has_lost_lease |= matches!(response.outcome, ProposalOutcome::V3(Err(_)));
        }
        if let Some(case) = self.sickness.case.filter(|_| has_lost_lease) {
            self.fail(FailureClass::Liveness, format!("{case:?}: a lease has ended although its client renews it"));
        }
    }
}
