//! Command-line options.

use std::fmt;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::error::BenchError;
use crate::stream::CONNECT_TIMEOUT;

/// By default, Linux has about 28,000 ports for the connections to one server.
pub const MAX_CLIENTS: u64 = 20_000;
const MAX_STREAMS: u64 = 10_000;
/// Key names have 8 digits.
const MAX_KEYS: u64 = 100_000_000;
/// By default, ringd accepts request bodies of up to 10 MiB in the v2 API.
const MAX_VALUE_BYTES: u64 = 8 * 1024 * 1024;
pub const MAX_NODES: u64 = 5_000_000;
/// The default limit for the pods of a kubelet.
const MAX_PODS_PER_NODE: u64 = 110;
const MAX_WORKERS: u64 = 1_000_000;
const MAX_TTL_SECONDS: u64 = 86_400;
const MAX_SAMPLES: u64 = 125;
/// Maximum number of samples with `--quick`.
pub const QUICK_SAMPLES: usize = 30;

/// Measures the speed of etcd-compatible servers, and of disks that hold a write-ahead log
#[derive(Debug, Parser)]
#[command(name = "ringbench", version)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Write random keys with the v2 API, and measure requests per second and latency
    Put(LoadOptions),
    /// Read random keys with the v2 API, and measure requests per second and latency
    Get(LoadOptions),
    /// Measure an operation of the v3 API, with any number of streams on each connection
    V3(V3Options),
    /// Simulate the requests of a Kubernetes cluster, and measure their latency
    ///
    /// Three kube-apiservers renew the lease of each node every 10 seconds, update the status of each node every 5
    /// minutes, create, change and delete pods with their events, watch all kinds of objects except events, list pods,
    /// and compact the history. Requests begin at planned times, even if the server is slow, and latency counts from
    /// these times. The server must have no keys below /registry/. If it has other keys, the test doesn't compact.
    Kubernetes(KubernetesOptions),
    /// Simulate a fleet of workers, and measure whether they stay registered
    ///
    /// Each worker has its own connection, login and lease, a key with that lease, and five watches, and reconnects like
    /// a gRPC client. When all have registered, one more client writes to the watched keys. Stop or restart members
    /// meanwhile, to see how long the workers need to return. The test removes its keys and leases, also after Ctrl-C.
    ///
    /// The exit status is 1 if a lease was lost or had no renewal within its TTL, if an event is missing, or if a worker
    /// never registered or returned.
    Fleet(FleetOptions),
    /// Measure how long a disk needs to make appends to a write-ahead log durable
    ///
    /// The test creates a directory in DIR and removes it at the end. The files in it need about 450 MB by default, and
    /// 1.1 GB at most. The "floor" is the minimum time of a durable write: 4 KiB with O_DIRECT (if the file system
    /// supports it) and fdatasync. All other times are those of appends with several record sizes, numbers of records
    /// per sync, and write methods, to files that are zero-filled, recycled or only allocated.
    ///
    /// The output ends with a forecast for a single member, as `ringbench put` would measure it with 1 client, and with
    /// 256 clients and values of 1 KiB. A verdict says whether the disk is good enough for ringd and for etcd: 99 % of
    /// their syncs must take less than 10 ms, the disk must write 20 MB/s, no stall may last for 0.5 s, and all stalls
    /// may take 5 % of the time.
    Wal(WalBenchOptions),
    /// Compare results that were saved with --json, as a table and as a page with charts
    ///
    /// Results with the same command, settings and --label are rounds of one measurement. Without a label, the results of
    /// one file are. The table has the median and the range of the rounds, compares each measurement with the first one,
    /// and says when a difference is within the spread.
    Report(ReportOptions),
    /// Print the manual page in roff format
    Man,
}

#[derive(Clone, Debug, Args)]
pub struct WalBenchOptions {
    /// Existing directory on the disk to measure
    pub dir: PathBuf,
    /// Number of samples for each combination of append size, write method and kind of file, from 1 to 125
    #[arg(long, default_value_t = 50, value_parser = count(MAX_SAMPLES))]
    pub samples: usize,
    /// Limit the table to the way in which ringd writes (O_DIRECT and fdatasync in a zero-filled file), and to 30 samples
    #[arg(long)]
    pub quick: bool,
    /// Duration of the full load that precedes the other measurements, in seconds or with a unit: 30s, 45m; a long one
    /// finds rare stalls, and shows when burst credits end [default: 50ms for each sample]
    #[arg(long, value_parser = interval)]
    pub duration: Option<Duration>,
    /// Exit with status 3 if the disk is not good enough for this program
    #[arg(long, value_name = "PROGRAM")]
    pub require: Option<Program>,
    /// Name of this run in `ringbench report`; runs with the same label are rounds of one measurement
    #[arg(long, value_name = "TEXT")]
    pub label: Option<String>,
    /// Print the results as one JSON object instead of text
    #[arg(long)]
    pub json: bool,
}

