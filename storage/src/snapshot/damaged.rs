//! Remembers damaged files during a search for a usable snapshot.

use std::collections::BTreeMap;

use super::{LayerReader, SnapshotError, SnapshotFault, SnapshotMeta, snapshot_name};
use crate::io::medium::Medium;
use crate::log::format::SnapshotMarker;

/// Hundreds of snapshots can be layers on one base, which each of them would otherwise read up to the damage. So after the first
/// error, each file is checked once, and only a snapshot whose files have passed is read.
///
/// The search must go from the newest snapshot to the oldest. A damaged value may only be replaced in a later layer, so what makes
/// a snapshot unusable also affects all earlier ones with that file.
#[derive(Debug, Default)]
pub(crate) struct DamagedFiles {
    /// The message for each path.
    errors: BTreeMap<String, String>,
    /// The base of each file whose blocks are intact, by the name of the file.
    bases: BTreeMap<String, Option<SnapshotMarker>>,
}

impl DamagedFiles {
    /// Calls `read` for a snapshot, unless an earlier call has failed and this snapshot needs a damaged file too.
    ///
    /// # Errors
    /// The message of the error.
    pub(crate) fn read<M: Medium>(
        &mut self,
        medium: &M,
        name: &str,
        read: impl FnOnce() -> Result<SnapshotMeta, SnapshotError>,
    ) -> Result<SnapshotMeta, String> {
        let mut next = (!self.errors.is_empty()).then(|| name.to_owned());
        while let Some(name) = next {
            next = self.check(medium, name)?.map(snapshot_name);
        }

        read().map_err(|error| self.remember(&error))
    }

    /// Checks the blocks of one file, and returns its base.
    fn check<M: Medium>(&mut self, medium: &M, name: String) -> Result<Option<SnapshotMarker>, String> {
        if let Some(message) = self.errors.get(&medium.path_of(&name)) {
            return Err(message.clone());
        }
        if let Some(base) = self.bases.get(&name) {
            return Ok(*base);
        }

        let file = LayerReader::open(medium, &name).map_err(|error| self.remember(&error))?;
        file.for_each_with_locations(|_, _| Ok(())).map_err(|error| self.remember(&error))?;

        // Names with lower and lower markers can't form a cycle. The read reports any other base.
        let meta = file.meta();
        let base = meta.base.filter(|base| *base < meta.marker && name == snapshot_name(meta.marker));
        self.bases.insert(name, base);
        Ok(base)
    }

    /// Returns the message of the error.
    fn remember(&mut self, error: &SnapshotError) -> String {
        // The next read may succeed after an error of the device.
        if !matches!(error.fault, SnapshotFault::Io(_)) {
            self.errors.insert(error.file.clone(), error.to_string());
        }
        error.to_string()
    }
}
