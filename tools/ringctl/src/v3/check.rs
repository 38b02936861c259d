//! `check`: measures the performance and the memory usage of a cluster. It only begins if there are no keys with its
//! prefix, and deletes its own keys at the end.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use indicatif::ProgressBar;
use ringd_messages::v3::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeadOnly, Method, PutRequest, PutResponse,
    RangeRequest, RangeResponse,
};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep_until};

use super::error::{V3Error, V3Exit, V3Result};
use super::keys::prefix_end;
use super::rpc::{RpcClient, revision_of};
use crate::command::AsyncInvocation;
use crate::{output, terminal};

/// Time limit for each call after the check: deleting the keys, compaction and defragmentation.
const CLEANING_LIMIT: Duration = Duration::from_secs(30);
const PERF_SECONDS: u64 = 60;
/// `check perf` fails if the slowest write, or the standard deviation of the durations, exceeds these seconds.
const SLOWEST_MAX: f64 = 0.5;
const DEVIATION_MAX: f64 = 0.1;
/// The throughput of `check perf` must exceed this share of the load's writes per second.
const SHARE_MIN: f64 = 0.9;

/// The loads `s`, `m`, `l` and `xl`. [`PERF`] has writes per second and clients, [`DATA_SCALE`] has keys and clients.
const PERF: [(u64, usize); 4] = [(150, 50), (1000, 200), (8000, 500), (15_000, 1000)];
const DATA_SCALE: [(u64, usize); 4] = [(10_000, 50), (100_000, 200), (1_000_000, 500), (3_000_000, 1000)];

/// The load in `--load`.
fn load(call: &AsyncInvocation, loads: [(u64, usize); 4]) -> Result<(u64, usize), V3Error> {
    let at = match call.flags.given("load").unwrap_or("s") {
        "s" | "small" => 0,
        "m" | "medium" => 1,
        "l" | "large" => 2,
        "xl" | "xLarge" => 3,
        other => return Err(V3Error::new(V3Exit::BadFeature, format!("unknown load option {other}"))),
    };
    Ok(loads[at])
}

/// Writes the keys of a check.
struct LoadTest {
    client: RpcClient,
    prefix: String,
    key_bytes: usize,
    value_bytes: usize,
}

#[derive(Default)]
struct LoadResult {
    /// Seconds that each write took.
    durations: RefCell<Vec<f64>>,
    errors: RefCell<Vec<String>>,
}

impl LoadTest {
    async fn new(
        call: &AsyncInvocation,
        default_prefix: &str,
        key_bytes: usize,
        value_bytes: usize,
    ) -> Result<LoadTest, V3Error> {
        let prefix = call.flags.text("prefix").unwrap_or(default_prefix).to_owned();
        let client = call.client().await?;
        let (key, range_end) = (prefix.clone().into_bytes(), prefix_end(prefix.as_bytes()));
        let request = RangeRequest { key, range_end, limit: 1, ..RangeRequest::default() };
        let found: RangeResponse = client.call(Method::Range, &request).await?;
        if !found.kvs.is_empty() {
            let remedy = format!("Delete with ringctl del --prefix {prefix} first");
            return Err(V3Error::new(V3Exit::InvalidInput, format!("prefix {prefix:?} has keys. {remedy}")));
        }
        Ok(LoadTest { client, prefix, key_bytes, value_bytes })
    }

    /// Writes keys with `clients` connections. `due` returns the start time of a write, or `None` after the last one.
    async fn run(
        &self,
        clients: usize,
        bar: &ProgressBar,
        due: impl Fn(u64) -> Option<Instant> + 'static,
    ) -> LoadResult {
        let (next, result, due) = (Rc::new(Cell::new(0)), Rc::new(LoadResult::default()), Rc::new(due));
        let endpoints = &self.client.settings().endpoints;
        let writers: Vec<_> = (0..clients)
            .map(|_| {
                let client = self.client.with_endpoints(endpoints.clone());
                let (next, result, due, bar) = (next.clone(), result.clone(), due.clone(), bar.clone());
                let (prefix, key_bytes, value) = (self.prefix.clone(), self.key_bytes, vec![0; self.value_bytes]);
                spawn_local(async move {
                    while let Some(begin) = due(next.get()) {
                        let key = format!("{prefix}{:0key_bytes$}", next.replace(next.get() + 1));
                        sleep_until(begin).await;
                        let request =
                            PutRequest { key: key.into_bytes(), value: value.clone(), ..PutRequest::default() };
                        let begun = Instant::now();
                        match client.call::<PutResponse>(Method::Put, &request).await {
                            Ok(_) => result.durations.borrow_mut().push(begun.elapsed().as_secs_f64()),
                            Err(error) => result.errors.borrow_mut().push(error.to_string()),
                        }
                        bar.inc(1);
                    }
                })
            })
            .collect();

        for writer in writers {
            if let Err(error) = writer.await {
                result.errors.borrow_mut().push(error.to_string());
            }
        }
        Rc::into_inner(result).expect("all writers have ended")
    }

