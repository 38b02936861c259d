//! `make-mirror`: copies the keys of one cluster to another, and then each change. The changes of a revision are
//! written in order, and in one transaction if that isn't too large.

use std::time::Duration;

use ringd_messages::v3::{
    DeleteRangeRequest, EventType, KeyValue, Method, PutRequest, RangeRequest, RangeResponse, RequestOp, RequestOpKind,
    TxnRequest, TxnResponse, WatchCreateRequest,
};
use tokio::time::{Interval, interval};

use super::error::{V3Error, V3Result};
use super::keys::prefix_end;
use super::rpc::{RpcClient, RpcError, WatchStream, revision_of};
use crate::command::AsyncInvocation;
use crate::output;

/// Limits of one transaction. By default, etcd allows 128 operations and 1.5 MiB.
pub const OPS_MAX: usize = 128;
const BYTES_MAX: usize = 1 << 20;
/// How often to print the number of copied keys and changes.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

struct Mirror {
    destination: RpcClient,
    prefix: Vec<u8>,
    /// Replaces the prefix in the destination.
    other_prefix: Vec<u8>,
    /// Maximum number of writes in one transaction.
    ops_max: usize,
    copied: u64,
    clock: Interval,
}

pub async fn make_mirror(call: &AsyncInvocation) -> V3Result {
    let name = call.only_argument("make-mirror takes one destination argument")?;
    let text = |name| call.flags.text(name).unwrap_or_default().as_bytes().to_vec();
    let (prefix, given, to_root) = (text("prefix"), text("dest-prefix"), call.flags.is_set("no-dest-prefix"));
    if to_root && !given.is_empty() {
        let why = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
        return Err(V3Error::arguments(why));
    }
    let other_prefix = if to_root || !given.is_empty() { given } else { prefix.clone() };
    call.exit_on_interrupt()?;
    let client = call.client().await?;
    let destination = call.destination(&client, &[String::from(&**name)])?;
    destination.log_in().await?;
    let ops_max = if call.flags.has("max-txn-ops") { call.flags.uint("max-txn-ops") as usize } else { OPS_MAX };
    if ops_max == 0 {
        return Err(V3Error::arguments("--max-txn-ops must be at least 1"));
    }
    let mut clock = interval(REPORT_INTERVAL);
    clock.reset();
    let mut mirror = Mirror { destination, prefix, other_prefix, ops_max, copied: 0, clock };
    // With `--rev`, the destination already has everything before that revision.
    let start_revision = match call.flags.int("rev") {
        ..=1 => mirror.copy(&client).await? + 1,
        given => given,
    };
    mirror.follow(&client, start_revision).await
}

impl Mirror {
    fn destination_key(&self, key: &[u8]) -> Vec<u8> {
        [self.other_prefix.as_slice(), key.strip_prefix(self.prefix.as_slice()).unwrap_or(key)].concat()
    }

    fn put(&self, kv: &KeyValue) -> RequestOpKind {
        let (key, value) = (self.destination_key(&kv.key), kv.value.clone());
        RequestOpKind::RequestPut(PutRequest { key, value, ..PutRequest::default() })
    }

    /// The range to copy.
    fn range(&self) -> (Vec<u8>, Vec<u8>) {
        let first = if self.prefix.is_empty() { b"\0".to_vec() } else { self.prefix.clone() };
        (first, prefix_end(&self.prefix))
    }

    /// Copies all keys at one revision. Returns that revision.
    async fn copy(&mut self, client: &RpcClient) -> Result<i64, V3Error> {
        let (key, range_end) = self.range();
        let mut request = RangeRequest { key, range_end, ..RangeRequest::default() };
        loop {
            let page = next_page(client, &mut request).await?;
            let ops = page.kvs.iter().map(|kv| self.put(kv)).collect();
            self.write(ops).await?;
            if !page.more {
                return Ok(request.revision);
            }
        }
    }

