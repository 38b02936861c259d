//! Performs the effects of a node's turn, in the order that `Effects` prescribes. The host may die between any two
//! effects.
//!
//! `src/shell/member/driver.rs` and the background tasks of the shell do the same in production.

use std::collections::BTreeMap;

use ringd_core::cluster::membership::Membership;
use ringd_core::effects::Notice;
use ringd_core::event::{ComparisonResult, WatchEvent};
use ringd_core::input::Input;
use ringd_core::outcome::{ProposalFailure, ProposalOutcome, ProposalResponse};
use ringd_core::state::machine::Machine;
use ringd_core::state::state_hash::items_of;
use ringd_core::v2::{Event as StoreEvent, Fired, PathWatchRequest, Store, WatchStart};
use ringd_core::v3::Mvcc;
use ringd_storage::ids::EtcdIndex;
use ringd_storage::io::memory::MemoryFile;
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::detached::{ValueRecord, split};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::snapshot::push_item;

use crate::check::digest;
use crate::check::events::EventSummary;
use crate::config::FaultKind;
use crate::events::{HostId, MICRO, MILLI, SECOND, SimEvent};
use crate::host::{MemberProcess, SyncProgress};
use crate::log_replay::VisibleState;
use crate::marks::Mark;
use crate::operator::OPERATOR_SLOT;
use crate::sickness::Symptom;
use crate::simulation::{FailureClass, Simulation, TICK};
use crate::v2_client::V2Response;
use crate::v3_client::{V3Response, is_v3_client};

/// The token of the watchers with which the simulator observes all events of a host.
pub(crate) const OBSERVER: u64 = u64::MAX;
/// Until the faults have ended, the complete states of members are compared only about every 100 applied entries.
const DIGEST_EVERY: u64 = 100;
/// The share of slow reads of log entries.
const SLOW_READ_PPM: u32 = 20_000;

/// Summarizes an event for the checkers.
pub(crate) fn event_summary(event: &StoreEvent) -> EventSummary {
    let node = event.node();
    EventSummary {
        key: event.key().into(),
        action: event.action.name(),
        value: EventSummary::value_digest(node.value),
        removes: event.action.removes(),
        created: node.created.get(),
    }
}

impl Simulation {
    /// Watches all v2 keys of the host.
    pub(crate) fn observe_v2(&mut self, host: HostId) {
        let Some(process) = &mut self.hosts[usize::from(host)].process else { return };
        let request = PathWatchRequest { path: b"/", recursive: true, stream: true, wait_index: EtcdIndex::ZERO };
        match process.node.store_mut().watch(&request, OBSERVER) {
            Ok(WatchStart::Parked(_)) => {}
            Ok(WatchStart::Now(_)) | Err(_) => {
                self.fail(
                    FailureClass::Correctness,
                    format!("host {host}: a watch of future events was answered at once"),
                );
            }
        }
    }

    /// Counts down to a planned crash. Returns whether the host has died now.
    pub(crate) fn crash_if_due(&mut self, host: HostId) -> bool {
        let host_faults = &mut self.host_faults[usize::from(host)];
        match &mut host_faults.crash_after {
            Some((0, _)) => {
                let (_, power) = host_faults.crash_after.take().expect("a crash is planned");
                self.crash(host, power);
                true
            }
            Some((left, _)) => {
                *left -= 1;
                false
            }
            None => false,
        }
    }

    pub fn turn(&mut self, host: HostId) {
        let mut effects = std::mem::take(&mut self.effects);
        effects.clear();
        self.run_turn(host, &mut effects);
        effects.clear();
        self.effects = effects;
    }