#[derive(Clone, Debug, Args)]
pub struct ReportOptions {
    /// Files with one or more results each
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// Also write a page with the table and with charts, which needs no other file
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

/// A program for which a disk is judged.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Program {
    Ringd,
    Etcd,
}

impl Program {
    pub fn name(self) -> &'static str {
        match self {
            Program::Ringd => "ringd",
            Program::Etcd => "etcd",
        }
    }
}

#[derive(Clone, Debug, Args)]
pub struct LoadOptions {
    /// URLs of the members of one cluster, separated by commas: http://HOST:PORT or https://HOST:PORT; the connections are
    /// distributed among them
    #[arg(long, value_name = "URL,...", default_value = "http://127.0.0.1:2379", value_delimiter = ',')]
    pub target: Vec<TargetUrl>,
    /// Number of connections; each connection (v3: each stream) has one request at a time
    #[arg(long, default_value_t = 64, value_parser = count(MAX_CLIENTS))]
    pub clients: usize,
    /// Duration of the measurement in seconds, or with a unit: 500ms, 10s, 1m
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub duration: Duration,
    /// Duration of the load before the measurement, in seconds or with a unit: 500ms, 10s, 1m
    #[arg(long, default_value = "1s", value_parser = duration)]
    pub warmup: Duration,
    /// Size of each written value, in bytes or with a unit: 4KiB, 1MiB
    #[arg(long, default_value_t = 128, value_parser = value_size)]
    pub value_size: usize,
    /// Number of different keys; ignored by `v3 watch`, `v3 prefixes` and `v3 lease`
    #[arg(long, default_value_t = 10_000, value_parser = count(MAX_KEYS))]
    pub key_space: usize,
    /// Path below which the test writes and reads its keys
    #[arg(long, default_value = "/ringbench", value_parser = prefix)]
    pub prefix: String,
    /// Seed for the random choice of keys; the same seed chooses the same keys
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Name and password of the user that makes the requests
    #[arg(long, value_name = "NAME:PASSWORD", value_parser = user)]
    pub user: Option<String>,
    #[command(flatten)]
    pub tls: TlsFiles,
    /// Open a new connection for each request, with a full TLS handshake for https targets (not with `v3`)
    #[arg(long)]
    pub new_connections: bool,
    /// Plan this many requests per second for all connections together (`v3 watch` and `v3 prefixes`: writes), and count
    /// latencies from the planned times; by default, each connection sends its next request as soon as it has a response
    #[arg(long, value_name = "N", value_parser = rate)]
    pub rate: Option<f64>,
    /// Percentage of the requests of `put`, `v3 put` or `v3 txn` that read a random key instead
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=100))]
    pub read_percent: u8,
    /// Time without any response after which the requests of a connection count as timeouts
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = interval)]
    pub timeout: Duration,
    /// Don't write the keys before a test that reads them: `get`, `v3 get`, `v3 list`, `v3 txn` or one with --read-percent
    #[arg(long)]
    pub no_fill: bool,
    /// Delete the keys that this run has written, and revoke its leases, at the end or after Ctrl-C
    #[arg(long)]
    pub clean_up: bool,
    /// Poll for responses without sleeping; this occupies a CPU core, but the server spends no time on waking up ringbench
    #[arg(long)]
    pub spin: bool,
    /// Process ID of a server on this machine, to measure the CPU time that it spends on each request
    #[arg(long, value_name = "PID")]
    pub server_pid: Option<u32>,
    /// Keep writing when the server could exceed 80 % of its quota; a full quota makes the writes of all clients fail
    #[arg(long)]
    pub ignore_quota: bool,
    /// Name of this run in `ringbench report`; runs with the same label are rounds of one measurement
    #[arg(long, value_name = "TEXT")]
    pub label: Option<String>,
    /// Print the results as one JSON object instead of text
    #[arg(long)]
    pub json: bool,
}