    /// Copies each change from `start_revision` on.
    async fn follow(&mut self, client: &RpcClient, start_revision: i64) -> V3Result {
        let (key, range_end) = self.range();
        let request = WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        let mut watch = WatchStream::new(client, request, tokio::sync::watch::channel(()).1);

        loop {
            let response = tokio::select! {
                response = watch.next() => response?,
                _ = self.clock.tick() => {
                    output::println(&self.copied.to_string());
                    continue;
                }
            };
            if response.canceled {
                let why = if response.compact_revision == 0 {
                    response.cancel_reason
                } else {
                    "etcdserver: mvcc: required revision has been compacted".to_owned()
                };
                return Err(V3Error::general(why));
            }

            let revision = |event: &ringd_messages::v3::Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            for changes in response.events.chunk_by(|one, next| revision(one) == revision(next)) {
                let kvs = changes.iter().filter_map(|event| event.kv.as_ref().map(|kv| (event.kind, kv)));
                let ops = kvs.map(|(kind, kv)| match EventType::try_from(kind) {
                    Ok(EventType::Delete) => {
                        let key = self.destination_key(&kv.key);
                        RequestOpKind::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
                    }
                    _ => self.put(kv),
                });
                let ops = ops.collect();
                self.write(ops).await?;
            }
        }
    }

    /// Writes to the destination, with as few transactions as possible.
    async fn write(&mut self, ops: Vec<RequestOpKind>) -> V3Result {
        for request in transactions(ops, self.ops_max) {
            // Never repeated, because the first attempt could arrive late and overwrite a later change.
            let _: TxnResponse = self.destination.call(Method::Txn, &request).await?;
            self.copied += request.success.len() as u64;
        }
        Ok(())
    }
}

/// Reads some keys of a range. `request` then has the revision of the first page, and the range of the next one.
pub async fn next_page(client: &RpcClient, request: &mut RangeRequest) -> Result<RangeResponse, RpcError> {
    const PAGE_KEYS: i64 = 1000;
    request.limit = PAGE_KEYS;
    let page: RangeResponse = client.call(Method::Range, request).await?;
    if request.revision == 0 {
        request.revision = revision_of(&page.header);
    }
    if let Some(last) = page.kvs.last().filter(|_| page.more) {
        request.key = [last.key.as_slice(), b"\0"].concat();
    }
    Ok(page)
}

/// Splits operations into as few transactions as possible, each with at most `ops_max` operations and [`BYTES_MAX`]
/// bytes. A larger operation gets a transaction of its own.
pub fn transactions(ops: Vec<RequestOpKind>, ops_max: usize) -> impl Iterator<Item = TxnRequest> {
    let mut ops = ops.into_iter().map(|op| RequestOp { request: Some(op) }).peekable();
    std::iter::from_fn(move || {
        let (mut success, mut bytes) = (Vec::new(), 0);
        let size = |op: &RequestOp| prost::Message::encoded_len(op);
        while let Some(op) =
            ops.next_if(|op| success.is_empty() || success.len() < ops_max && bytes + size(op) <= BYTES_MAX)
        {
            bytes += size(&op);
            success.push(op);
        }
        (!success.is_empty()).then(|| TxnRequest { success, ..TxnRequest::default() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_split_at_the_limits_of_a_transaction() {
        let put = |bytes| RequestOpKind::RequestPut(PutRequest { value: vec![1; bytes], ..PutRequest::default() });
        let sizes =
            |ops: Vec<RequestOpKind>| transactions(ops, OPS_MAX).map(|txn| txn.success.len()).collect::<Vec<_>>();
        assert_eq!(sizes(vec![]), [0; 0]);
        assert_eq!(sizes(vec![put(1); 2 * OPS_MAX + 1]), [OPS_MAX, OPS_MAX, 1]);
        assert_eq!(
            sizes(vec![put(BYTES_MAX / 2), put(BYTES_MAX / 3), put(BYTES_MAX / 3), put(2 * BYTES_MAX)]),
            [2, 1, 1]
        );
    }
}
