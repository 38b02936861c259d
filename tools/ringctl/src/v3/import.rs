//! `import`: restores keys of a cluster to their state at an earlier moment. Keys that haven't changed since then aren't
//! written, so their watchers get no events. Newer keys stay unless `--delete` is given, and leases that have ended are granted
//! again unless `--no-leases` is given. Messages list the keys that stay, and the leases that are granted again.

use std::collections::BTreeMap;
use std::path::Path;

use ringd_core::v3::Body;
use ringd_messages::v3::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, Method, PutRequest, RangeRequest, RequestOpKind,
    TxnResponse,
};
use ringd_storage::ids::LeaseId;
use ringd_storage::payload::v3::{KeyRange, Range};

use super::error::{V3Error, V3Exit, V3Result};
use super::keys::key_range;
use super::mirror::{OPS_MAX, next_page, transactions};
use super::rpc::RpcClient;
use crate::age;
use crate::command::AsyncInvocation;
use crate::{history, output};

/// The value and the lease of a key.
type LeasedValue = (Vec<u8>, i64);

/// The keys and leases at an earlier moment.
#[derive(Default)]
struct PastKeys {
    keys: BTreeMap<Vec<u8>, LeasedValue>,
    /// The leases of the keys, and their TTLs in seconds.
    leases: BTreeMap<i64, i64>,
}

pub async fn import(call: &AsyncInvocation) -> V3Result {
    let flags = &call.flags;
    let directory = flags.text("data-dir").ok_or_else(|| {
        V3Error::arguments(
            "import needs --data-dir (a data directory or an archive of ringd). For a snapshot file, use `snapshot restore`",
        )
    })?;
    let span = if call.args.is_empty() { (b"\0".to_vec(), b"\0".to_vec()) } else { key_range(flags, &call.args)? };

    let mut past = past_keys(directory, flags.given("at"), &span.0, &span.1)?;
    if flags.is_set("no-leases") {
        past.leases.clear();
        past.keys.values_mut().for_each(|(_, lease)| *lease = 0);
    }

    let client = call.client().await?;
    let current = current_keys(&client, span).await?;

    let mut changed: BTreeMap<i64, Vec<&Vec<u8>>> = BTreeMap::new();
    for (key, value) in past.keys.iter().filter(|(key, value)| current.get(*key) != Some(value)) {
        changed.entry(value.1).or_default().push(key);
    }
    for (&lease, keys) in &changed {
        // If all leases were granted first, one with a short TTL could end before its keys are written.
        if let Some(&ttl) = past.leases.get(&lease) {
            grant_lease(&client, lease, ttl, keys).await?;
        }
        let put = |key: &&Vec<u8>| {
            let (key, value) = (key.to_vec(), past.keys[*key].0.clone());
            RequestOpKind::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })
        };
        write(&client, keys.iter().map(put).collect()).await?;
    }

    let newer: Vec<&Vec<u8>> = current.keys().filter(|key| !past.keys.contains_key(*key)).collect();
    let deleted = if flags.is_set("delete") { newer.len() } else { 0 };
    if deleted > 0 {
        let delete = |key: &&Vec<u8>| DeleteRangeRequest { key: key.to_vec(), ..DeleteRangeRequest::default() };
        write(&client, newer.iter().map(delete).map(RequestOpKind::RequestDeleteRange).collect()).await?;
    } else if !newer.is_empty() {
        let count = newer.len();
        output::eprintln(&format!("{count} newer keys stay: {}. --delete removes them", names(&newer)));
    }

    let written: usize = changed.values().map(Vec::len).sum();
    let same = past.keys.len() - written;
    output::println(&format!("finished importing {written} keys; {same} already had this state, {deleted} deleted"));
    Ok(())
}

async fn write(client: &RpcClient, ops: Vec<RequestOpKind>) -> V3Result {
    for request in transactions(ops, OPS_MAX) {
        let _: TxnResponse = client.call(Method::Txn, &request).await?;
    }
    Ok(())
}

fn names(keys: &[&Vec<u8>]) -> String {
    output::list_names(keys.iter().map(|key| String::from_utf8_lossy(key)))
}

/// Reads keys from a data directory.
fn past_keys(directory: &str, at: Option<&str>, key: &[u8], end: &[u8]) -> Result<PastKeys, V3Error> {
    let at = at.map(history::parse_moment).transpose().map_err(|why| V3Error::arguments(format!("--at: {why}")))?;
    let member = Path::new(directory).join("member");
    let unreadable =
        |why: &dyn std::fmt::Display| V3Error::new(V3Exit::InvalidInput, format!("cannot read {directory}: {why}"));
    let mut history =
        history::state_at(&member.join("wal"), &member.join("snap"), at).map_err(|error| unreadable(&error))?;
    let replay = history.replay();
    age::of_state(&member.join("wal"), replay.machine.applied, at).iter().for_each(output::eprintln);

    let mvcc = &replay.machine.mvcc;
    let found = match mvcc.range(&Range::new(KeyRange { key, end })).map(|response| response.body) {
        Ok(Body::Range(found)) => found.kvs,
        other => return Err(unreadable(&format!("{:?}", other.err()))),
    };
    let mut past = PastKeys::default();
    for kv in &found {
        let kv = replay.with_value(kv).map_err(|why| unreadable(&why))?;
        let parts = kv.parts();
        if parts.lease != LeaseId::NONE
            && let Some(lease) = mvcc.lease(parts.lease)
        {
            past.leases.insert(parts.lease.get(), lease.granted_ttl.cast_signed());
        }
        past.keys.insert(parts.key.to_vec(), (parts.value.to_vec(), parts.lease.get()));
    }
    Ok(past)
}

/// The current keys of the cluster, at one revision.
async fn current_keys(
    client: &RpcClient,
    (key, range_end): (Vec<u8>, Vec<u8>),
) -> Result<BTreeMap<Vec<u8>, LeasedValue>, V3Error> {
    let mut keys = BTreeMap::new();
    let mut request = RangeRequest { key, range_end, ..RangeRequest::default() };
    loop {
        let page = next_page(client, &mut request).await?;
        keys.extend(page.kvs.into_iter().map(|kv| (kv.key, (kv.value, kv.lease))));
        if !page.more {
            return Ok(keys);
        }
    }
}

/// Creates a lease again if the lease has ended since. Reports this, because the keys expire unless a client renews the
/// lease.
async fn grant_lease(client: &RpcClient, id: i64, ttl: i64, keys: &[&Vec<u8>]) -> V3Result {
    match client.call::<LeaseGrantResponse>(Method::LeaseGrant, &LeaseGrantRequest { ttl, id }).await {
        Ok(_) => output::eprintln(&format!(
            "lease {id:016x} had ended and was granted again for {ttl} seconds. Unless it is renewed, these keys expire: {}. \
             --no-leases restores keys without leases",
            names(keys)
        )),
        // The lease hasn't ended, so the keys can be attached to it.
        Err(error) if error.has_message("lease already exists") => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}
