//! The members' quotas, the operator who reacts to the alarm NOSPACE, and the admission of all writes of clients.
//!
//! `check/quotas.rs` judges each decision. In addition, no write may wait for long at a healthy member.

use std::collections::BTreeMap;
use std::time::Duration;

use ringd_core::effects::Effects;
use ringd_core::event::ClientToken;
use ringd_core::input::Input;
use ringd_core::node::Node;
use ringd_core::node::admission::{ClientWrite, Obstacle, Verdict};
use ringd_core::node::compaction::Retention;
use ringd_core::state::quota::{PrefixQuota, Quotas};
use ringd_core::v3::{Body, KeyValue, Response};
use ringd_storage::ids::Term;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::{KeyRange, Op, Put, Range, Txn, Write};
use ringd_storage::payload::{AlarmKind, AlarmRecord, FormatLevel, WriteMethod};

use crate::check::quotas::{Demand, Demands, QuotaChecker};
use crate::events::{HostId, Nanos, SECOND};
use crate::operator::IGNORED;
use crate::plan::{Feature, Plan};
use crate::rng::Rng;
use crate::simulation::{FailureClass, HOSTS_MAX, Simulation};

/// About what the quota counts for a key beside its value.
const KEY_BYTES: u64 = 150;
/// The prefixes of the keys in `v3_client.rs`, with the number of keys below each. The last one contains the others.
const PREFIXES: [(&str, u64); 4] = [("/a/", 5), ("/b/", 5), ("/l/", 3), ("/", 13)];
/// At how many checks in a million the operator disarms an alarm, and at how many the operator compacts.
const DISARM_PPM: u32 = 300_000;
const COMPACTION_PPM: u32 = 100_000;
/// Just below the shortest timeout of a client.
const WAIT_MAX: Nanos = 6 * SECOND;
/// How long the alarm may wait for automatic compactions at a healthy member.
const ALARM_DELAY_MAX: Nanos = 10 * SECOND;

#[derive(Default)]
pub(crate) struct QuotaState {
    /// The settings of all members.
    pub limits: Quotas,
    retention: Option<Retention>,
    /// `None` if the operator ignores the alarm.
    operator: Option<Rng>,
    /// `None` if the clients take no memory.
    clients: Option<Rng>,
    processes: [Process; HOSTS_MAX],
}

#[derive(Default)]
struct Process {
    /// A write has its client, and the sequence number of its proposal.
    checker: QuotaChecker<(ClientToken, u64)>,
    /// The term at the last write, if its format level has no repetitions.
    term: Option<Term>,
    /// Since when each write has had to wait.
    waiting: BTreeMap<ClientToken, Nanos>,
    /// When the quota or the disk has last left no room for a write.
    lacked_room_at: Option<Nanos>,
    /// Since when the state has exceeded the quota without an alarm.
    awaits_alarm_since: Option<Nanos>,
}

impl QuotaState {
    /// The quotas are so low that most runs reach them, and that deletions and compactions make room again.
    pub(crate) fn draw(plan: &Plan, value_bytes: u64) -> Self {
        let clients = plan.stream(Feature::ManyClients).filter(|_| plan.has(Feature::SmallMemory));
        let mut state = Self { operator: plan.stream(Feature::Quota), clients, ..Self::default() };
        if let Some(rng) = &mut state.operator {
            state.limits.state_bytes = rng.range(15, 80) * (value_bytes + KEY_BYTES);
        }

        if let Some(mut rng) = plan.stream(Feature::PrefixQuotas) {
            let limit = |(prefix, keys): (&str, u64)| {
                let bytes = rng.range(value_bytes, keys * value_bytes);
                rng.chance(600_000).then(|| PrefixQuota { prefix: prefix.to_owned(), bytes })
            };
            state.limits.prefixes = PREFIXES.into_iter().filter_map(limit).collect();
        }

        state.retention = plan.stream(Feature::Retention).map(|mut rng| match rng.chance(500_000) {
            true => Retention::Revisions(rng.range(3, 60)),
            false => Retention::Time(Duration::from_millis(rng.range(200, 5000))),
        });
        state
    }

    /// Whether writes have lacked room at the host since this time, so that slow readers may have lost their versions.
    pub(crate) fn has_lacked_room(&self, host: HostId, since: Nanos) -> bool {
        self.processes[usize::from(host)].lacked_room_at >= Some(since)
    }
}

