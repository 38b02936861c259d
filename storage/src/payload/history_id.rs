//! The random number that tells two clusters apart whose cluster IDs are equal, because their settings are.

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, RaftIndex};

/// The snapshot item of [`super::item_class::ItemClass::HistoryId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryId {
    /// A backup or a restore begins a cluster with another ID, in which this record doesn't count.
    pub cluster: ClusterId,
    /// The number that the first leader has drawn.
    pub root: u64,
    /// The entry that has set `root`.
    pub index: RaftIndex,
    /// Equal to `root` until `--force-new-cluster` replaces it.
    pub branch: u64,
}

/// See [`super::command::Command::HistoryId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewHistoryId {
    pub cluster: ClusterId,
    pub number: u64,
    /// The branch to replace. Several leaders may propose an ID, and only the first entry has an effect.
    pub replaces: Option<u64>,
}

impl NewHistoryId {
    /// The ID after this command, which is in the entry `index`.
    #[must_use]
    pub fn apply(self, current: Option<HistoryId>, index: RaftIndex) -> HistoryId {
        match current.filter(|current| current.cluster == self.cluster) {
            None => HistoryId { cluster: self.cluster, root: self.number, index, branch: self.number },
            Some(current) if self.replaces == Some(current.branch) => HistoryId { branch: self.number, ..current },
            Some(current) => current,
        }
    }
}
