//! The current v3 keys, for the plan of a restore from an archive.

use std::cell::RefCell;
use std::thread;

use prost::Message;
use ringd_client::ClientError;
use ringd_core::history::change::ApiVersion;
use ringd_core::history::select::prefix_end;
use ringd_core::history::undo::{CurrentKey, Present};
use ringd_messages::v3::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, Method, RangeRequest, RangeResponse};
use ringd_storage::ids::LeaseId;
use ringd_values::undo::CurrentKeys;
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;

use super::error::V3Error;
use super::rpc::{RpcClient, RpcSettings};
use crate::undo::Cluster;

/// Number of keys in a response. Most searches end with one of the first keys.
const PAGE_KEYS: i64 = 100;

pub struct V3Cluster {
    client: RpcClient,
    tasks: LocalSet,
    runtime: Runtime,
    failure: RefCell<Option<ClientError>>,
}

/// Runs `work` on a thread with its own connection, because a plan waits for each read, which a task can't.
pub fn with_cluster<T: Send>(client: &RpcClient, work: impl FnOnce(&V3Cluster) -> T + Send) -> Result<T, V3Error> {
    let settings = RpcSettings { token: client.token(), ..client.settings().clone() };
    let run = || -> std::io::Result<T> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        Ok(work(&V3Cluster {
            client: RpcClient::new(settings),
            tasks: LocalSet::new(),
            runtime,
            failure: RefCell::default(),
        }))
    };

    let result = thread::scope(|scope| {
        let worker = thread::Builder::new().spawn_scoped(scope, run)?;
        worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    result.map_err(|error| V3Error::general(format!("cannot start: {error}")))
}

impl V3Cluster {
    fn call<R: Message + Default>(&self, method: Method, request: &impl Message) -> Option<R> {
        if self.failure.borrow().is_some() {
            return None;
        }

        let response = self.tasks.block_on(&self.runtime, self.client.call(method, request));
        let failed = |error| ClientError::Refused(format!("cannot read the current keys: {error}"));
        response.map_err(|error| self.failure.replace(Some(failed(error)))).ok()
    }
}

impl Present for V3Cluster {
    fn find(&self, _api: ApiVersion, key: &[u8]) -> Option<CurrentKey> {
        let request = RangeRequest { key: key.to_vec(), ..RangeRequest::default() };
        let kv = self.call::<RangeResponse>(Method::Range, &request)?.kvs.pop()?;
        let (modified, lease) = (kv.mod_revision.cast_unsigned(), LeaseId::new(kv.lease));
        Some(CurrentKey {
            value: Some(kv.value),
            is_dir: false,
            created: kv.create_revision.cast_unsigned(),
            modified,
            lease,
        })
    }

    fn has_lease(&self, lease: LeaseId) -> bool {
        let request = LeaseTimeToLiveRequest { id: lease.get(), keys: false };
        self.call::<LeaseTimeToLiveResponse>(Method::LeaseTimeToLive, &request).is_some_and(|lease| lease.ttl >= 0)
    }
}

impl CurrentKeys for V3Cluster {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.find(ApiVersion::V3, key)?.value
    }

    fn visit(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        let (key, range_end) = (prefix.to_vec(), prefix_end(prefix));
        let mut request = RangeRequest { key, range_end, limit: PAGE_KEYS, ..RangeRequest::default() };
        while let Some(page) = self.call::<RangeResponse>(Method::Range, &request)
            && page.kvs.iter().all(|kv| visit(&kv.key, &kv.value))
            && let Some(last) = page.kvs.last().filter(|_| page.more)
        {
            request.key = [&last.key[..], b"\0"].concat();
        }
    }
}

impl Cluster for V3Cluster {
    fn failure(&self) -> Option<ClientError> {
        self.failure.borrow().clone()
    }
}
