//! The work on snapshots that the shell does in steps between turns: capturing one of this member, installing one from the
//! leader, and moving values to their files.

use ringd_storage::log::format::SnapshotMarker;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::snapshot::Chunk;

use super::Node;
use crate::effects::Notice;
use crate::event::{Install, SnapshotSummary};
use crate::step::Step;
use crate::v3::{KeyValue, SharedValues};

/// A position in the list of all key versions, for [`Node::versions_on_disk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskPosition {
    V3(u32),
    V2(u32),
}

impl Default for DiskPosition {
    fn default() -> Self {
        Self::V3(0)
    }
}

impl Node {
    /// Appends about `budget_bytes` of the snapshot in progress to `out`. Called between turns until it returns the summary,
    /// with the last slice.
    pub fn capture_step(&mut self, out: &mut Vec<u8>, budget_bytes: usize) -> Option<SnapshotSummary> {
        self.capture_into(out, None, budget_bytes)
    }

    /// Like [`Node::capture_step`], but `chunk` shares long versions of keys with the key space instead of copying them.
    pub fn capture_chunk(&mut self, chunk: &mut Chunk, budget_bytes: usize) -> Option<SnapshotSummary> {
        self.capture_into(&mut chunk.items, Some(&mut chunk.shared), budget_bytes)
    }

    fn capture_into(
        &mut self,
        out: &mut Vec<u8>,
        shared: SharedValues<'_>,
        budget_bytes: usize,
    ) -> Option<SnapshotSummary> {
        let (store, mvcc) = match self.installer.retired() {
            Some((store, mvcc)) if self.snapshots.reads_retired() => (store, mvcc),
            _ => (&mut self.shared.machine.store, &mut self.shared.machine.mvcc),
        };
        self.snapshots.slice(store, mvcc, out, shared, budget_bytes)
    }

    /// Whether [`Node::capture_step`] has more to return.
    pub fn capturing(&self) -> bool {
        self.snapshots.is_capturing()
    }

    /// Loads the next item of a snapshot that [`Effects::install`](crate::effects::Effects::install) has requested. The items must
    /// be passed in the order of the file. Returns false if a newer snapshot has replaced this one, so that the file is no longer
    /// needed.
    ///
    /// # Errors
    /// A message if the item is damaged or out of order. The node must stop.
    pub fn install_item(&mut self, install: Install, key: &[u8], value: &[u8]) -> Result<bool, String> {
        self.installer.item(install, key, value)
    }

    /// Replaces the state after the last item of a snapshot. Must be followed by [`Node::poll_effects`], which notifies the watchers
    /// and applies the entries that were committed in the meantime. Returns false as [`Node::install_item`] does.
    ///
    /// # Errors
    /// A message if the items are not a complete state. The node must stop.
    pub fn install_done(&mut self, install: Install) -> Result<bool, String> {
        let Some(state) = self.installer.finish(install)? else { return Ok(false) };
        let (machine, effects) = (&mut self.shared.machine, &mut self.early_effects);
        assert!(install.index >= machine.applied, "a snapshot from the leader doesn't undo entries");

        self.comparison.replace_state(self.shared.config.id, machine);
        self.values.replace_state();
        self.limits.replace_state();
        self.takeover.replace_state();
        let old = machine.replace(state, (install.index, install.term), &mut effects.lost_watchers);
        self.installer.retire(old, self.snapshots.retire());
        self.snapshots.installed(SnapshotMarker { index: install.index, term: install.term }, machine.applied_bytes);
        self.shared.replica.installed(install);

        effects.notices.push(Notice::SnapshotInstalled { index: install.index });
        effects.notices.push(Notice::MembershipChanged);
        self.trial.replace_state(&mut effects.notices);
        self.trial.update_stage(machine, &mut self.comparison, &mut effects.notices);
        Ok(true)
    }

    /// Whether a snapshot from the leader is being loaded.
    pub fn is_installing(&self) -> bool {
        self.shared.replica.installing().is_some()
    }

    /// Frees a part of the state that a snapshot from the leader has replaced, in about 100 µs. Called between turns after
    /// [`Node::install_done`] until it is done.
    pub fn discard_step(&mut self) -> Step {
        // A snapshot of the replaced state may still be in progress.
        if self.snapshots.reads_retired() { Step::More } else { self.installer.discard_step() }
    }

    /// Whether values in a snapshot file are still needed by a key space.
    pub fn uses_value_file(&mut self, file: u32) -> bool {
        let machine = &mut self.shared.machine;
        machine.mvcc.uses_file(file)
            || machine.store.uses_file(file)
            || self.installer.retired().is_some_and(|(store, mvcc)| store.uses_file(file) || mvcc.uses_file(file))
    }

    /// Whether the memory has no second state, which [`Node::memory`] would omit.
    pub(crate) fn can_load_values(&self) -> bool {
        !self.is_installing() && !self.installer.has_retired()
    }

    /// Processes an item of a snapshot file whose value may leave the memory.
    pub fn place_value(&mut self, key: &[u8], item: &[u8], older: &[u32], frees_memory: bool) {
        match key.split_first() {
            Some((&class, path)) if class == ItemClass::Node as u8 => {
                self.shared.machine.store.place(path, item, older, frees_memory);
            }
            Some((&class, _)) if class == ItemClass::KeyVersion as u8 => {
                let sub = key.last_chunk().copied().map(u32::from_be_bytes);
                self.shared.machine.mvcc.place_change(item, sub, older, frees_memory);
            }
            _ => {}
        }
    }

    /// See [`Machine::version`](crate::state::machine::Machine::version).
    #[must_use]
    pub fn version(&self, like: &KeyValue) -> Option<KeyValue> {
        self.shared.machine.version(like)
    }

    /// Key versions of both APIs whose values are in snapshot files, beginning with a position, until their values have about
    /// `bytes_max` bytes. Also returns the position to continue with, or `None` at the end.
    #[must_use]
    pub fn versions_on_disk(&self, from: DiskPosition, bytes_max: usize) -> (Vec<KeyValue>, Option<DiskPosition>) {
        match from {
            DiskPosition::V3(slot) => {
                let (found, next) = self.shared.machine.mvcc.versions_on_disk(slot, bytes_max);
                (found, Some(next.map_or(DiskPosition::V2(0), DiskPosition::V3)))
            }
            DiskPosition::V2(slot) => {
                let (found, next) = self.shared.machine.store.versions_on_disk(slot, bytes_max);
                (found, next.map(DiskPosition::V2))
            }
        }
    }
}