#[derive(Clone, Debug, Args)]
pub struct TlsFiles {
    /// PEM file with the certificate authorities for https targets; without it, the system's authorities are used
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// PEM file with the client certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// PEM file with the private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct KubernetesOptions {
    /// URLs of the servers, separated by commas; the three simulated kube-apiservers are distributed among them
    #[arg(long, value_name = "URL,...", default_value = "http://127.0.0.1:2379", value_delimiter = ',')]
    pub target: Vec<TargetUrl>,
    /// Number of simulated Kubernetes nodes; with --find, the first number to try
    #[arg(long, value_name = "N", default_value_t = 5000, value_parser = count(MAX_NODES))]
    pub nodes: usize,
    /// Find the largest number of nodes, to within 10 %, at which no request fails, and the 99th percentiles of request
    /// latency and watch delay are below 100 ms
    #[arg(long)]
    pub find: bool,
    /// Duration of the measurement in seconds, or with a unit: 500ms, 10s, 5m; with --find, each measurement of the search
    /// takes at most 20s, and only the confirmation of the result takes this long
    #[arg(long, default_value = "5m", value_parser = duration)]
    pub duration: Duration,
    /// Duration of the load before each measurement, in seconds or with a unit: 500ms, 10s, 1m
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub warmup: Duration,
    /// Number of pods on each node
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = count(MAX_PODS_PER_NODE))]
    pub pods_per_node: usize,
    /// Time after which a pod is replaced by a new one, in seconds or with a unit: 10s, 60m
    #[arg(long, value_name = "TIME", default_value = "60m", value_parser = pod_lifetime)]
    pub pod_lifetime: Duration,
    /// Time between two compactions, in seconds or with a unit: 10s, 5m; each removes the revisions from before the
    /// previous compaction
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = interval)]
    pub compaction_interval: Duration,
    /// Restart a kube-apiserver in the middle of the measurement, so that it lists all leases, nodes and pods
    #[arg(long)]
    pub restart_apiserver: bool,
    /// Delete the objects and revoke the leases of the test, at the end or after Ctrl-C
    #[arg(long)]
    pub clean_up: bool,
    #[command(flatten)]
    pub tls: TlsFiles,
    /// Process ID of a server on this machine, to measure its CPU time, and to begin only when it has ended the background work
    /// for the created objects
    #[arg(long, value_name = "PID")]
    pub server_pid: Option<u32>,
    /// Keep writing when the server could exceed 80 % of its quota; a full quota makes the writes of all clients fail
    #[arg(long)]
    pub ignore_quota: bool,
    /// Name of this run in `ringbench report`; runs with the same label are rounds of one measurement
    #[arg(long, value_name = "TEXT")]
    pub label: Option<String>,
    /// Print the results as one JSON object instead of text
    #[arg(long)]
    pub json: bool,
}

#[derive(Clone, Debug, Args)]
pub struct FleetOptions {
    /// URLs of the members of one cluster, separated by commas; the workers are distributed among them
    #[arg(long, value_name = "URL,...", default_value = "http://127.0.0.1:2379", value_delimiter = ',')]
    pub target: Vec<TargetUrl>,
    /// Number of workers; all begin at the same time
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = count(MAX_WORKERS))]
    pub workers: usize,
    /// Duration of the measurement after all workers have registered, in seconds or with a unit: 500ms, 10s, 5m; Ctrl-C
    /// ends it earlier
    #[arg(long, default_value = "1m", value_parser = fleet_time)]
    pub duration: Duration,
    /// TTL of the leases in whole seconds, or with a unit: 10s, 1m; each lease is renewed after a third of it
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = ttl)]
    pub ttl: Duration,
    /// Writes per second to all watched keys together; 0 for none
    #[arg(long, value_name = "N", default_value_t = 10.0, value_parser = rate_or_zero)]
    pub rate: f64,
    /// Number of workers that watch the same five keys, and so the number of events for each write
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count(MAX_WORKERS))]
    pub group_size: usize,
    /// Time limit for each of: the registration of all workers, their return after the measurement, and the removal of
    /// their leases
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = fleet_time)]
    pub timeout: Duration,
    /// Path below which the test creates a new path for its keys
    #[arg(long, default_value = "/ringbench", value_parser = prefix)]
    pub prefix: String,
    /// Name and password with which each worker logs in; the user must be permitted to read and write below --prefix
    #[arg(long, value_name = "NAME:PASSWORD", value_parser = user)]
    pub user: Option<String>,
    #[command(flatten)]
    pub tls: TlsFiles,
    /// Keep writing when the server could exceed 80 % of its quota; a full quota makes the writes of all clients fail
    #[arg(long)]
    pub ignore_quota: bool,
    /// Name of this run in `ringbench report`; runs with the same label are rounds of one measurement
    #[arg(long, value_name = "TEXT")]
    pub label: Option<String>,
    /// Print the results as one JSON object instead of text, and each notice on standard error as a line of JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Clone, Debug, Args)]
