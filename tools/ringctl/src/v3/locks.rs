//! `lock` and `elect`. The client creates a key with a lease below the name of the lock or the election. While this key is the
//! oldest one below the name, the client holds the lock or is the leader. At the end, even after an error, the client revokes
//! the lease.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::Stdio;

use ringd_messages::v3::{
    Compare, CompareResult, CompareTarget, CompareTargetUnion, EventType, KeyValue, LeaderRequest, LeaderResponse,
    Method, PutRequest, RangeRequest, RangeResponse, RequestOp, RequestOpKind, ResponseOpKind, SortOrder, SortTarget,
    TxnRequest, TxnResponse, WatchCreateRequest,
};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

use super::error::{V3Error, V3Exit, V3Result};
use super::keys::{prefix_end, print_range};
use super::rpc::{Backoff, LeaseSession, RpcClient, RpcError, WatchStream, revision_of};
use super::watch::{describe_exit, describe_start_error};
use crate::command::AsyncInvocation;
use crate::flags::Arg;
use crate::output;

/// The default TTL of the lease in seconds. If a client dies, others wait up to this long.
const LOCK_TTL: i64 = 10;
const ELECTION_TTL: i64 = 60;
/// The message of etcdctl if the lease ends while the client waits.
const EXPIRED: &str = "mutex: session is expired";

/// Whether the running command continues when the lease ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WhenLost {
    Continue,
    Stop,
}