impl Simulation {
    /// Called before the first turn of a process.
    pub(crate) fn set_quotas(&mut self, host: HostId) {
        let at = usize::from(host);
        let Some(process) = &mut self.hosts[at].process else { return };
        process.node.set_quotas(self.quotas.limits.clone());
        process.node.set_retention(self.quotas.retention);
        self.quotas.processes[at] = Process::default();
    }

    /// Lets all writes succeed again. A server would need a restart for that, which could hide a member that is stuck.
    pub(crate) fn remove_quotas(&mut self) {
        (self.quotas.limits, self.quotas.retention) = (Quotas::default(), None);
        for process in self.hosts.iter_mut().flat_map(|host| &mut host.process) {
            process.node.set_quotas(Quotas::default());
            process.node.set_retention(None);
        }
    }

    /// Called at each check of the operator.
    pub(crate) fn maybe_resolve_alarm(&mut self) {
        let has_alarm = |host: &HostId| self.node(*host).is_some_and(Node::is_over_quota);
        let Some(host) = self.serving().into_iter().find(has_alarm) else { return };
        let Some(rng) = &mut self.quotas.operator else { return };

        if rng.chance(DISARM_PPM) {
            self.disarm(host, IGNORED);
        } else if rng.chance(COMPACTION_PPM) {
            let revision = self.node(host).expect("the host serves clients").mvcc().revision();
            self.note(host, format_args!("the operator compacts at revision {revision}"));
            self.propose_as_root(host, IGNORED, Write::Compact { revision: revision.get() as i64 });
        }
    }

    /// Lets clients come to a host, or leave it. Called at each check of the operator.
    pub(crate) fn change_client_memory(&mut self) {
        let Some(rng) = &mut self.quotas.clients else { return };
        let (at, bytes) = (rng.below(self.hosts.len() as u64) as usize, rng.below(self.config.memory.fixed));
        self.hosts[at].process.iter_mut().for_each(|process| process.node.set_client_memory(bytes));
        self.announce_capacities();
    }

    /// `ringctl alarm disarm`
    pub(crate) fn disarm(&mut self, host: HostId, token: ClientToken) {
        let alarm = AlarmRecord { member: self.hosts[usize::from(host)].id, kind: AlarmKind::NoSpace };
        self.note(host, format_args!("the operator disarms the alarm NOSPACE"));
        self.give_input(host, Input::Propose { token, command: Command::Alarm { alarm, is_on: false } });
    }

    /// Lets a running host decide about a write of this size. After `Ok`, the write must be its next proposal.
    pub(crate) fn admit_write(
        &mut self,
        host: HostId,
        token: ClientToken,
        write: ClientWrite<'_>,
        bytes: usize,
    ) -> Verdict {
        let at = usize::from(host);
        let may_be_full = self.may_be_full(host);
        let process = self.hosts[at].process.as_mut().expect("the process is running");
        let verdict = process.node.admit_write(&mut process.log, write, bytes);

        let node = &process.node;
        let own = &mut self.quotas.processes[at];
        let (settled, next) = node.proposals_settled();
        own.checker.retain_writes(|(_, seq)| (settled..next).contains(seq));
        let term = (node.format_level() < FormatLevel::LEVEL_7).then(|| node.term());
        if std::mem::replace(&mut own.term, term) != term {
            own.checker.loses_track();
        }

        let demands = demands(node, write, &self.quotas.limits);
        let result = match verdict {
            Ok(()) => own.checker.accepts((token, next), &demands),
            Err(Obstacle::OverQuota) => {
                // The wait for a compaction can end between two turns, and the alarm begins with the next one.
                let has_other_reason = own.awaits_alarm_since.is_some() || node.memory_quota().limit() < u64::MAX;
                own.checker.refuses_for_state(demands.state, has_other_reason)
            }
            Err(Obstacle::PrefixFull(position)) => own.checker.refuses_for_prefix(demands.prefixes[position]),
            Err(_) => Ok(()),
        };
        if verdict == Err(Obstacle::Later) && (demands.state.quota < u64::MAX || may_be_full) {
            own.lacked_room_at = Some(self.now);
        }

        self.fail_on_error(result.map_err(|what| format!("host {host}: {what}")));
        self.check_wait(host, token, verdict);
        verdict
    }

