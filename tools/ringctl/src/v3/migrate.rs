//! `migrate`: repeats each revision of a source cluster in a target cluster. At first, the target is the new cluster, which
//! began with a snapshot of the old one. After clients have switched over, the old cluster can be the target, as a way back.
//!
//! The target's revision shows how far the migration has come, so an interrupted run can continue.
//!
//! 1. Each revision is repeated once, as one transaction. If it gets another number, another client has written to the target,
//!    or a lease has expired there, and the run ends.
//! 2. The clusters are only reported as equal if they have the same hash of all keys and their history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringd_messages::{
    AlarmAction, AlarmRequest, AlarmResponse, AlarmType, AuthRoleListResponse, AuthUserListResponse, CompactionRequest,
    HashKVRequest, HashKVResponse, HeadOnly, LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, MemberListResponse, Method, RangeRequest, RangeResponse,
    TxnResponse, WatchCreateRequest, WatchResponse,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::error::{V3Error, V3Result};
use super::revisions::{RevisionChanges, at_once};
use super::rpc::{Backoff, RpcClient, RpcError, RpcSettings, WatchStream, renew, revision_of};
use super::{offline, snapshot};
use crate::command::AsyncInvocation;
use crate::output;

/// How often to compare the clusters and check the leases.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of revisions that are sent at the same time. If the target applies only some of them, because it
/// processes them out of order, fewer are sent the next time.
const REVISIONS_MAX: usize = 64;
/// When this many revisions were read from the watch, they are sent before others are read.
const READ_REVISIONS_MAX: usize = 1024;
/// The advice if the clusters can't become equal any more.
const START_AGAIN: &str = "start the target cluster again with a new snapshot of the source (`snapshot save`, then ringd \
                           --ringd-restore-from, or `etcdctl snapshot restore` for etcd)";
/// As the beginning and the end of a range, this means all keys.
const ALL_KEYS: &[u8] = b"\0";

/// A lease of the source that also exists in the target.
struct CopiedLease {
    /// When to renew the lease in the target.
    due: Instant,
    /// The source's revision when the lease was found to have ended there. The lease is renewed until the target has
    /// reached this revision, and thereby deleted the lease's keys.
    ended: Option<i64>,
}

struct Migration {
    /// The cluster that clients use.
    source: RpcClient,
    target: RpcClient,
    /// The newest revision of the target.
    revision: i64,
    leases: BTreeMap<i64, CopiedLease>,
    /// Maximum number of revisions to send at the same time, which depends on the last results.
    window_max: usize,
}

/// Sends a small, repeatable call, also to other members if one doesn't answer.
async fn call_any<A: prost::Message + Default>(
    client: &RpcClient,
    method: Method,
    request: &impl prost::Message,
) -> Result<A, RpcError> {
    client.call_any(method, request, Some(client.settings().call_timeout)).await
}

async fn newest(client: &RpcClient) -> Result<i64, V3Error> {
    let request = RangeRequest { key: ALL_KEYS.to_vec(), count_only: true, ..RangeRequest::default() };
    let answer: RangeResponse = call_any(client, Method::Range, &request).await?;
    Ok(revision_of(&answer.header))
}

/// The hash at a revision. Servers return none for the compacted revision, unless it is also the newest revision.
async fn hash(client: &RpcClient, revision: i64) -> Result<HashKVResponse, V3Error> {
    match client.call(Method::HashKv, &HashKVRequest { revision }).await {
        Err(error) if error.has_message("has been compacted") => {
            let now: HashKVResponse = client.call(Method::HashKv, &HashKVRequest { revision: 0 }).await?;
            if revision_of(&now.header) == revision {
                return Ok(now);
            }
            Err(V3Error::general(format!(
                "the clusters cannot be compared, because revision {revision} is compacted: {START_AGAIN}"
            )))
        }
        answer => Ok(answer?),
    }
}

