//! Stops the writes of a load before they fill the server's quota or memory, which would make all other clients' writes fail.
//!
//! Polling alone would be too late for a small quota. So each reading of the server's size gives the load a budget, which is safe
//! even if no further reading succeeds. A thread renews the budget, and the load never waits for that thread.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use ringd_input::terminal;
use ringd_messages::v3::{Method, StatusResponse};

use crate::direct::Direct;
use crate::error::BenchError;
use crate::stream::CONNECT_TIMEOUT;
use crate::target::Target;

/// The share of a limit up to which a load writes. The rest remains for other clients.
const SHARE_MAX: f64 = 0.8;
/// What a server stores for a version, beside its key and value.
const VERSION_BYTES: u64 = 150;
/// etcd's pages can be half empty.
const GROWTH_PER_BYTE: f64 = 2.0;
/// Of a larger version, ringd needs only this much in memory.
const FIXED_MEMORY_BYTES: f64 = 350.0;
/// etcd reports its quota in `Status` only from version 3.6.
const DEFAULT_QUOTA_BYTES: f64 = (2_u64 << 30) as f64;

/// etcd's size has a write only after the next commit, which follows every 100 ms by default.
const COMMIT_WAIT: Duration = Duration::from_millis(200);
/// A reading disturbs the server. It follows after this part of the budget, or after this time, because others also write.
const PARTS_PER_BUDGET: u64 = 16;
const READING_INTERVAL: Duration = Duration::from_secs(30);
/// A member that hangs must not delay the readings of the others for long.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The use of one limit of a server.
#[derive(Clone, Debug, PartialEq)]
struct Usage {
    name: &'static str,
    used: f64,
    limit: f64,
    /// By how much a written byte can raise `used`.
    growth: f64,
}

impl Usage {
    fn budget(&self) -> u64 {
        ((self.limit * SHARE_MAX - self.used) / self.growth) as u64
    }
}

/// All counts are costs of writes, in bytes since the start.
struct Shared {
    /// The writes that have ended.
    settled: AtomicU64,
    allowed: AtomicU64,
    tightest: Mutex<Usage>,
}

/// The default permits all writes.
#[derive(Default)]
pub struct QuotaGuard {
    begun: u64,
    shared: Option<Arc<Shared>>,
}

/// The cost of a write with this many bytes of keys and values.
pub fn cost(bytes: usize) -> u64 {
    bytes as u64 + VERSION_BYTES
}

impl QuotaGuard {
    /// `usual_cost` is that of the load's small writes.
    pub fn start(targets: &[Target], is_ignored: bool, usual_cost: u64) -> Self {
        if is_ignored {
            return Self::default();
        }

        // Another run may have just ended.
        std::thread::sleep(COMMIT_WAIT);

        let (sources, sizes): (Vec<_>, Vec<_>) = targets.iter().filter_map(Source::find).unzip();
        let reader = Reader { sources, usual_cost };
        let Some(usage) = reader.tightest(sizes.into_iter().map(Some)) else {
            terminal::report(
                "ringbench: the server reports no quota, so nothing keeps the test from filling the server",
            );
            return Self::default();
        };
        let shared = Arc::new(Shared { settled: 0.into(), allowed: usage.budget().into(), tightest: usage.into() });

        let weak = Arc::downgrade(&shared);
        std::thread::spawn(move || reader.renew_budget(&weak));
        Self { begun: 0, shared: Some(shared) }
    }

    /// Must succeed before a write is sent.
    pub fn reserve(&mut self, cost: u64) -> Result<(), BenchError> {
        let Some(shared) = self.shared.as_ref().filter(|_| cost > 0) else { return Ok(()) };
        if self.begun + cost <= shared.allowed.load(Ordering::Relaxed) {
            self.begun += cost;
            return Ok(());
        }

        let Usage { name, used, limit, .. } = *shared.tightest.lock().expect("no thread panics with the lock");
        let [used, limit] = [used, limit].map(|bytes| bytes / f64::from(1 << 20));
        let percent = SHARE_MAX * 100.0;
        let usage = format!(
            "further writes could exceed {percent} % of its {name} of {limit:.1} MiB (last seen: {used:.1} MiB)"
        );
        Err(BenchError::QuotaAlmostFull { usage })
    }

    /// Notes that a write has ended. One that the server has answered with an error costs nothing. If it takes effect nevertheless, as
    /// after a timeout in the server, the next reading has it.
    pub fn settle(&mut self, cost: u64, is_rejected: bool) {
        match self.shared.as_ref().filter(|_| cost > 0) {
            Some(_) if is_rejected => self.begun -= cost,
            Some(shared) => _ = shared.settled.fetch_add(cost, Ordering::Relaxed),
            None => {}
        }
    }
}

/// A target that reports its sizes.
struct Source {
    target: Target,
    read: fn(&Target, Duration) -> Option<Sizes>,
    first_file: f64,
}

impl Source {
    fn find(target: &Target) -> Option<(Self, Sizes)> {
        [read_metrics, read_status].into_iter().find_map(|read| {
            let sizes = read(target, CONNECT_TIMEOUT)?;
            Some((Self { target: target.clone(), read, first_file: sizes.file }, sizes))
        })
    }
}

struct Reader {
    sources: Vec<Source>,
    usual_cost: u64,
}

