//! Order numbers for the deadlines of nodes from etcd.
//!
//! After the takeover, entries name nodes by these numbers. Members import etcd's nodes at different moments, so the numbers
//! follow from the nodes instead of a counter. Nodes with the same `modifiedIndex` have different depths.

use std::rc::Rc;

use ringd_storage::ids::{EtcdIndex, UnixNanos};
use ringd_storage::payload::origin::EtcdVersion;
use ringd_storage::payload::{KeyWrite, WriteMethod};

use super::ops::levels;
use super::{Event, Fired, PATH_BYTES_MAX, Store, StoreError};

/// The order number of a node whose path has `depth` slashes.
pub(crate) const fn etcd_expiry_seq(modified: EtcdIndex, depth: usize) -> u64 {
    modified.get().saturating_mul(PATH_BYTES_MAX as u64).saturating_add(depth as u64)
}

impl Store {
    pub(crate) fn has_keys(&self) -> bool {
        self.lookup(b"/").is_ok_and(|root| root.children().next().is_some())
    }

    /// Like [`Store::apply_with`], for an entry of an etcd cluster with this version.
    pub(crate) fn apply_from_etcd(
        &mut self,
        write: &KeyWrite<'_>,
        found: Option<&[u8]>,
        version: EtcdVersion,
        at: UnixNanos,
        fired: &mut Vec<Fired>,
    ) -> Result<Rc<Event>, StoreError> {
        let is_post = write.method == WriteMethod::Post;
        let depth = levels(write.path) - usize::from(!is_post || write.path == b"/");

        // A directory keeps its index when it gets another deadline.
        let directory = self.tree.find(write.path).filter(|id| !is_post && self.tree.is_dir(*id));
        let modified = directory.map_or(self.index.next(), |id| self.tree.image(id).modified());

        // Since 3.5, each update of a directory fails like one with a value.
        let value = if directory.is_some() && version >= EtcdVersion::V3_5 { b"any" } else { write.value };

        self.expiry.set_next_seq(etcd_expiry_seq(modified, depth));
        let result = self.apply_with(&KeyWrite { value, ..write.clone() }, found, at, fired);
        self.skip_etcd_expiry_seqs();
        result
    }

    /// Lets the counter continue above the numbers of all nodes from etcd.
    pub(crate) fn skip_etcd_expiry_seqs(&mut self) {
        self.expiry.set_next_seq(etcd_expiry_seq(self.index.next(), 0));
    }
}