    fn run_turn(&mut self, host: HostId, effects: &mut ringd_core::effects::Effects) {
        let at = usize::from(host);
        let wall = self.hosts[at].clock(self.now);
        let incarnation = self.hosts[at].incarnation;
        let Some(process) = &mut self.hosts[at].process else { return };
        process.turn_planned = false;
        let room = process.log.disk_space();
        self.short_histories |=
            process.snapshot_failed || matches!(room, Input::DiskSpace { needs_snapshot: true, .. });
        process.node.handle_input(Input::Uptime(std::time::Duration::from_nanos(self.now)), wall);
        process.core(wall).start_turn(effects);
        let positions =
            [process.node.applied().get(), process.node.committed().get(), process.node.store().index().get()];
        self.hash_event(positions[0] ^ positions[2] << 20 ^ u64::from(host) << 60);
        let verdict = self.checkers.states.check_positions(host, incarnation, positions);
        self.fail_on_error(verdict);
        if let Some(message) = effects.fatal.take() {
            if self.hosts[at].config.memory != self.config.memory && message.contains("--ringd-memory") {
                return self.end_outgrown_host(host);
            }
            self.fail(FailureClass::Correctness, format!("host {host} had to stop: {message}"));
            return;
        }
        self.check_trial_turn(host);
        self.check_failover(host, effects);
        self.check_quotas(host, effects);
        self.take_load_responses(effects);
        for message in effects.messages.drain(..) {
            self.send(host, message);
            if self.crash_if_due(host) {
                return;
            }
        }
        for append in effects.appends.drain(..) {
            self.mirror_append(host, &append);
            let Some(process) = &mut self.hosts[at].process else { return };
            if let Err(error) = process.log.append(&append) {
                self.stop_after_disk_error(host, &error.to_string());
                return;
            }
            if self.crash_if_due(host) {
                return;
            }
        }
        if let Some(process) = &mut self.hosts[at].process {
            // The result, whether waiting clients can try again, isn't needed, because simulated clients repeat their requests.
            let _ = process.core(wall).finish_turn(effects);
        }
        if let Some(install) = effects.install {
            self.note(host, format_args!("installs the snapshot of entry {}", install.index));
            let Some(process) = &mut self.hosts[at].process else { return };
            if let Err(error) = process.begin_install(install) {
                self.fail(
                    FailureClass::Correctness,
                    format!("host {host}: an accepted snapshot can't be read: {error}"),
                );
                return;
            }
            self.queue.plan(self.now + 50 * MICRO, SimEvent::InstallStep(host, incarnation));
        }
        if !self.begin_sync(host) || self.crash_if_due(host) {
            return;
        }
        self.plan_file_work(host);
        for ProposalResponse { token, outcome } in effects.answers.drain(..) {
            if token.slot == OPERATOR_SLOT {
                self.operator_response_arrives(token.seq, outcome);
            } else if !self.receive_scenario_outcome(token, &outcome) && !self.v3_outcome(host, token, &outcome) {
                let response = self.response_for(host, &outcome);
                self.send_v2_response(token, response);
            }
            if self.crash_if_due(host) {
                return;
            }
        }
        for fired in effects.watch_events.drain(..) {
            let Fired { token, watcher, event, last } = match fired {
                WatchEvent::V2(fired) => fired,
                WatchEvent::V3(woken) => {
                    self.wake_v3_watcher(host, woken);
                    continue;
                }
            };
            let Some(event) = self.complete_event(host, &event) else {
                if token != OBSERVER {
                    if let Some(process) = &mut self.hosts[at].process {
                        process.node.store_mut().unwatch(watcher);
                    }
                    self.v2_watch_ended(token);
                }
                continue;
            };
            if token == OBSERVER {
                self.record_v2_event(host, &event);
            } else if !self.receive_scenario_event(token, &event) {
                self.v2_event_fired(token, host, &event, last);
            }
        }
        for token in effects.reads_ready.drain(..) {
            if !self.respond_to_v3_read(host, token) {
                self.respond_to_v2_read(host, token);
            }
        }
        for token in effects.reads_failed.drain(..) {
            if is_v3_client(token) {
                self.send_v3_response(token, V3Response::Unknown);
            } else {
                self.send_v2_response(token, V2Response::Unknown);
            }
        }
        for ended in effects.lost_watchers.drain(..) {
            if ended.token == OBSERVER {
                self.observe_v2(host);
            } else {
                self.v2_watch_ended(ended.token);
            }
        }
        self.read_values(host, effects);
        self.plan_log_read(host);
        if effects.snapshot_begun {
            let Some(process) = &mut self.hosts[at].process else { return };
            process.begin_snapshot();
            self.queue.plan(self.now + 50 * MICRO, SimEvent::SnapshotStep(host, incarnation));
        }
        for notice in effects.notices.drain(..) {
            self.handle_notice(host, &notice);
        }
        self.check_state_digest(host);
        if self.hosts[at].process.as_ref().is_some_and(|process| process.node.has_more_to_do()) {
            self.queue.plan(self.now + 50 * MICRO, SimEvent::Turn(host, incarnation));
        }
    }

