//! Large work of one client at the leader, while a fleet and the probes run.

use std::collections::VecDeque;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use prost::Message;
use ringd_messages::v3::{
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOpKind, TxnResponse, WatchRequest, WatchRequestKind,
    WatchResponse,
};
use ringd_testkit::bench::Error;
use ringd_testkit::bench::cluster::wait_until_idle;
use ringd_testkit::bench::table::number;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::v3::{ApiRequest, delete_request, put_request, range_request, txn_request, watch_request};

use crate::members::{Members, Root, WAIT_MAX, first_response};
use crate::workers::{Workers, problems};
use crate::{Options, probes};

pub const COLUMNS: [&str; 7] = [
    "duration of the work, s",
    "serializable read, ms",
    "linearizable read, ms",
    "renewal, ms",
    "put, ms",
    "failed calls",
    "problems of the fleet",
];
/// The default limit for the operations of a transaction.
const TXN_KEYS: usize = 128;
const OPEN_TXNS: usize = 8;
/// The time in which the work after the registration ends.
const LEAD_TIME: Duration = Duration::from_secs(5);

fn scaled(count: usize, options: &Options) -> usize {
    count / 100 * options.bulk_percent as usize
}

fn key(number: usize) -> String {
    format!("/bulk/{number:08}")
}

pub fn create_watches(program: &Path, options: &Options) -> Result<Vec<String>, Error> {
    let watches = scaled(100_000, options);
    let request =
        |number| WatchRequest { request_union: Some(WatchRequestKind::CreateRequest(watch_request(&key(number), ""))) };

    measure(&Members::start(program, Cluster::on_disk), options, |root| {
        let call = root.begin(&request(0), false)?;
        (1..watches).try_for_each(|number| call.send(&request(number).encode_to_vec(), false))?;

        let responses = call.wait(WAIT_MAX, |now| now.responses.len() >= watches, |now| now.responses.clone());
        let is_created = |bytes: &&Vec<u8>| WatchResponse::decode(&***bytes).is_ok_and(|response| !response.canceled);
        match responses.iter().filter(is_created).count() {
            created if created < watches => Err(format!("only {created} watches were created").into()),
            _ => Ok(call),
        }
    })
}

pub fn revoke(program: &Path, options: &Options) -> Result<Vec<String>, Error> {
    let (members, keys) = (Members::start(program, Cluster::on_disk), scaled(1_000_000, options));
    let id = members.root(0)?.call(&LeaseGrantRequest { ttl: 86_400, id: 0 })?.id;
    fill(&members, keys, id)?;
    measure(&members, options, |root| remove(root, &LeaseRevokeRequest { id }, keys))
}

pub fn delete(program: &Path, options: &Options) -> Result<Vec<String>, Error> {
    let (members, keys) = (Members::start(program, Cluster::on_disk), scaled(500_000, options));
    fill(&members, keys, 0)?;
    measure(&members, options, |root| remove(root, &delete_request("/bulk/", "/bulk0"), keys))
}

fn fill(members: &Members, keys: usize, lease: i64) -> Result<(), Error> {
    let (root, mut calls) = (members.root(members.leader()?)?, VecDeque::new());
    let put = |number| RequestOpKind::RequestPut(PutRequest { lease, ..put_request(&key(number), "value") });

    for first in (0..keys).step_by(TXN_KEYS) {
        calls.push_back(root.begin(&txn_request((first..keys.min(first + TXN_KEYS)).map(put)), true)?);
        if calls.len() == OPEN_TXNS {
            first_response::<TxnResponse>(&calls.pop_front().expect("a call"))?;
        }
    }
    calls.iter().try_for_each(|call| first_response::<TxnResponse>(call).map(drop))?;

    wait_until_idle(&members.pids())
}

/// Makes a call that removes all keys. After a timeout, the server still does the work, so this waits until the last key is gone.
fn remove(root: &Root, request: &impl ApiRequest, keys: usize) -> Result<(), Error> {
    let (begun, result) = (Instant::now(), root.call(request).map(drop));
    while result.is_err() && begun.elapsed() < WAIT_MAX {
        if root.call(&range_request(&key(keys - 1), "")).is_ok_and(|response| response.count == 0) {
            return Ok(());
        }
        sleep(Duration::from_millis(100));
    }
    result
}

fn measure<T>(
    members: &Members,
    options: &Options,
    work: impl FnOnce(&Root) -> Result<T, Error>,
) -> Result<Vec<String>, Error> {
    let workers = Workers::start(members, options, &[])?;
    sleep(LEAD_TIME);

    let root = members.root(members.leader()?)?;
    let waits = probes::during(members, || work(&root))?;

    let mut cells = vec![number(Some(waits.work.as_secs_f64()), 1)];
    cells.extend(waits.longest.map(|wait| number(Some(wait.as_secs_f64() * 1e3), 0)));
    cells.extend([waits.failures.to_string(), problems(&workers.finish())]);
    Ok(cells)
}