    fn check_wait(&mut self, host: HostId, token: ClientToken, verdict: Verdict) {
        let waiting = &mut self.quotas.processes[usize::from(host)].waiting;
        if verdict != Err(Obstacle::Later) {
            waiting.remove(&token);
            return;
        }

        let waited = self.now - *waiting.entry(token).or_insert(self.now);
        if waited.min(self.healthy_time(host)) > WAIT_MAX {
            self.fail(FailureClass::Liveness, format!("a write isn't admitted at host {host}, which is healthy"));
        }
    }

    pub(crate) fn note_installation(&mut self, host: HostId) {
        self.quotas.processes[usize::from(host)].checker.loses_track();
    }

    /// Checks the alarm after a turn.
    pub(crate) fn check_quotas(&mut self, host: HostId, effects: &Effects) {
        let (at, healthy_time) = (usize::from(host), self.healthy_time(host));
        let process = self.hosts[at].process.as_ref().expect("the process is running");
        let node = &process.node;
        let own = &mut self.quotas.processes[at];
        own.checker.retain_writes(|(token, _)| effects.answers.iter().all(|answer| answer.token != *token));
        if node.exceeds_quota() || process.log.is_full() {
            own.lacked_room_at = Some(self.now);
        }

        let quota = self.quotas.limits.state_bytes;
        // With a retention, the alarm waits for a compaction.
        let may_wait = self.quotas.retention.is_some() && !node.is_over_quota() && !own.checker.has_alarm();
        own.awaits_alarm_since =
            (may_wait && node.quota_bytes() > quota).then(|| own.awaits_alarm_since.unwrap_or(self.now));
        let is_delayed =
            own.awaits_alarm_since.is_some_and(|since| healthy_time.min(self.now - since) <= ALARM_DELAY_MAX);

        let used = if is_delayed { quota } else { node.quota_bytes() };
        let result = own.checker.alarm_is(node.is_over_quota(), used, quota, node.alarms().disarm_count());
        self.fail_on_error(result.map_err(|what| format!("host {host}: {what}")));
    }
}

/// Measures a write by the lengths of keys and values alone.
fn demands(node: &Node, write: ClientWrite<'_>, limits: &Quotas) -> Demands {
    let puts = match write {
        ClientWrite::V3(Write::Put(put)) => vec![put],
        ClientWrite::V3(Write::Txn(txn)) => puts_of(txn),
        _ => Vec::new(),
    };

    let growth = match write {
        ClientWrite::V2(write) if write.method == WriteMethod::Delete || write.refresh => 0,
        ClientWrite::V2(write) if write.method == WriteMethod::Post => write.value.len(),
        ClientWrite::V2(write) => write.value.len().saturating_sub(node.store().value_bytes(write.path)),
        ClientWrite::V3(Write::LeaseGrant { .. }) => 1,
        // The earlier version of a key stays.
        _ => puts.iter().map(|put| put.key.len() + put.value.len()).sum(),
    };
    let state = Demand { quota: limits.state_bytes, used: node.quota_bytes(), growth: growth as u64 };

    let of_prefix = |PrefixQuota { prefix, bytes }: &PrefixQuota| {
        let prefix = prefix.as_bytes();
        let below = || puts.iter().filter(|put| put.key.starts_with(prefix) && !put.ignore_value);
        let new: u64 = below().map(|put| (put.key.len() + put.value.len()) as u64).sum();
        let replaced = below().map(|put| current_bytes(node, KeyRange::one(put.key))).sum();

        let end = [prefix, &[u8::MAX]].concat();
        let used = current_bytes(node, KeyRange { key: prefix, end: &end });
        Demand { quota: *bytes, used, growth: new.saturating_sub(replaced) }
    };
    Demands { state, prefixes: limits.prefixes.iter().map(of_prefix).collect() }
}

/// The simulated clients only write if their conditions hold.
fn puts_of<'t, 'a>(txn: &'t Txn<'a>) -> Vec<&'t Put<'a>> {
    let of_op = |op: &'t Op<'a>| match op {
        Op::Put(put) => vec![put],
        Op::Txn(nested) => puts_of(nested),
        Op::Range(_) | Op::DeleteRange(_) => Vec::new(),
    };
    txn.success.iter().flat_map(of_op).collect()
}

fn current_bytes(node: &Node, range: KeyRange<'_>) -> u64 {
    let Ok(Response { body: Body::Range(found), .. }) = node.mvcc().range(&Range::new(range)) else {
        panic!("the current revision can be read");
    };
    found.kvs.iter().map(|kv: &KeyValue| (kv.key().len() + kv.value_len()) as u64).sum()
}