    fn handle_notice(&mut self, host: HostId, notice: &Notice) {
        let at = usize::from(host);
        let (id, incarnation, wall) = (self.hosts[at].id, self.hosts[at].incarnation, self.hosts[at].clock(self.now));
        if !matches!(notice, Notice::MembershipChanged) {
            self.note(host, format_args!("{notice:?}"));
        }
        let Some(process) = &mut self.hosts[at].process else { return };
        match notice {
            Notice::BecameLeader { term } => {
                let verdict = self.checkers.states.record_leader(id.get(), term.get());
                self.fail_on_error(verdict);
            }
            Notice::Published if process.node.is_rejoining() => {
                self.fail(
                    FailureClass::Liveness,
                    format!("host {host} is ready, but the next lost disk would cost the quorum"),
                );
            }
            Notice::Published => (process.is_published, process.serves_clients) = (true, true),
            Notice::FormatLevel(FormatLevel::CURRENT) if self.config.format_level < FormatLevel::CURRENT => {
                self.mark(Mark::Upgrade);
            }
            Notice::StateDiffers { index } if !self.host_faults[at].is_diverged => {
                let what =
                    format!("host {host} finds that its state after entry {index} differs, but nothing has changed it");
                self.fail(FailureClass::Correctness, what);
            }
            Notice::StateDiffers { .. } => {
                process.serves_clients = false;
                process.node.handle_input(Input::FilesKept, wall);
                self.break_watches(host);
            }
            Notice::StatesCompared {
                index,
                result: result @ (ComparisonResult::Minority(_) | ComparisonResult::NoMajority),
            } if !self.has_diverged => {
                let what = format!("host {host} finds that the states after entry {index} differ: {result:?}");
                self.fail(FailureClass::Correctness, what);
            }
            Notice::TailCutFileObsolete => {
                if ringd_storage::log::recover::clear_tail_cut(&self.hosts[at].disk.wal).is_err() {
                    self.stop_after_disk_error(host, "the file `tail-cut` can't be removed");
                    return;
                }
                if self.data_loss_host == Some(host) {
                    self.queue.plan(self.now, SimEvent::CheckValues(host, incarnation));
                }
                if let Some(process) = &mut self.hosts[at].process {
                    process.node.handle_input(Input::TailCutFileRemoved, wall);
                }
            }
            Notice::Removed => {
                process.removed = true;
                self.host_faults[at].removed = true;
                self.break_watches(host);
            }
            Notice::MessageRefused { from, why } => {
                self.fail(FailureClass::Correctness, format!("host {host} refuses a message of member {from}: {why}"));
            }
            Notice::Erasure { entry, task } => self.perform_erasure_task(host, *entry, *task),
            Notice::MemberSlow(delay) => {
                self.sickness.named.insert((host, delay.member, delay.likely_cause().name()));
            }
            Notice::TransferringLeadership { .. } => self.sickness.handovers += 1,
            Notice::NotLeading => self.host_faults[at].crash_after = Some((0, false)),
            Notice::CanStop => self.queue.plan(self.now, SimEvent::Leave(host, incarnation)),
            Notice::SnapshotInstalled { .. } => {
                process.serves_clients = process.is_published;
                self.host_faults[at].is_diverged = false;
                self.checkers.deadlines.snapshot_loaded(self.now);
                self.note_installation(host);
            }
            _ => {}
        }
    }

    /// Starts a sync if one is due. Returns `false` if the process has ended because of a disk error.
    pub(crate) fn begin_sync(&mut self, host: HostId) -> bool {
        let at = usize::from(host);
        let Some(process) = &mut self.hosts[at].process else { return false };
        match process.begin_sync(self.now) {
            Ok(true) => {
                self.begin_mirror_sync(host);
                self.plan_sync_step(host);
            }
            Ok(false) => {}
            Err(error) => {
                self.stop_after_disk_error(host, &error);
                return false;
            }
        }
        true
    }