pub struct V3Options {
    /// Operation to measure
    #[arg(value_name = "WORK")]
    pub operation: V3Operation,
    /// Number of streams on each connection; each stream has one request at a time
    #[arg(long, default_value_t = 1, value_parser = count(MAX_STREAMS))]
    pub streams: usize,
    /// Number of writes at a time for `prefixes`
    #[arg(long, default_value_t = 1, value_parser = count(MAX_STREAMS))]
    pub writers: usize,
    #[command(flatten)]
    pub load: LoadOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum V3Operation {
    /// Read random keys
    Get,
    /// Read all keys below --prefix with each request
    List,
    /// Write random keys
    Put,
    /// Write random keys in transactions like those of Kubernetes: put if the key exists, otherwise get
    Txn,
    /// Write one key that all streams watch, and count each event
    Watch,
    /// Let each stream watch its own key range, write to a random one of these ranges, and count each event
    Prefixes,
    /// Renew leases, one on each stream
    Lease,
}

impl V3Operation {
    pub fn name(self) -> &'static str {
        match self {
            V3Operation::Get => "v3 get",
            V3Operation::List => "v3 list",
            V3Operation::Put => "v3 put",
            V3Operation::Txn => "v3 txn",
            V3Operation::Watch => "v3 watch",
            V3Operation::Prefixes => "v3 prefixes",
            V3Operation::Lease => "v3 lease",
        }
    }
}

/// The URL of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetUrl {
    is_https: bool,
    host: String,
    port: u16,
}

impl TargetUrl {
    pub fn host_port(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    pub fn is_https(&self) -> bool {
        self.is_https
    }

    /// Returns the host name or the IP address, without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        self.host.trim_start_matches('[').trim_end_matches(']')
    }

    /// Resolves the host name. Of several addresses, selects the first one that accepts connections.
    pub fn address(&self) -> Result<SocketAddr, BenchError> {
        let unknown = |reason: String| BenchError::UnknownHost { host: self.host_port(), reason };
        let mut addresses = (self.host(), self.port).to_socket_addrs().map_err(|e| unknown(e.to_string()))?;
        let last = addresses.next_back().ok_or_else(|| unknown("the name has no address".into()))?;
        Ok(addresses.find(|address| TcpStream::connect_timeout(address, CONNECT_TIMEOUT).is_ok()).unwrap_or(last))
    }
}

impl fmt::Display for TargetUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}:{}", if self.is_https { "https" } else { "http" }, self.host, self.port)
    }
}

impl FromStr for TargetUrl {
    type Err = String;

    fn from_str(url: &str) -> Result<TargetUrl, String> {
        let (is_https, rest) = match (url.strip_prefix("http://"), url.strip_prefix("https://")) {
            (Some(rest), _) => (false, rest),
            (_, Some(rest)) => (true, rest),
            _ => return Err("must start with http:// or https://".into()),
        };
        let rest = rest.trim_end_matches('/');
        let (host, port) = rest.rsplit_once(':').ok_or("must have a port: http://HOST:PORT")?;
        let port = port.parse().map_err(|_| format!("{port:?} is not a port"))?;
        if host.is_empty() || host.contains(['/', '@', ' ']) {
            return Err(format!("{host:?} is not a host"));
        }
        Ok(TargetUrl { is_https, host: host.to_owned(), port })
    }
}

fn count(max: u64) -> impl Fn(&str) -> Result<usize, String> + Clone + Send + Sync + 'static {
    move |text| match text.parse::<u64>() {
        Ok(n) if (1..=max).contains(&n) => Ok(n as usize),
        _ => Err(format!("must be a number from 1 to {max}")),
    }
}

fn value_size(text: &str) -> Result<usize, String> {
    let bytes = ringd_input::parse_size(text).map_or_else(|_| text.to_owned(), |bytes| bytes.to_string());
    count(MAX_VALUE_BYTES)(&bytes)
}

