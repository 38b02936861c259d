//! The current v2 keys, for the plan of a restore from an archive.

use std::cell::RefCell;

use ringd_client::{Client, ClientError, GetOptions};
use ringd_core::history::change::ApiVersion;
use ringd_core::history::undo::{CurrentKey, Present};
use ringd_storage::ids::LeaseId;
use ringd_values::undo::CurrentKeys;

use super::keys::is_missing_key;
use crate::undo::Cluster;

pub struct V2Cluster {
    client: RefCell<Client>,
    failure: RefCell<Option<ClientError>>,
}

impl V2Cluster {
    pub fn new(client: Client) -> Self {
        Self { client: client.into(), failure: RefCell::default() }
    }
}

impl Present for V2Cluster {
    fn find(&self, _api: ApiVersion, key: &[u8]) -> Option<CurrentKey> {
        if self.failure.borrow().is_some() {
            return None;
        }

        let node = match self.client.borrow_mut().get(key, GetOptions { quorum: true, ..GetOptions::default() }) {
            Ok(response) => response.node?,
            Err(error) => {
                self.failure.replace(Some(error).filter(|error| !is_missing_key(error)));
                return None;
            }
        };
        let value = (!node.dir).then(|| node.value.into());
        Some(CurrentKey {
            value,
            is_dir: node.dir,
            created: node.created_index,
            modified: node.modified_index,
            lease: LeaseId::NONE,
        })
    }

    fn has_lease(&self, _lease: LeaseId) -> bool {
        false
    }
}

/// Kubernetes objects are v3 keys, so a plan for v2 keys never asks for them.
impl CurrentKeys for V2Cluster {
    fn get(&self, _key: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn visit(&self, _prefix: &[u8], _visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {}
}

impl Cluster for V2Cluster {
    fn failure(&self) -> Option<ClientError> {
        self.failure.borrow().clone()
    }
}
