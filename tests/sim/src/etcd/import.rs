//! The start of either program on etcd's directory. ringd rebuilds its own files from it.

use ringd_core::etcd::trial::Program;
use ringd_core::etcd::wrap::wrap;
use ringd_core::node::takeover::TakeoverPolicy;
use ringd_core::raft::entries::entry_ref;
use ringd_storage::ids::{MemberId, RaftIndex, Term};
use ringd_storage::io::memory::MemoryMedium;
use ringd_storage::log::format::{HardState, Identity, SnapshotMarker};
use ringd_storage::log::prepare::prepare_spare;
use ringd_storage::log::wal::{FrameBuilder, Wal, WalOptions};
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::codec;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::snapshot::{SnapshotMeta, SnapshotWriter, push_item};

use crate::events::HostId;
use crate::simulation::Simulation;

/// The number of entries per frame, which fit into the smallest segment.
const FRAME_ENTRIES: usize = 16;

impl Simulation {
    /// Must precede the first turn of a ringd that has just started.
    pub(crate) fn set_takeover_policy(&mut self, host: HostId) {
        if self.replacement.is_none() {
            return;
        }

        let state = self.trial_host(host);
        let policy = TakeoverPolicy {
            is_manual: state.is_manual,
            is_way_back_open: !state.is_exchanged,
            ..TakeoverPolicy::default()
        };
        self.hosts[usize::from(host)].process.as_mut().expect("ringd runs").node.set_takeover_policy(policy);
    }

    /// Starts etcd, or prepares the start of ringd. Returns whether ringd has to start.
    pub(crate) fn choose_program(&mut self, host: HostId) -> bool {
        if self.replacement.is_none() {
            return true;
        }
        if self.runs_etcd(host) {
            return false;
        }

        self.close_streams(host);
        self.record_commits(host);

        let state = self.trial_host(host);
        if state.is_exchanged {
            // etcd refuses to start, and the operator notices that.
            state.wanted = Program::Ringd;
        } else if state.wanted == Program::Etcd {
            self.start_etcd(host);
            return false;
        } else {
            self.import_directory(host);
        }
        true
    }

    fn import_directory(&mut self, host: HostId) {
        let at = usize::from(host);
        let directory = self.trial_host(host).directory.clone();
        let log = directory.log();
        self.hosts[at].disk.replace();
        self.host_faults[at].is_diverged = false;
        self.trial_host(host).after_exchange.clear();

        // etcd's database is nearly current, and that of a checkpoint is old.
        let (rng, commit) = (&mut self.replacement().rng, log.hard_state.commit);
        let recent = commit.saturating_sub(rng.below(5)).max(log.base.0);
        let (index, epoch_seed) = (*rng.pick(&[log.base.0, recent]), rng.bits());

        let identity = Identity { cluster: self.cluster, member: self.hosts[at].id };
        let options = WalOptions { segment_bytes: self.config.segment_bytes, spares: 1, epoch_seed };
        let mut wal = Wal::create(self.hosts[at].disk.wal.clone(), identity, options).expect("the disk is new");
        if index > 0 {
            let marker = self.import_database(host, index, self.hosts[at].disk.snap.clone());
            append(&mut wal, |frame| frame.push_snapshot_received(marker));
        }

        for entries in log.after(index).chunks(FRAME_ENTRIES) {
            append(&mut wal, |frame| entries.iter().for_each(|entry| frame.push_entry(&entry_ref(&wrap(entry)))));
        }
        let (term, vote) = (Term::new(log.hard_state.term), MemberId::new(log.hard_state.vote));
        append(&mut wal, |frame| frame.push_hard_state(&HardState { term, vote, commit: RaftIndex::new(commit) }));
    }

    /// Writes etcd's state after an entry as a snapshot of ringd.
    pub(super) fn import_database(&mut self, host: HostId, index: u64, target: MemoryMedium) -> SnapshotMarker {
        let committed = &self.replacement().committed;
        let (mut machine, configuration) = (committed.state_at(index).machine, committed.configuration_at(index));
        let (host, marker) =
            (&self.hosts[usize::from(host)], SnapshotMarker { index: machine.applied, term: machine.applied_term });

        let mut items = Vec::new();
        for member in machine.members.iter() {
            let id = member.id.get().to_be_bytes();
            push_item(&mut items, &[&[ItemClass::Member as u8], &id], |out| codec::encode_into(&member.record(), out));
        }
        for id in machine.members.removed() {
            push_item(&mut items, &[&[ItemClass::RemovedMember as u8], &id.get().to_be_bytes()], |_| {});
        }
        for id in machine.members.learners() {
            push_item(&mut items, &[&[ItemClass::Learner as u8], &id.get().to_be_bytes()], |_| {});
        }
        machine.auth.write_items(&mut items);
        push_item(&mut items, &[&[ItemClass::FormatLevel as u8]], |out| codec::encode_into(&FormatLevel::LEVEL_5, out));
        let origin = machine.origin.expect("an entry of etcd was applied");
        push_item(&mut items, &[&[ItemClass::Origin as u8]], |out| codec::encode_into(&origin, out));

        machine.store.capture_begin(0);
        while machine.store.capture_step(&mut items, usize::MAX).is_more() {}
        machine.mvcc.capture_begin();
        while machine.mvcc.capture_step(&mut items, usize::MAX).is_more() {}

        let mut writer = SnapshotWriter::new(SnapshotMeta {
            identity: Identity { cluster: self.cluster, member: host.id },
            marker,
            etcd_index: machine.store.index(),
            voters: configuration.voters.into_iter().map(MemberId::new).collect(),
            learners: configuration.learners.into_iter().map(MemberId::new).collect(),
            items: 0,
            base: None,
            created: host.clock(self.now),
        });
        writer.push_chunk(items);
        writer.publish(target, &mut || {}).expect("the disk is new");
        marker
    }
}

/// Appends a frame, and syncs it.
fn append(wal: &mut Wal<MemoryMedium>, fill: impl FnOnce(&mut FrameBuilder<'_, MemoryMedium>)) {
    if wal.spares_ready() == 0 {
        let spare = prepare_spare(wal.medium(), wal.options().segment_bytes, None, &mut || {});
        wal.add_spare(spare.expect("the disk is new"));
    }

    let mut frame = wal.begin();
    fill(&mut frame);
    frame.finish().expect("the frame fits into the spare segment");

    let ticket = wal.begin_sync().expect("the disk works").expect("a frame was appended");
    ticket.run().expect("the disk works");
    wal.finish_sync(ticket);
}