/// Parses requests per second. The upper limit is more than ringbench's single thread can send.
fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if (0.1..=1e6).contains(&rate) => Ok(rate),
        _ => Err("must be a number from 0.1 to 1000000".into()),
    }
}

fn rate_or_zero(text: &str) -> Result<f64, String> {
    if text.parse() == Ok(0.0) { Ok(0.0) } else { rate(text).map_err(|problem| format!("{problem}, or 0")) }
}

fn user(text: &str) -> Result<String, String> {
    match text.split_once(':') {
        Some((name, _)) if !name.is_empty() => Ok(text.to_owned()),
        _ => Err("must be NAME:PASSWORD".into()),
    }
}

fn prefix(text: &str) -> Result<String, String> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"/-_.".contains(&b);
    let prefix = text.trim_end_matches('/');
    if !prefix.starts_with('/') || prefix.contains("//") || prefix.contains("/.") || !prefix.bytes().all(is_allowed) {
        return Err("must start with / and contain only letters, digits, `/`, `-`, `_` and `.`".into());
    }
    Ok(prefix.to_owned())
}

fn duration(text: &str) -> Result<Duration, String> {
    let unit_at = text.find(|c: char| !(c.is_ascii_digit() || c == '.')).unwrap_or(text.len());
    let unit = match &text[unit_at..] {
        "" | "s" => 1.0,
        "ms" => 1e-3,
        "m" => 60.0,
        unit => return Err(format!("unknown unit {unit:?}: use ms, s or m")),
    };
    let seconds: f64 = text[..unit_at].parse().map_err(|_| format!("{text:?} is not a duration"))?;
    Duration::try_from_secs_f64(seconds * unit).map_err(|e| e.to_string())
}

fn interval(text: &str) -> Result<Duration, String> {
    duration(text).and_then(|time| if time.is_zero() { Err("must not be zero".into()) } else { Ok(time) })
}

/// The limit keeps the sums of a fleet's times from overflowing.
fn fleet_time(text: &str) -> Result<Duration, String> {
    const MAX: Duration = Duration::from_secs(14 * 86_400);
    interval(text).and_then(|time| if time > MAX { Err("must be at most 14 days".into()) } else { Ok(time) })
}

fn ttl(text: &str) -> Result<Duration, String> {
    let is_valid = |time: &Duration| time.subsec_nanos() == 0 && (1..=MAX_TTL_SECONDS).contains(&time.as_secs());
    let problem = || format!("must be a whole number of seconds from 1 to {MAX_TTL_SECONDS}");
    duration(text).and_then(|time| Some(time).filter(is_valid).ok_or_else(problem))
}

/// Requires at least one second, because the writes that replace a pod must fit into its lifetime one after the other.
fn pod_lifetime(text: &str) -> Result<Duration, String> {
    let is_long = |time: &Duration| *time >= Duration::from_secs(1);
    duration(text).and_then(|time| Some(time).filter(is_long).ok_or_else(|| "must be at least one second".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_definition_is_valid() {
        use clap::CommandFactory;
        Cli::command().debug_assert();
    }

    #[test]
    fn target_urls_are_parsed() {
        assert_eq!("http://h:80/".parse::<TargetUrl>().map(|t| t.to_string()), Ok("http://h:80".into()));
        assert_eq!("http://[::1]:80".parse::<TargetUrl>().map(|t| t.host_port()), Ok("[::1]:80".into()));
        assert_eq!("https://h:80".parse::<TargetUrl>().map(|t| t.to_string()), Ok("https://h:80".into()));
        for invalid in ["h:80", "ftp://h:80", "http://h", "http://:80", "http://h:x", "http://a/b:80"] {
            assert!(invalid.parse::<TargetUrl>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn option_values_are_parsed() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("1.5"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        assert!(duration("1h").is_err() && duration("").is_err() && duration("-1s").is_err());
        assert_eq!(prefix("/a/b/"), Ok("/a/b".into()));
        assert!(interval("0").is_err() && pod_lifetime("999ms").is_err() && pod_lifetime("1s").is_ok());
        assert!(ttl("1m").is_ok() && ttl("0").is_err() && ttl("1500ms").is_err() && fleet_time("99999m").is_err());
        assert!(rate_or_zero("0").is_ok() && rate_or_zero("0.01").is_err() && rate_or_zero("nan").is_err());
        assert!(user("u:p:q").is_ok() && user("u").is_err() && user(":p").is_err());
        assert!(prefix("a").is_err() && prefix("/a b").is_err() && prefix("/a/../b").is_err());
    }
}