impl Reader {
    /// Runs until the guard is dropped.
    fn renew_budget(&self, shared: &Weak<Shared>) {
        let (mut read_at, mut settled_at_reading) = (Instant::now(), 0);
        while let Some(shared) = shared.upgrade() {
            let settled = shared.settled.load(Ordering::Relaxed);
            std::thread::sleep(COMMIT_WAIT);

            let budget = shared.allowed.load(Ordering::Relaxed) - settled_at_reading;
            let spent = shared.settled.load(Ordering::Relaxed) - settled_at_reading;
            if (spent > budget / PARTS_PER_BUDGET || read_at.elapsed() >= READING_INTERVAL)
                && let Some(usage) =
                    self.tightest(self.sources.iter().map(|source| (source.read)(&source.target, RENEWAL_TIMEOUT)))
            {
                (read_at, settled_at_reading) = (Instant::now(), settled);
                shared.allowed.store(settled.saturating_add(usage.budget()), Ordering::Relaxed);
                *shared.tightest.lock().expect("no thread panics with the lock") = usage;
            }
        }
    }

    /// The limit with the smallest budget. `readings` has an element for each source.
    fn tightest(&self, readings: impl Iterator<Item = Option<Sizes>>) -> Option<Usage> {
        let sources = self.sources.iter().zip(readings);
        let usages = sources.filter_map(|(source, sizes)| Some(sizes?.usages(source.first_file, self.usual_cost)));
        usages.flatten().min_by_key(Usage::budget)
    }
}

/// What a server reports, in bytes. A limit that isn't positive is off.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Sizes {
    file: f64,
    in_use: f64,
    quota: f64,
    memory: f64,
    memory_quota: f64,
}

impl Sizes {
    fn usages(self, first_file: f64, usual_cost: u64) -> [Usage; 2] {
        // etcd's quota counts the whole file. But as long as the file doesn't grow, the writes go to its free pages.
        let used = if self.file > first_file { self.file } else { self.in_use };
        let in_memory = (FIXED_MEMORY_BYTES / usual_cost as f64).min(1.0);
        let limit = |limit: f64| if limit > 0.0 { limit } else { f64::INFINITY };
        [
            Usage { name: "quota", used, limit: limit(self.quota), growth: GROWTH_PER_BYTE },
            Usage {
                name: "memory for keys",
                used: self.memory,
                limit: limit(self.memory_quota),
                growth: GROWTH_PER_BYTE * in_memory,
            },
        ]
    }
}

/// The metrics need no login, and every version of etcd has its quota there.
fn read_metrics(target: &Target, timeout: Duration) -> Option<Sizes> {
    let (_, page) = target.client(None, timeout).fetch(&target.endpoint, "/metrics").ok()?;
    parse_metrics(str::from_utf8(&page).ok()?)
}

fn parse_metrics(page: &str) -> Option<Sizes> {
    let gauge = |name: &str| page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    Some(Sizes {
        file: gauge("etcd_mvcc_db_total_size_in_bytes")?,
        in_use: gauge("etcd_mvcc_db_total_size_in_use_in_bytes")?,
        quota: gauge("etcd_server_quota_backend_bytes")?,
        memory: gauge("ringd_memory_fixed_bytes").unwrap_or(0.0),
        memory_quota: gauge("ringd_memory_quota_bytes").unwrap_or(0.0),
    })
}

/// For an address that only serves gRPC.
fn read_status(target: &Target, _: Duration) -> Option<Sizes> {
    let status: StatusResponse = Direct::open(target, None).ok()?.call(Method::Status, &()).ok()?;
    let quota = if status.db_size_quota == 0 { DEFAULT_QUOTA_BYTES } else { status.db_size_quota as f64 };
    Some(Sizes { file: status.db_size as f64, in_use: status.db_size_in_use as f64, quota, ..Sizes::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    impl QuotaGuard {
        /// A guard whose budget is never renewed.
        pub fn with_budget(bytes: u64) -> Self {
            let tightest = Mutex::new(Usage { name: "quota", used: 0.0, limit: bytes as f64, growth: 1.0 });
            Self { begun: 0, shared: Some(Arc::new(Shared { settled: 0.into(), allowed: bytes.into(), tightest })) }
        }
    }

    fn budget(sizes: Sizes, first_file: f64, usual_cost: u64) -> u64 {
        sizes.usages(first_file, usual_cost).iter().map(Usage::budget).min().expect("two limits")
    }

    #[test]
    fn the_free_pages_of_etcd_count_as_room_until_its_file_grows() {
        let page = "etcd_mvcc_db_total_size_in_bytes 9e+08\netcd_mvcc_db_total_size_in_use_in_bytes 2e+08\n\
                    # TYPE etcd_server_quota_backend_bytes gauge\netcd_server_quota_backend_bytes 1e+09\n";
        let sizes = parse_metrics(page).expect("all gauges");
        assert_eq!([9e8, 8e8].map(|first_file| budget(sizes, first_file, 100)), [300_000_000, 0]);
    }

    #[test]
    fn long_values_hardly_count_for_the_memory() {
        let sizes = Sizes { quota: -1.0, memory: 1e6, memory_quota: 1e7, ..Sizes::default() };
        assert_eq!([350, 5600].map(|cost| budget(sizes, 0.0, cost) / cost), [10_000, 10_000]);
        assert!(budget(Sizes::default(), 0.0, 1 << 23) > 1 << 60);
    }
}