    fn plan_sync_step(&mut self, host: HostId) {
        let at = usize::from(host);
        let incarnation = self.hosts[at].incarnation;
        let usual = self.config.sync_time;
        let mut takes = self.rng.range(usual / 2, usual * 2);
        let host_faults = &self.host_faults[at];
        if host_faults.slow_until > self.now {
            takes *= host_faults.slow_by;
        }
        if let Some(Symptom::Syncs(delay)) = self.symptom_of(host) {
            takes += delay;
            self.note_standstill(host, self.now + takes);
        }
        let end = (self.now + takes).max(self.host_faults[at].stuck_until);
        self.queue.plan(end, SimEvent::SyncStep(host, incarnation));
    }

    pub(crate) fn sync_step(&mut self, host: HostId, incarnation: u32) {
        if !self.is_running(host, incarnation) {
            return;
        }
        let at = usize::from(host);
        let fails = std::mem::take(&mut self.host_faults[at].sync_fails);
        let wall = self.hosts[at].clock(self.now);
        let process = self.hosts[at].process.as_mut().expect("the process is running");
        let took = std::time::Duration::from_nanos(process.sync_duration(self.now).unwrap_or_default());
        match process.sync_step(fails) {
            SyncProgress::More => {
                if !self.crash_if_due(host) {
                    self.plan_sync_step(host);
                }
            }
            SyncProgress::Failed(error) => {
                if fails {
                    self.count(FaultKind::SyncError);
                }
                self.stop_after_disk_error(host, &error);
            }
            SyncProgress::Durable(upto) => {
                process.log.sync_took(took);
                if self.crash_if_due(host) || !self.finish_mirror_sync(host) {
                    return;
                }
                let process = self.hosts[at].process.as_mut().expect("the process is running");
                process.node.handle_input(Input::Persisted { upto }, wall);
                // This turn applies the durable entries, and appends the next batch, whose sync starts at once.
                self.turn(host);
                self.plan_file_work(host);
                self.begin_sync(host);
            }
        }
    }

    pub(crate) fn plan_file_work(&mut self, host: HostId) {
        let at = usize::from(host);
        let incarnation = self.hosts[at].incarnation;
        let Some(process) = &mut self.hosts[at].process else { return };
        if process.has_file_work() {
            process.file_work_running = true;
            let mut takes = self.rng.range(MILLI, 30 * MILLI);
            if let Some(Symptom::FileJobs(delay)) = self.symptom_of(host) {
                takes += delay;
                self.note_standstill(host, self.now + takes);
            }
            self.queue.plan(self.now + takes, SimEvent::FileWork(host, incarnation));
        } else if !process.disk_check_planned {
            process.disk_check_planned = true;
            self.queue.plan(self.now + SECOND, SimEvent::CheckDisk(host, incarnation));
        }
        self.plan_merge(host);
        if self.hosts[at].process.as_ref().is_some_and(|process| process.files.has_work()) {
            self.plan_placement(host);
        }
    }

    fn plan_log_read(&mut self, host: HostId) {
        let at = usize::from(host);
        let (incarnation, wall) = (self.hosts[at].incarnation, self.hosts[at].clock(self.now));
        let Some(process) = self.hosts[at].process.as_mut().filter(|process| process.log_read.is_none()) else {
            return;
        };
        process.log_read = process.core(wall).next_log_read();
        if process.log_read.is_some() {
            // Some reads take so long that their segment is recycled, or their entries are replaced.
            let longest = if self.rng.chance(SLOW_READ_PPM) { 300 * MILLI } else { 2 * MILLI };
            let takes = self.rng.range(20 * MICRO, longest);
            self.queue.plan(self.now + takes, SimEvent::ReadLog(host, incarnation));
        }
    }

    pub(crate) fn read_log(&mut self, host: HostId, incarnation: u32) {
        if !self.is_running(host, incarnation) {
            return;
        }
        let at = usize::from(host);
        let wall = self.hosts[at].clock(self.now);
        let process = self.hosts[at].process.as_mut().expect("the process is running");
        let result = process.log_read.take().expect("a read is in progress").run();
        match process.core(wall).log_read_ended(result) {
            Ok(()) => self.plan_turn(host),
            // Logs are only damaged while their hosts are stopped.
            Err(error) => self.fail(FailureClass::Correctness, format!("host {host}: {error}")),
        }
    }

