//! The entries that any of etcd's directories records as committed.
//!
//! The checkers get their effects as if an etcd member had answered a client, so ringd must never lose one of them.

use std::collections::BTreeMap;

use raft::eraftpb::ConfState;
use ringd_core::etcd::wrap::wrap;
use ringd_core::history::replay::Replay;
use ringd_core::raft::entries::{Entry, EntryType};
use ringd_core::state::install::State;
use ringd_core::v2::StoreOptions;
use ringd_storage::ids::MemberId;
use ringd_storage::payload::conf_change::decode_v1;

use super::requests::ChangeType;
use crate::check::CheckResult;
use crate::events::HostId;
use crate::simulation::Simulation;
use crate::turn::event_summary;
use crate::v3_client::key_change;

pub(super) struct CommittedLog {
    /// In etcd's form, from index 1 on.
    entries: Vec<Entry>,
    /// The configuration after each membership change.
    configurations: BTreeMap<u64, ConfState>,
    /// The state after the last entry.
    pub(super) state: Replay,
}

fn empty_state() -> Replay {
    Replay::new(MemberId::new(1), State::empty(&StoreOptions::default()), None).expect("an empty state is valid")
}

impl CommittedLog {
    pub(super) fn new() -> Self {
        Self { entries: Vec::new(), configurations: BTreeMap::new(), state: empty_state() }
    }

    pub(super) const fn last_index(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(super) fn configuration_at(&self, index: u64) -> ConfState {
        self.configurations
            .range(..=index)
            .next_back()
            .map(|(_, configuration)| configuration.clone())
            .unwrap_or_default()
    }

    pub(super) fn auth_revision(&self) -> u64 {
        self.state.machine.mvcc.auth().revision().get()
    }

    pub(super) fn state_at(&self, index: u64) -> Replay {
        let mut state = empty_state();
        for entry in &self.entries[..index as usize] {
            state.apply(&wrap(entry)).expect("the entry was applied before");
        }
        state
    }

    fn follow_change(&mut self, entry: &Entry) {
        let change = &decode_v1(&entry.data).expect("the simulator has encoded the change").changes[0];
        let is_promotion = String::from_utf8_lossy(&entry.data).contains(r#""isPromote":true"#);
        let (id, mut new) = (change.node, self.configuration_at(entry.index));
        let (is_learner, is_voter) = (new.learners.contains(&id), new.voters.contains(&id));

        if change.kind == ChangeType::Remove as u64 {
            new.voters.retain(|other| *other != id);
        } else if is_promotion {
            new.learners.retain(|other| *other != id);
            new.voters.extend(is_learner.then_some(id));
        } else if change.kind != ChangeType::Update as u64 && !is_learner && !is_voter {
            if change.kind == ChangeType::Add as u64 { new.voters.push(id) } else { new.learners.push(id) }
        }
        self.configurations.insert(entry.index, new);
    }
}

impl Simulation {
    /// Must follow each change of the commit index in a directory.
    pub(super) fn record_commits(&mut self, host: HostId) {
        let directory = self.trial_host(host).directory.clone();
        let mut log = directory.log_mut();
        assert!(log.hard_state.commit <= log.last_index(), "etcd's log lacks committed entries");

        while log.compared < log.hard_state.commit {
            let verdict = self.record_commit(&log.after(log.compared)[0]);
            log.compared += 1;
            self.fail_on_error(
                verdict.map_err(|what| format!("entry {} in etcd's log of host {host}: {what}", log.compared)),
            );
        }
    }

    /// Records the entries that a ringd member has applied. Its commit index reaches the directory later.
    pub(super) fn record_applied(&mut self, host: HostId, applied: u64) {
        for index in self.replacement().committed.last_index() + 1..=applied {
            let state = self.trial_host(host);
            let in_directory = || state.directory.log().after(index - 1)[0].clone();
            let entry = state.after_exchange.get(&index).cloned().unwrap_or_else(in_directory);
            let verdict = self.record_commit(&entry);
            self.fail_on_error(verdict.map_err(|what| format!("entry {index} of host {host}: {what}")));
        }
    }

    fn record_commit(&mut self, entry: &Entry) -> CheckResult {
        let committed = &mut self.replacement().committed;
        if let Some(known) = committed.entries.get(entry.index as usize - 1) {
            let is_equal = (known.term, known.entry_type, &known.data) == (entry.term, entry.entry_type, &entry.data);
            return if is_equal { Ok(()) } else { Err("another entry with this index is committed".to_owned()) };
        }

        committed.entries.push(entry.clone());
        if entry.entry_type == EntryType::EntryConfChange {
            committed.follow_change(entry);
        }

        let done = committed.state.apply(&wrap(entry))?;
        for event in done.events.iter().filter(|event| !event.silent) {
            self.checkers.events.record(event.index.get(), event_summary(event))?;
        }
        let (revisions, changes): (Vec<_>, Vec<_>) = done.changes.iter().map(key_change).unzip();
        let Some(&revision) = revisions.first() else { return Ok(()) };
        self.checkers.revisions.record(revision, changes)?;
        self.checkers.revisions.check_revision(0, revision, true)
    }
}