    /// Deletes the keys, then compacts and defragments if flags request it.
    async fn clean(&self, call: &AsyncInvocation) -> V3Result {
        let (key, range_end) = (self.prefix.clone().into_bytes(), prefix_end(self.prefix.as_bytes()));
        let client = self.client.with_timeout(CLEANING_LIMIT);
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        let deleted: DeleteRangeResponse = client.call(Method::DeleteRange, &request).await?;
        if call.flags.is_set("auto-compact") {
            let revision = revision_of(&deleted.header);
            output::println(&format!("Compacting with revision {revision}"));
            let _: HeadOnly = client.call(Method::Compact, &CompactionRequest { revision, physical: true }).await?;
            output::println(&format!("Compacted with revision {revision}"));
        }
        if call.flags.is_set("auto-defrag") {
            for endpoint in &client.settings().endpoints {
                output::println(&format!("Defragmenting {:?}", endpoint.name));
                let _: HeadOnly = client.with_endpoints(vec![endpoint.clone()]).call(Method::Defragment, &()).await?;
                output::println(&format!("Defragmented {:?}", endpoint.name));
            }
        }
        Ok(())
    }
}

/// Prints the errors. Returns whether there are any.
fn print_errors(result: &LoadResult) -> bool {
    let mut errors = result.errors.borrow().clone();
    errors.sort_unstable();
    if !errors.is_empty() {
        output::print("FAIL: too many errors\n");
    }
    for same in errors.chunk_by(|one, next| one == next) {
        output::println(&format!("FAIL: ERROR({}) -> {}", same[0], same.len()));
    }
    !errors.is_empty()
}

pub async fn perf(call: &AsyncInvocation) -> V3Result {
    let (rate, clients) = load(call, PERF)?;
    let test = LoadTest::new(call, "/etcdctl-check-perf/", 256, 1024).await?;

    let begun = Instant::now();
    let total = rate * PERF_SECONDS;
    let bar = terminal::progress(total, "writes", false);
    let due = move |count| (count < total).then(|| begun + Duration::from_secs_f64(count as f64 / rate as f64));
    let result = test.run(clients, &bar, due).await;
    let seconds = begun.elapsed().as_secs_f64();
    bar.finish_and_clear();

    test.clean(call).await?;

    let durations = result.durations.borrow();
    let count = durations.len().max(1) as f64;
    let mean = durations.iter().sum::<f64>() / count;
    let deviation = (durations.iter().map(|one| (one - mean).powi(2)).sum::<f64>() / count).sqrt();
    let slowest = durations.iter().copied().fold(0.0, f64::max);
    let throughput = durations.len() as f64 / seconds;

    let has_errors = print_errors(&result);
    let verdicts = [
        (
            throughput / rate as f64 > SHARE_MIN,
            format!("PASS: Throughput is {} writes/s", throughput.ceil()),
            format!("FAIL: Throughput too low: {} writes/s", throughput.ceil()),
        ),
        (
            slowest <= SLOWEST_MAX,
            format!("PASS: Slowest request took {slowest:.6}s"),
            format!("Slowest request took too long: {slowest:.6}s"),
        ),
        (
            deviation <= DEVIATION_MAX,
            format!("PASS: Stddev is {deviation:.6}s"),
            format!("Stddev too high: {deviation:.6}s"),
        ),
    ];
    for (is_good, good, bad) in &verdicts {
        output::println(if *is_good { good } else { bad });
    }

    let is_good = !has_errors && verdicts.iter().all(|verdict| verdict.0);
    output::print(if is_good { "PASS\n" } else { "FAIL\n" });
    if is_good { Ok(()) } else { Err(V3Error::printed(V3Exit::Error)) }
}

/// The memory usage of the first endpoint in bytes.
fn resident_bytes(client: &RpcClient) -> Result<f64, V3Error> {
    const NAME: &str = "process_resident_memory_bytes ";
    let endpoint = client.settings().endpoints[0].url.clone();
    let mut plain = client.settings().http_client();
    let unknown = |why: String| V3Error::general(format!("could not read {}: {why}", NAME.trim_end()));
    let (_, page) = plain.fetch(&endpoint, "/metrics").map_err(|error| unknown(error.to_string()))?;
    let page = String::from_utf8_lossy(&page);
    let value = page.lines().find_map(|line| line.strip_prefix(NAME)?.trim().parse().ok());
    value.ok_or_else(|| unknown("the server does not report it".to_owned()))
}

pub async fn data_scale(call: &AsyncInvocation) -> V3Result {
    let (total, clients) = load(call, DATA_SCALE)?;
    let test = LoadTest::new(call, "/etcdctl-check-datascale/", 512, 512).await?;
    let before = resident_bytes(&test.client)?;
    output::print(&format!(
        "Start data scale check for work load [{total} key-value pairs, 1024 bytes per key-value, {clients} concurrent \
         clients].\n"
    ));
    let bar = terminal::progress(total, "keys", false);
    let begun = Instant::now();
    let result = test.run(clients, &bar, move |count| (count < total).then_some(begun)).await;
    bar.finish_and_clear();
    let after = resident_bytes(&test.client);
    test.clean(call).await?;
    if print_errors(&result) {
        return Err(V3Error::printed(V3Exit::Error));
    }
    let used = (after? - before) / f64::from(1 << 20);
    output::println(&format!("PASS: Approximate system memory used : {used:.2} MB."));
    Ok(())
}
