//! Remembers damaged files during a search for a usable snapshot.

use std::collections::BTreeMap;

use super::{SnapshotError, SnapshotFault, SnapshotMeta, SnapshotReader};
use crate::io::medium::Medium;

/// Hundreds of snapshots can be layers on one base, which each of them would otherwise read up to its damage.
///
/// The search must go from the newest snapshot to the oldest. A damaged value may only be replaced in a later layer, so what makes
/// a snapshot unusable also affects all earlier ones with that file.
#[derive(Debug, Default)]
pub(crate) struct DamagedFiles {
    /// The message for each path.
    errors: BTreeMap<String, String>,
}

impl DamagedFiles {
    /// Calls `read` for a snapshot, unless the snapshot needs a file in which an earlier call has found damage.
    ///
    /// # Errors
    /// The message of the error.
    pub(crate) fn read<M: Medium>(
        &mut self,
        medium: &M,
        name: &str,
        read: impl FnOnce() -> Result<SnapshotMeta, SnapshotError>,
    ) -> Result<SnapshotMeta, String> {
        if !self.errors.is_empty()
            && let Ok(reader) = SnapshotReader::open(medium, name)
            && let Some(message) = reader.layers().find_map(|layer| self.errors.get(layer.path()))
        {
            return Err(message.clone());
        }

        read().map_err(|error| {
            // The next read may succeed after an error of the device.
            if !matches!(error.fault, SnapshotFault::Io(_)) {
                self.errors.insert(error.file.clone(), error.to_string());
            }
            error.to_string()
        })
    }
}