    pub(crate) fn plan_placement(&mut self, host: HostId) {
        let at = usize::from(host);
        let incarnation = self.hosts[at].incarnation;
        let Some(process) = &mut self.hosts[at].process else { return };
        if !std::mem::replace(&mut process.placement_planned, true) {
            let takes = self.rng.range(20 * MICRO, 5 * MILLI);
            self.queue.plan(self.now + takes, SimEvent::PlaceStep(host, incarnation));
        }
    }

    pub(crate) fn place_step(&mut self, host: HostId, incarnation: u32) {
        if !self.is_running(host, incarnation) {
            return;
        }
        let process = self.hosts[usize::from(host)].process.as_mut().expect("the process is running");
        process.placement_planned = false;
        if process.place_step() {
            self.plan_placement(host);
        }
        self.plan_file_work(host);
    }

    fn plan_merge(&mut self, host: HostId) {
        let at = usize::from(host);
        let incarnation = self.hosts[at].incarnation;
        let Some(process) = &mut self.hosts[at].process else { return };
        if process.has_merge_work() && !std::mem::replace(&mut process.merge_planned, true) {
            let takes = self.rng.range(50 * MICRO, 20 * MILLI);
            self.queue.plan(self.now + takes, SimEvent::MergeStep(host, incarnation));
        }
    }

    pub(crate) fn merge_step(&mut self, host: HostId, incarnation: u32) {
        if !self.is_running(host, incarnation) {
            return;
        }
        let at = usize::from(host);
        let wall = self.hosts[at].clock(self.now);
        self.queue_for_archive(host);
        let process = self.hosts[at].process.as_mut().expect("the process is running");
        process.merge_planned = false;
        let merged = process.merge_step(wall);
        if merged {
            self.note(host, format_args!("has merged snapshot layers"));
        }
        if !self.crash_if_due(host) {
            self.plan_file_work(host);
        }
    }

    pub(crate) fn check_disk_again(&mut self, host: HostId, incarnation: u32) {
        if self.is_running(host, incarnation) {
            let process = self.hosts[usize::from(host)].process.as_mut().expect("the process is running");
            process.disk_check_planned = false;
            process.log.poll_disk();
            self.plan_file_work(host);
        }
    }

    pub(crate) fn file_work(&mut self, host: HostId, incarnation: u32) {
        if !self.is_running(host, incarnation) {
            return;
        }
        let at = usize::from(host);
        self.queue_for_archive(host);
        let process = self.hosts[at].process.as_mut().expect("the process is running");
        process.do_file_work();
        process.file_work_running = false;
        let needs_turn = process.node.queued_bytes() > 0 || process.log.lacks_room();
        self.take_plan_notices(host);
        if needs_turn {
            self.plan_turn(host);
        }
        if !self.crash_if_due(host) {
            self.plan_file_work(host);
        }
    }

    pub(crate) fn snapshot_step(&mut self, host: HostId, incarnation: u32) {
        if !self.is_running(host, incarnation) {
            return;
        }
        let at = usize::from(host);
        let wall = self.hosts[at].clock(self.now);
        let process = self.hosts[at].process.as_mut().expect("the process is running");
        let had_failed = std::mem::take(&mut process.snapshot_failed);
        process.snapshot_step(wall);
        let has_failed = process.snapshot_failed;
        process.snapshot_failed |= had_failed;
        if has_failed {
            // The node repeats a failed snapshot after this pause.
            let pause = process.node.config().request_timeout_ticks * TICK;
            self.note_standstill(host, self.now + pause);
        }

        if self.crash_if_due(host) {
            return;
        }
        let ppm = self.config.snapshot_break_ppm / 10;
        if self.healed_at.is_none() && self.fault_rng(FaultKind::SnapshotBreak).chance(ppm) {
            self.count(FaultKind::SnapshotBreak);
            self.crash(host, true);
            return;
        }
        let process = self.hosts[at].process.as_ref().expect("the process is running");
        if process.snapshot_busy() {
            let takes = self.rng.range(50 * MICRO, 30 * MILLI);
            self.queue.plan(self.now + takes, SimEvent::SnapshotStep(host, incarnation));
        } else {
            self.plan_turn(host);
        }
    }