pub async fn migrate(call: &AsyncInvocation) -> V3Result {
    if call.flags.is_set("dry-run") {
        return print_survey(call).await;
    }
    if call.flags.has("target-version") {
        return offline::migrate(call).await;
    }
    if let Some(data_dir) = call.flags.text("data-dir") {
        call.no_arguments("migrate --data-dir creates a data directory, and takes no endpoint")?;
        return create_data_dir(call, data_dir).await;
    }
    let name = call.only_argument("migrate needs the endpoint of the new cluster")?;
    call.exit_on_interrupt()?;
    let old = call.client().await?;
    let mut new = call.destination(&old, name)?;
    if new.settings().login.is_none() {
        // The snapshot contains the users, so the login is the same.
        let (login, token) = (old.settings().login.clone(), old.settings().token.clone());
        new = RpcClient::new(RpcSettings { login, token, ..new.settings().clone() });
    }
    new.log_in().await?;
    let (source, target) = if call.flags.is_set("reverse") { (new, old) } else { (old, new) };
    let leases: LeaseLeasesResponse = target.call(Method::LeaseLeases, &()).await?;
    let lease = |id| (id, CopiedLease { due: Instant::now(), ended: None });
    let leases = leases.leases.iter().map(|found| lease(found.id)).collect();
    let revision = newest(&target).await?;
    let mut migration = Migration { source, target, revision, leases, window_max: REVISIONS_MAX };
    migration.keep_leases().await?;
    migration.compare().await?;
    migration.follow(call.flags.is_set("once")).await
}

impl Migration {
    /// Checks that both clusters have the same hash at the target's revision, and returns the hash. If the source is
    /// compacted further than the target, compacts the target first.
    async fn compare(&self) -> Result<u32, V3Error> {
        let source = hash(&self.source, self.revision).await?;
        // For the revision of a compaction, a server may return the hash from before the compaction, unless it is asked for
        // its current hash.
        let asked = if source.compact_revision == self.revision { 0 } else { self.revision };
        let mut target = hash(&self.target, asked).await?;
        if source.compact_revision > target.compact_revision {
            // A hash only covers the history since the last compaction, so both clusters must be compacted equally.
            let request = CompactionRequest { revision: source.compact_revision, physical: false };
            let _: HeadOnly = self.target.call(Method::Compact, &request).await?;
            target = hash(&self.target, asked).await?;
        }
        if source.compact_revision < target.compact_revision {
            return Err(V3Error::general(format!(
                "the clusters cannot be compared, because the target is compacted up to revision {}, and the source up to {}: \
                 disable --auto-compaction-retention in the target, and run `compaction {0}` in the source",
                target.compact_revision, source.compact_revision
            )));
        }
        if (source.hash, source.compact_revision) == (target.hash, target.compact_revision) {
            return Ok(source.hash);
        }
        Err(V3Error::general(format!(
            "the target cluster differs from the source at revision {}: make sure that no other client writes to it, and \
             {START_AGAIN}",
            self.revision
        )))
    }

