//! The calls that accompany a load.

use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use ringd_testkit::bench::Error;
use ringd_testkit::bench::cluster::{process_figure, request};
use serde_json::Value;

pub const CALL_LIMIT: Duration = Duration::from_secs(60);
/// The time between two measurements of the memory.
const MEMORY_PERIOD: Duration = Duration::from_millis(20);

/// After each `period`, the current revision is compacted if at least `writes` have followed the last compaction.
#[derive(Clone, Copy)]
pub struct Compactions {
    pub period: Duration,
    pub writes: u64,
}

/// Runs a load. Also returns the peak memory of the largest process in MiB.
pub fn with_compactions<T>(
    address: SocketAddr,
    pids: &[u32],
    rule: Compactions,
    load: impl FnOnce() -> Result<T, Error>,
) -> Result<(T, f64), Error> {
    thread::scope(|scope| {
        let ((compacting, compactions_end), (sampling, samples_end)) = (mpsc::channel(), mpsc::channel());
        let compactions = scope.spawn(move || compact_regularly(address, rule, &compactions_end));
        let peak = scope.spawn(move || peak_kib(pids, &samples_end));
        let result = load();
        drop((compacting, sampling));

        compactions.join().expect("the thread doesn't panic")?;
        Ok((result?, peak.join().expect("the thread doesn't panic")? / 1024.0))
    })
}

/// Calls the v3 API.
fn call(address: SocketAddr, path: &str, message: &str) -> Result<Value, Error> {
    let (status, body) = request(address, "POST", path, message, CALL_LIMIT)?;
    // The body may be a single chunk.
    match body.find('{').zip(body.rfind('}')) {
        Some((start, end)) if status == 200 => Ok(serde_json::from_str(&body[start..=end])?),
        _ => Err(format!("{path}: {status} {body}").into()),
    }
}

/// Makes ringd write a snapshot, so that a start reads no value from the log.
pub fn save_all(address: SocketAddr) -> Result<(), Error> {
    call(address, "/v3/maintenance/defragment", "{}").map(drop)
}

pub fn status(address: SocketAddr) -> Result<Value, Error> {
    call(address, "/v3/maintenance/status", "{}")
}

pub fn revision(address: SocketAddr) -> Result<u64, Error> {
    Ok(status(address)?["header"]["revision"].as_str().ok_or("no revision")?.parse()?)
}

/// Waits for `time`. Returns false as soon as the sender of `end` is dropped.
fn continues_after(time: Duration, end: &Receiver<()>) -> bool {
    end.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
}

fn compact_regularly(address: SocketAddr, rule: Compactions, end: &Receiver<()>) -> Result<(), Error> {
    let (mut due, mut compacted) = (Instant::now() + rule.period, 0);
    while continues_after(due.saturating_duration_since(Instant::now()), end) {
        let revision = revision(address)?;
        if revision >= compacted + rule.writes {
            call(address, "/v3/kv/compaction", &format!(r#"{{"revision":{revision}}}"#))?;
            compacted = revision;
        }
        due += rule.period;
    }
    Ok(())
}

/// The highest resident memory of any of these processes. It includes mapped files, in which etcd has its values.
fn peak_kib(pids: &[u32], end: &Receiver<()>) -> Result<f64, Error> {
    let mut peak = 0.0_f64;
    while continues_after(MEMORY_PERIOD, end) {
        for pid in pids {
            peak = peak.max(process_figure(*pid, "status", "VmRSS:")?);
        }
    }
    Ok(peak)
}