    pub(crate) fn install_step(&mut self, host: HostId, incarnation: u32) {
        if !self.is_running(host, incarnation) {
            return;
        }
        let process = self.hosts[usize::from(host)].process.as_mut().expect("the process is running");
        if let Err(error) = process.install_step() {
            self.fail(FailureClass::Correctness, format!("host {host}: an accepted snapshot can't be loaded: {error}"));
            return;
        }
        if process.is_installing() {
            let takes = self.rng.range(20 * MICRO, 2 * MILLI);
            self.queue.plan(self.now + takes, SimEvent::InstallStep(host, incarnation));
        }
        if !self.crash_if_due(host) {
            self.turn(host);
        }
    }

    fn record_v2_event(&mut self, host: HostId, event: &StoreEvent) {
        let index = event.index.get();
        let verdict =
            self.checkers.events.record(index, event_summary(event)).map_err(|what| format!("host {host}: {what}"));
        self.fail_on_error(verdict);
        if event.action.name() == "expire" {
            let verdict = self.checkers.deadlines.expired(event.key(), index, self.now, self.max_clock_difference);
            self.fail_on_error(verdict);
        }
    }

    /// Compares the member's complete state with that of other members after the same entry.
    fn check_state_digest(&mut self, host: HostId) {
        let at = usize::from(host);
        let Some(process) = &mut self.hosts[at].process else { return };
        let applied = process.node.applied().get();
        if applied == self.host_faults[at].last_digest || self.host_faults[at].is_diverged || is_state_busy(process) {
            return;
        }
        if let Some(recorded_states) = &mut self.recorded_states {
            recorded_states.entry(applied).or_insert_with(|| VisibleState::from_process(process));
        }
        if applied / DIGEST_EVERY == self.host_faults[at].last_digest / DIGEST_EVERY && self.healed_at.is_none() {
            return;
        }
        self.host_faults[at].last_digest = applied;
        // A state with a damaged value has no digest. The member restores the value later.
        let Some((digest, history)) = state_digests(process) else { return };
        let verdict = self.checkers.states.check_digest(host, applied, digest);
        self.fail_on_error(verdict);
        // The events of etcd's entries have the time of the member that applies them.
        if !self.config.replaces_etcd {
            let verdict = self.checkers.states.check_history(host, applied, history);
            self.fail_on_error(verdict);
        }
    }

    /// Translates the outcome of a proposal for the client, and passes its event to the checkers.
    fn response_for(&mut self, host: HostId, outcome: &ProposalOutcome) -> V2Response {
        match outcome {
            ProposalOutcome::V2(Ok(event)) => {
                let Some(event) = self.complete_event(host, event) else { return V2Response::Unknown };
                if !event.silent {
                    let verdict = self.checkers.events.record(event.index.get(), event_summary(&event));
                    self.fail_on_error(verdict);
                }
                let previous = event.prev().map(|prev| prev.value.unwrap_or_default().to_vec());
                let deadline = event.node().expires_at.map(ringd_storage::ids::UnixNanos::get);
                V2Response::Applied { host, index: event.index.get(), key: event.key().to_vec(), previous, deadline }
            }
            ProposalOutcome::V2(Err(error)) => V2Response::Refused {
                host,
                code: error.code as u16,
                cause: error.cause.clone(),
                index: error.index.get(),
            },
            ProposalOutcome::Auth(result) => V2Response::Auth(result.clone()),
            ProposalOutcome::Members(result) => V2Response::Members(result.is_ok()),
            ProposalOutcome::V3(_)
            | ProposalOutcome::Alarm(_)
            | ProposalOutcome::LeaderMoved
            | ProposalOutcome::Defragmented
            | ProposalOutcome::ErasureBegun
            | ProposalOutcome::ClusterVersion => V2Response::Unknown,
            ProposalOutcome::Failed(failure) => match failure {
                ProposalFailure::Timeout | ProposalFailure::DamagedValue(_) => V2Response::Unknown,
                ProposalFailure::NotProposed
                | ProposalFailure::NoRoomAtLeader
                | ProposalFailure::Unsupported(_)
                | ProposalFailure::NoSnapshot(_) => V2Response::NotDone,
            },
        }
    }
}

/// Whether the state is being captured, replaced or changed, so that [`state_digests`] must wait.
pub(crate) fn is_state_busy(process: &MemberProcess) -> bool {
    let node = &process.node;
    node.capturing() || node.store().is_capturing() || node.is_installing() || node.mvcc().is_unfinished()
}