    async fn follow(&mut self, once: bool) -> V3Result {
        let request = WatchCreateRequest {
            key: ALL_KEYS.to_vec(),
            range_end: ALL_KEYS.to_vec(),
            start_revision: self.revision + 1,
            ..WatchCreateRequest::default()
        };
        let mut watch = WatchStream::new(&self.source, request, tokio::sync::watch::channel(()).1);
        let (mut clock, mut reported) = (interval(COMPARE_INTERVAL), 0);
        clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                answer = watch.next() => {
                    let mut revisions = self.read(answer?)?;
                    // Read all that has already arrived.
                    while revisions.len() < READ_REVISIONS_MAX {
                        let more = tokio::select! {
                            biased;
                            answer = watch.next() => answer?,
                            () = std::future::ready(()) => break,
                        };
                        revisions.extend(self.read(more)?);
                    }
                    self.repeat(&revisions).await?;
                }
                _ = clock.tick() => {
                    self.keep_leases().await?;
                    let behind = newest(&self.source).await? - self.revision;
                    if behind > 0 {
                        output::println(&format!("at revision {}, {behind} behind", self.revision));
                    } else if reported != self.revision {
                        let hash = self.compare().await?;
                        output::println(&format!("equal at revision {}, hash {hash}", self.revision));
                        reported = self.revision;
                        if once {
                            return Ok(());
                        }
                    }
                }
            }
        }
    }

    fn read(&self, answer: WatchResponse) -> Result<Vec<RevisionChanges>, V3Error> {
        if !answer.canceled {
            return Ok(RevisionChanges::all(answer.events));
        }
        Err(V3Error::general(if answer.compact_revision == 0 {
            answer.cancel_reason
        } else {
            format!("the source has compacted the changes after revision {}: {START_AGAIN}", self.revision)
        }))
    }

    /// Repeats revisions in the target.
    async fn repeat(&mut self, mut revisions: &[RevisionChanges]) -> V3Result {
        let mut backoff = Backoff::default();
        while !revisions.is_empty() {
            let window = &revisions[..at_once(revisions, self.window_max)];
            for lease in window.iter().flat_map(RevisionChanges::leases).collect::<BTreeSet<i64>>() {
                if !self.leases.contains_key(&lease) {
                    self.grant(lease).await?;
                }
            }
            let (mut now, error) = self.send(window).await?;
            if let Some(error) = &error {
                output::eprintln(&format!("{error}: trying again"));
                self.target.note_error(error);
                backoff.wait().await;
            }
            // Revisions without an answer may have been applied.
            if error.is_some() || now == self.revision {
                now = newest(&self.target).await?;
            }
            let applied = usize::try_from(now - self.revision).ok().filter(|applied| *applied <= window.len());
            let Some(applied) = applied.filter(|applied| *applied > 0 || error.is_some()) else {
                return Err(wrong_revision(now, self.revision + 1));
            };
            self.window_max =
                (if applied == window.len() { self.window_max * 2 } else { applied + 1 }).min(REVISIONS_MAX);
            self.revision = now;
            revisions = &revisions[applied..];
        }
        Ok(())
    }

    /// Sends revisions at the same time. Returns the newest one that was applied, and an error if others may have been
    /// applied without an answer.
    async fn send(&self, window: &[RevisionChanges]) -> Result<(i64, Option<RpcError>), V3Error> {
        let mut calls = JoinSet::new();
        for (at, revision) in window.iter().enumerate() {
            let request = if revision.has_too_many() {
                self.as_range(revision).await?.transaction(None)
            } else {
                revision.transaction(at.checked_sub(1).map(|previous| &window[previous]))
            };
            let (client, number) = (self.target.clone(), revision.number);
            calls.spawn_local(async move { (number, client.call::<TxnResponse>(Method::Txn, &request).await) });
        }
        let (mut now, mut error) = (self.revision, None);
        while let Some(call) = calls.join_next().await {
            match call.map_err(V3Error::general)? {
                (number, Ok(answer)) if answer.succeeded => {
                    let made = revision_of(&answer.header);
                    if made != number {
                        return Err(wrong_revision(made, number));
                    }
                    now = now.max(number);
                }
                // The revision isn't the next one yet, or was applied before.
                (_, Ok(_)) => {}
                (_, Err(last)) if last.is_temporary() || matches!(last, RpcError::Deadline(_)) => {
                    error = Some(last);
                }
                (_, Err(refusal)) => return Err(refusal.into()),
            }
        }
        Ok((now, error))
    }

    /// Replaces more deletions than a transaction can have by a single deletion of their range.
    async fn as_range(&self, revision: &RevisionChanges) -> Result<RevisionChanges, V3Error> {
        if let Some((range, keys)) = revision.as_range() {
            let found: RangeResponse = self.target.call(Method::Range, &range.count_request()).await?;
            if found.count == keys as i64 {
                return Ok(range);
            }
        }
        Err(V3Error::general(format!("revision {} changes more keys than a transaction can", revision.number)))
    }

    /// Creates a lease of the source in the target.
    async fn grant(&mut self, id: i64) -> V3Result {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let lease: LeaseTimeToLiveResponse = call_any(&self.source, Method::LeaseTimeToLive, &request).await?;
        // If the lease has ended in the source, its TTL is unknown. It only has to last until a later revision deletes
        // its keys.
        let ttl = if lease.granted_ttl > 0 { lease.granted_ttl } else { 60 };
        match call_any::<LeaseGrantResponse>(&self.target, Method::LeaseGrant, &LeaseGrantRequest { ttl, id }).await {
            Err(error) if !error.has_message("lease already exists") => return Err(error.into()),
            _ => {}
        }
        self.leases.insert(id, CopiedLease { due: Instant::now(), ended: None });
        Ok(())
    }

    /// Creates and renews the source's leases in the target. [`CopiedLease::ended`] explains when a renewal stops.
    async fn keep_leases(&mut self) -> V3Result {
        let found: LeaseLeasesResponse = call_any(&self.source, Method::LeaseLeases, &()).await?;
        let now = newest(&self.source).await?;
        let found: BTreeSet<i64> = found.leases.iter().map(|lease| lease.id).collect();
        for (_, lease) in self.leases.iter_mut().filter(|(id, _)| !found.contains(id)) {
            lease.ended.get_or_insert(now);
        }
        self.leases.retain(|_, lease| lease.ended.is_none_or(|revision| self.revision < revision));
        for id in found {
            if !self.leases.contains_key(&id) {
                self.grant(id).await?;
            }
        }
        let due = |(id, lease): (&i64, &CopiedLease)| (lease.due <= Instant::now()).then_some(*id);
        for id in self.leases.iter().filter_map(due).collect::<Vec<i64>>() {
            let renewed = renew(&self.target, id).await?;
            if renewed.ttl > 0 {
                let due = Instant::now() + Duration::from_secs(renewed.ttl.cast_unsigned() / 3);
                self.leases.entry(id).and_modify(|lease| lease.due = due);
            } else {
                // The lease has expired in the target. The next call grants it again if the source still has it.
                self.leases.remove(&id);
            }
        }
        Ok(())
    }
}

