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
    /// The error for each path.
    errors: BTreeMap<String, SnapshotError>,
    /// The base of each file whose blocks are intact, by the name of the file.
    bases: BTreeMap<String, Option<SnapshotMarker>>,
}

impl DamagedFiles {
    /// Calls `read` for a snapshot, unless an earlier call has failed and this snapshot needs a damaged file too.
    pub(crate) fn read<M: Medium>(
        &mut self,
        medium: &M,
        name: &str,
        read: impl FnOnce() -> Result<SnapshotMeta, SnapshotError>,
    ) -> Result<SnapshotMeta, SnapshotError> {
        let mut next = (!self.errors.is_empty()).then(|| name.to_owned());
        while let Some(name) = next {
            next = self.check(medium, name)?.map(snapshot_name);
        }

        read().inspect_err(|error| self.remember(error))
    }

    /// Checks the blocks of one file, and returns its base.
    fn check<M: Medium>(&mut self, medium: &M, name: String) -> Result<Option<SnapshotMarker>, SnapshotError> {
        if let Some(error) = self.errors.get(&medium.path_of(&name)).and_then(copy_if_lasting) {
            return Err(error);
        }
        if let Some(base) = self.bases.get(&name) {
            return Ok(*base);
        }

        let file = LayerReader::open(medium, &name).inspect_err(|error| self.remember(error))?;
        file.for_each_with_locations(|_, _| Ok(())).inspect_err(|error| self.remember(error))?;

        // Names with lower and lower markers can't form a cycle. The read reports any other base.
        let meta = file.meta();
        let base = meta.base.filter(|base| *base < meta.marker && name == snapshot_name(meta.marker));
        self.bases.insert(name, base);
        Ok(base)
    }

    fn remember(&mut self, error: &SnapshotError) {
        self.errors.extend(copy_if_lasting(error).map(|copy| (error.file.clone(), copy)));
    }
}

/// Returns `None` for an error of the device, after which the next read may succeed.
fn copy_if_lasting(error: &SnapshotError) -> Option<SnapshotError> {
    let fault = match error.fault {
        SnapshotFault::Magic => SnapshotFault::Magic,
        SnapshotFault::Version(version) => SnapshotFault::Version(version),
        SnapshotFault::Crc(part) => SnapshotFault::Crc(part),
        SnapshotFault::Layout(part) => SnapshotFault::Layout(part),
        SnapshotFault::Io(_) => return None,
    };
    Some(SnapshotError { file: error.file.clone(), offset: error.offset, fault })
}