/// Computes a digest of the replicated state: keys, leases, members, users and roles. The record of the v2 store itself
/// is excluded, because its counters depend on local reads. The second value has the digests of the first event that is
/// kept for watchers, and of all these events.
pub(crate) fn state_digests(process: &mut MemberProcess) -> Option<(u64, (u64, u64))> {
    let (files, mut bytes) = (process.files.all(), Vec::new());
    let node = &mut process.node;
    let is_complete =
        write_store(node.store_mut(), &files, &mut bytes) && write_mvcc(node.mvcc_mut(), &files, &mut bytes);
    node.auth().write_items(&mut bytes);
    is_complete.then(|| digest_state(&bytes, node.store().index().get(), node.members()))
}

/// The same digest as the first one of [`state_digests`], for a state that was rebuilt from a log. `None` if the state has a
/// value that is damaged in the snapshot from which the replay has started.
pub(crate) fn machine_digest(machine: &mut Machine) -> Option<u64> {
    let (files, mut bytes) = (BTreeMap::new(), Vec::new());
    let is_complete =
        write_store(&mut machine.store, &files, &mut bytes) && write_mvcc(&mut machine.mvcc, &files, &mut bytes);
    machine.auth.write_items(&mut bytes);
    is_complete.then(|| digest_state(&bytes, machine.store.index().get(), &machine.members).0)
}

/// Appends the items of the v2 store to `bytes`. `files` contain the values that aren't in memory. Returns false if one of these
/// values is damaged.
pub(crate) fn write_store(store: &mut Store, files: &BTreeMap<u32, MemoryFile>, bytes: &mut Vec<u8>) -> bool {
    let mut items = Vec::new();
    store.capture_begin(usize::MAX);
    while store.capture_step(&mut items, usize::MAX).is_more() {}
    write_whole_items(&items, files, bytes).is_some()
}

/// Like [`write_store`], but for the state of the v3 API.
pub(crate) fn write_mvcc(mvcc: &mut Mvcc, files: &BTreeMap<u32, MemoryFile>, bytes: &mut Vec<u8>) -> bool {
    let mut items = Vec::new();
    mvcc.capture_begin();
    while mvcc.capture_step(&mut items, usize::MAX).is_more() {}
    write_whole_items(&items, files, bytes).is_some()
}

/// Appends captured items to `bytes`, including the values that are only in files. Returns `None` if one of these is damaged.
fn write_whole_items(items: &[u8], files: &BTreeMap<u32, MemoryFile>, bytes: &mut Vec<u8>) -> Option<()> {
    for (key, item) in items_of(items) {
        let (locations, record) = split(key[0], item)?;
        let mut whole = record.to_vec();
        for (position, location) in locations.iter().enumerate() {
            let Some(location) = location else { continue };
            let value = location.read(files.get(&location.file)?).ok()?;
            let mut record = ValueRecord::decode(key[0], &whole)?;
            record.set_value(position, &value);
            let mut with_value = Vec::new();
            record.encode_into(&mut with_value);
            whole = with_value;
        }
        push_item(bytes, &[key], |out| out.extend_from_slice(&whole));
    }
    Some(())
}

fn digest_state(bytes: &[u8], index: u64, members: &Membership) -> (u64, (u64, u64)) {
    let (mut items, mut events) = (Vec::new(), Vec::new());
    for (key, value) in items_of(bytes) {
        match key.first() {
            Some(&class) if class == ItemClass::Store as u8 => {}
            Some(&class) if class == ItemClass::Event as u8 => events.push((key, value)),
            _ => items.push((key, value)),
        }
    }
    items.sort_unstable();
    events.sort_unstable();
    let first = events.first().map_or(0, |(key, _)| digest(&[key]));
    let history = events.iter().fold(0, |sum, (key, value)| digest(&[&u64::to_le_bytes(sum), key, value]));
    let mut digests: Vec<u64> = items.iter().map(|(key, value)| digest(&[key, value])).collect();
    digests.push(index);
    for member in members.iter() {
        let urls = member.peer_urls.concat() + &member.client_urls.concat();
        digests.push(digest(&[&member.id.get().to_le_bytes(), member.name.as_bytes(), urls.as_bytes()]));
    }
    digests.extend(members.removed().map(|id| !id.get()));
    let bytes: Vec<u8> = digests.iter().flat_map(|digest| digest.to_le_bytes()).collect();
    (digest(&[&bytes]), (first, history))
}