fn wrong_revision(now: i64, wanted: i64) -> V3Error {
    V3Error::general(format!(
        "the target cluster is at revision {now} instead of {wanted}, because another client writes to it, or a lease has \
         expired there: {START_AGAIN}"
    ))
}

/// Prints which data of the source a new cluster would get, and which not.
async fn print_survey(call: &AsyncInvocation) -> V3Result {
    let client = call.client().await?;
    let (key, range_end) = (ALL_KEYS.to_vec(), ALL_KEYS.to_vec());
    let all = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let keys: RangeResponse = client.call(Method::Range, &all).await?;
    let hash: HashKVResponse = client.call(Method::HashKv, &HashKVRequest { revision: 0 }).await?;
    let leases: LeaseLeasesResponse = client.call(Method::LeaseLeases, &()).await?;
    let users: AuthUserListResponse = client.call(Method::UserList, &()).await?;
    let roles: AuthRoleListResponse = client.call(Method::RoleList, &()).await?;
    let members: MemberListResponse = client.call(Method::MemberList, &()).await?;
    let request = AlarmRequest { action: AlarmAction::Get.into(), member_id: 0, alarm: AlarmType::None.into() };
    let alarms: AlarmResponse = client.call_repeatable(Method::Alarm, &request).await?;
    let revision = revision_of(&keys.header);
    output::print(&format!(
        "What would be copied: {} keys at revision {revision}, {} leases, {} users, {} roles.\n\nWhat would not:\n",
        keys.count,
        leases.leases.len(),
        users.users.len(),
        roles.roles.len()
    ));
    let mut left = Vec::new();
    if hash.compact_revision > 0 {
        left.push(format!("the history up to revision {}: it is compacted", hash.compact_revision));
    }
    if !leases.leases.is_empty() {
        left.push("the elapsed time of leases: each starts again with its full TTL".to_owned());
    }
    left.push(format!("{} members: a new cluster has its own", members.members.len()));
    if !alarms.alarms.is_empty() {
        left.push(format!("{} alarms: they belong to members of the old cluster", alarms.alarms.len()));
    }
    if !users.users.is_empty() {
        left.push(
            "changes of users and roles after the snapshot: watches do not report them. Tokens: users must log in again"
                .to_owned(),
        );
    }
    match nodes_of_api_2(&client) {
        Ok(0) | Err(None) => {}
        Ok(nodes) => {
            left.push(format!("the keys of API 2, {nodes} at the top: ETCDCTL_API=2 ringctl migrate copies them"))
        }
        Err(Some(why)) => left.push(format!("keys of API 2, if there are any: they cannot be read ({why})")),
    }
    left.iter().for_each(|line| output::println(&format!("- {line}")));
    Ok(())
}

/// The number of nodes in the root directory of the v2 API. The error is `None` if the server doesn't support this API.
fn nodes_of_api_2(client: &RpcClient) -> Result<usize, Option<String>> {
    let mut client = client.settings().http_client();
    match client.get("/", ringd_client::GetOptions::default()) {
        Ok(answer) => Ok(answer.node.map_or(0, |root| root.nodes.len())),
        Err(error) if error.is_connection_error() || error.is_about_login() => Err(Some(error.to_string())),
        // This is etcd without `--enable-v2`.
        Err(_) => Err(None),
    }
}

/// Creates the data directory of a new cluster from a snapshot of the old one.
async fn create_data_dir(call: &AsyncInvocation, data_dir: &str) -> V3Result {
    let restore = snapshot::Restore::begin(call, "exists")?;
    let file = restore.download_path();
    snapshot::save_to(&call.client().await?, &file).await?;
    restore.finish(&file, false)?;
    output::eprintln(&format!(
        "Start ringd --data-dir {data_dir}, then copy later changes: ringctl migrate <its endpoint>"
    ));
    Ok(())
}