/// Waits for Ctrl-C, or for the signal of a service manager to stop.
struct StopSignals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl StopSignals {
    fn new() -> Result<StopSignals, V3Error> {
        let listen = |kind| signal(kind).map_err(V3Error::general);
        Ok(StopSignals { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// The client's key in a lock or an election, and a revision at which it was the oldest one.
struct HeldKey {
    key: Vec<u8>,
    revision: i64,
}

/// Creates a key below `name`, and waits until it is the oldest key below `name`.
///
/// Like etcdctl, the client doesn't use the calls `Lock` and `Campaign`. An etcd that serves such a call deletes the key after
/// the connection is lost, although the client may already hold the lock through another member.
async fn acquire(client: &RpcClient, name: &[u8], lease: i64, value: &[u8]) -> Result<HeldKey, V3Error> {
    let prefix = [name, b"/"].concat();
    let key = [prefix.as_slice(), format!("{lease:x}").as_bytes()].concat();

    let one = |sort_order: SortOrder, max_create_revision| RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(&prefix),
        limit: 1,
        sort_order: sort_order.into(),
        sort_target: SortTarget::Create.into(),
        max_create_revision,
        ..RangeRequest::default()
    };
    let op = |kind| RequestOp { request: Some(kind) };
    let oldest = || op(RequestOpKind::RequestRange(one(SortOrder::Ascend, 0)));
    let own = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let put = PutRequest { key: key.clone(), value: value.to_vec(), lease, ..PutRequest::default() };

    let is_new = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(CompareTargetUnion::CreateRevision(0)),
        range_end: Vec::new(),
    };
    let request = TxnRequest {
        compare: vec![is_new],
        success: vec![op(RequestOpKind::RequestPut(put)), oldest()],
        failure: vec![op(RequestOpKind::RequestRange(own.clone())), oldest()],
    };

    let response: TxnResponse = client.call_any(Method::Txn, &request, None).await?;
    let created = |at: usize| match response.responses.get(at).and_then(|op| op.response.as_ref()) {
        Some(ResponseOpKind::ResponseRange(found)) => found.kvs.first().map(|kv| kv.create_revision),
        _ => None,
    };
    let revision = revision_of(&response.header);

    // If the key exists, an earlier attempt has created it, and the answer to that attempt hasn't arrived.
    let since = if response.succeeded { revision } else { created(0).unwrap_or_default() };
    if created(1) == Some(since) {
        return Ok(HeldKey { key, revision });
    }

    loop {
        let older: RangeResponse = client.call_any(Method::Range, &one(SortOrder::Descend, since - 1), None).await?;
        match older.kvs.into_iter().next() {
            Some(kv) => wait_for_deletion(client, kv.key, revision_of(&older.header) + 1).await?,
            None => break,
        }
    }

    // The lease may have ended in the meantime, which deletes the key.
    let found: RangeResponse = client.call_any(Method::Range, &own, None).await?;
    if found.kvs.first().is_none_or(|kv| kv.create_revision != since) {
        return Err(V3Error::general(EXPIRED));
    }
    Ok(HeldKey { key, revision: revision_of(&found.header) })
}

/// Waits until `key` is deleted at `start_revision` or later. Also returns if this part of the history is compacted.
async fn wait_for_deletion(client: &RpcClient, key: Vec<u8>, start_revision: i64) -> Result<(), RpcError> {
    let request = WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() };
    let mut watch = WatchStream::new(client, request, tokio::sync::watch::channel(()).1);
    loop {
        let response = watch.next().await?;
        if response.canceled && response.compact_revision == 0 {
            return Err(RpcError::unexpected_response(response.cancel_reason));
        }
        if response.canceled || response.events.iter().any(|event| event.kind == i32::from(EventType::Delete)) {
            return Ok(());
        }
    }
}

/// [`acquire`], unless the lease ends or the user interrupts it.
async fn acquire_in_time(
    client: &RpcClient,
    name: &Arg,
    value: &[u8],
    session: &LeaseSession,
    signals: &mut StopSignals,
) -> Result<HeldKey, V3Error> {
    tokio::select! {
        held = acquire(client, name.as_ref(), session.lease, value) => held,
        () = session.ended() => Err(V3Error::general(EXPIRED)),
        () = signals.next() => Err(V3Error::general("context canceled")),
    }
}

pub async fn lock(call: &AsyncInvocation) -> V3Result {
    let Some((name, command)) = call.args.split_first() else {
        let needs = "lock takes a lock name argument and an optional command to execute";
        return Err(V3Error::arguments(needs));
    };
    while_held(call, LOCK_TTL, name, b"", command, WhenLost::Continue).await
}

/// Acquires the lock, or wins the election, `name`. Then runs the command, or waits for a signal if there is none.
async fn while_held(
    call: &AsyncInvocation,
    default_ttl: i64,
    name: &Arg,
    value: &[u8],
    command: &[Arg],
    when_lost: WhenLost,
) -> V3Result {
    let client = call.client().await?;
    let mut signals = StopSignals::new()?;
    let ttl = if call.flags.has("ttl") { call.flags.int("ttl") } else { default_ttl };
    let session = LeaseSession::begin(&client, ttl).await?;
    let result = match acquire_in_time(&client, name, value, &session, &mut signals).await {
        Ok(held) if command.is_empty() => hold(call, &client, &session, &mut signals, &held.key).await,
        Ok(held) => run(command, held, &session, &mut signals, when_lost).await,
        Err(error) => Err(error),
    };
    let released = session.end().await;
    result.and(released.map_err(V3Error::from))
}

async fn read_key(client: &RpcClient, key: &[u8]) -> Result<RangeResponse, V3Error> {
    let request = RangeRequest { key: key.to_vec(), ..RangeRequest::default() };
    Ok(client.call_any(Method::Range, &request, Some(client.settings().call_timeout)).await?)
}

/// Prints the key, and waits for a signal.
async fn hold(
    call: &AsyncInvocation,
    client: &RpcClient,
    session: &LeaseSession,
    signals: &mut StopSignals,
    key: &[u8],
) -> V3Result {
    let found = read_key(client, key).await?;
    if found.kvs.is_empty() {
        return Err(V3Error::general("lock lost on init"));
    }
    print_range(call, &found)?;
    tokio::select! {
        () = signals.next() => Ok(()),
        () = session.ended() => Err(V3Error::general("session expired")),
    }
}

/// Runs a command while the client holds the lock or is the leader.
async fn run(
    command: &[Arg],
    HeldKey { key, revision }: HeldKey,
    session: &LeaseSession,
    signals: &mut StopSignals,
    when_lost: WhenLost,
) -> V3Result {
    let mut prepared = Command::new(&command[0]);
    prepared.args(&command[1..]).stdin(Stdio::null());
    prepared.env("ETCD_LOCK_KEY", OsString::from_vec(key)).env("ETCD_LOCK_REV", revision.to_string());
    let mut child = prepared.spawn().map_err(|error| V3Error::general(describe_start_error(&command[0], &error)))?;
    let stop = |child: &Child| {
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        // An error means that the command has just ended.
        pid.map(|pid| kill_process(pid, Signal::TERM).ok());
    };
    let mut is_lost = false;
    loop {
        tokio::select! {
            status = child.wait() => {
                let status = status.map_err(V3Error::general)?;
                // etcdctl exits with 255 if a signal has ended the command.
                let exit = V3Exit::Program(status.code().map_or(u8::MAX, |code| code as u8));
                return if status.success() { Ok(()) } else { Err(V3Error::new(exit, describe_exit(status))) };
            }
            // Only SIGTERM is forwarded: a terminal sends SIGINT to the command as well as to this process.
            _ = signals.terminate.recv() => stop(&child),
            _ = signals.interrupt.recv() => {}
            () = session.ended(), if !is_lost => {
                is_lost = true;
                output::eprintln("the lease has ended while the command is running: another client may hold the key");
                if when_lost == WhenLost::Stop {
                    stop(&child);
                }
            }
        }
    }
}

pub async fn elect(call: &AsyncInvocation) -> V3Result {
    let listens = call.flags.is_set("listen");
    let (words, command) = call.args.split_at(call.before_dashes.unwrap_or(call.args.len()));
    let (name, proposal) = match (words, listens) {
        ([name], true) if command.is_empty() => (name, None),
        ([name, proposal], false) => (name, Some(proposal)),
        ([_, _], true) => return Err(V3Error::arguments("proposal given but -l is set")),
        ([_], false) => return Err(V3Error::arguments("no proposal argument but -l not set")),
        _ => {
            let needs = "elect takes one election name argument and an optional proposal argument";
            return Err(V3Error::arguments(needs));
        }
    };
    if let Some(proposal) = proposal {
        return while_held(call, ELECTION_TTL, name, proposal.as_ref(), command, WhenLost::Stop).await;
    }
    let client = call.client().await?;
    let mut signals = StopSignals::new()?;
    tokio::select! {
        result = print_leaders(call, &client, AsRef::<[u8]>::as_ref(name).to_vec()) => result,
        () = signals.next() => Ok(()),
    }
}

async fn print_leaders(call: &AsyncInvocation, client: &RpcClient, name: Vec<u8>) -> V3Result {
    let (mut last, mut backoff) = (KeyValue::default(), Backoff::default());
    loop {
        let ended = async {
            // With this metadata, a member whose cluster has no Raft leader ends the stream. Otherwise, the stream would
            // stay open without reporting changes.
            let mut stream = client.open_stream(Method::Observe, &[("hasleader", "true")]).await?;
            let request = LeaderRequest { name: name.clone() };
            stream.send(&prost::Message::encode_to_vec(&request), true).await?;
            while let Some(response) = stream.next_message::<LeaderResponse>().await? {
                // A new connection begins with the current leader, which may have been printed already.
                if let Some(kv) = response.kv.filter(|kv| *kv != last) {
                    last = kv.clone();
                    backoff = Backoff::default();
                    let found = RangeResponse { header: response.header, kvs: vec![kv], more: false, count: 0 };
                    if let Err(error) = print_range(call, &found) {
                        return Ok(Err(error));
                    }
                }
            }
            Err::<V3Result, _>(RpcError::unexpected_response("the server has ended the stream"))
        };
        match ended.await {
            Ok(done) => return done,
            Err(error) => client.recover(error, &mut backoff).await?,
        }
    }
}
