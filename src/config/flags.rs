//! The table of all flags with their defaults and descriptions. Help, manual page and `settings.md` are generated from it.
//!
//! The table has all flags of etcd 3.4 to 3.7, so that unit files and scripts for etcd work. A flag that protects data
//! or access is implemented or rejected, but never ignored.

use std::borrow::Cow;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use ringd_input::visible;

/// The default of `--initial-cluster-token`.
pub(crate) const DEFAULT_TOKEN: &str = "etcd-cluster";

/// The syntax of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagKind {
    /// Text, such as a list. White space and quotes around the text are removed.
    Text,
    /// Text that is used exactly as it was given: a name, a path, a token. See [`ringd_input::flaw`].
    Exact,
    /// Go's `ParseBool`. A flag without a value is true.
    Bool,
    /// Go's `ParseUint` with base 0.
    Uint,
    /// Go's `ParseInt` with base 0.
    Int,
    /// Like `Uint`, or a number of bytes with a unit. See [`ringd_input::parse_size`].
    Size,
    /// Like `Int`, or a number of bytes with a unit.
    SignedSize,
    /// Go's `ParseDuration`.
    Duration,
    /// URLs in the form `scheme://host:port` or of socket files, separated by commas.
    Urls,
    Choice(&'static [&'static str]),
}

/// Whether ringd implements a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagStatus {
    Effective,
    /// The flag is accepted. A value other than the default is logged with this reason.
    NoEffect(&'static str),
    /// The flag is an older name of another flag, whose name is given here.
    Renamed(&'static str),
}

/// Headings of the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagGroup {
    Member,
    Clustering,
    Security,
    Auth,
    Observing,
    Proxy,
    Tuning,
    Tracing,
    Renamed,
    Unsafe,
    /// Flags that etcd doesn't have.
    Ringd,
    About,
}

impl FlagGroup {
    pub const fn heading(self) -> &'static str {
        match self {
            Self::Member => "Member",
            Self::Clustering => "Clustering",
            Self::Security => "Security",
            Self::Auth => "Auth",
            Self::Observing => "Profiling, monitoring, logging",
            Self::Proxy => "v2 proxy",
            Self::Tuning => "Tuning and diagnostics of etcd",
            Self::Tracing => "Distributed tracing",
            Self::Renamed => "Older names",
            Self::Unsafe => "Unsafe and deprecated",
            Self::Ringd => "ringd only",
            Self::About => "About",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// Without dashes.
    pub name: &'static str,
    pub kind: FlagKind,
    /// Empty if there is no default.
    pub default: &'static str,
    pub group: FlagGroup,
    pub status: FlagStatus,
    /// Whole sentences. Empty for renamed flags.
    pub help: &'static str,
}

impl Flag {
    pub fn description(&self) -> Cow<'static, str> {
        match self.status {
            FlagStatus::Renamed(new) => Cow::Owned(format!("Older name of --{new}.")),
            _ => Cow::Borrowed(self.help),
        }
    }

    /// The environment variable for this flag: `ETCD_A_B` for `a-b`, `RINGD_A_B` for `ringd-a-b`. Flags of the group `About`
    /// have none, except `config-file`.
    pub fn variable(&self) -> Option<String> {
        if self.group == FlagGroup::About && self.name != "config-file" {
            return None;
        }
        let is_own = self.group == FlagGroup::Ringd;
        Some(if is_own { upper_snake(self.name) } else { etcd_variable(self.name) })
    }
}

/// The origin of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingSource {
    Flag,
    Variable,
    /// A line of the configuration file.
    File(u64),
    /// `RINGD_DEFAULT_HOST`, from which URLs are derived.
    DefaultHost,
}

/// The given value of a flag, as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Name of the flag without dashes.
    pub name: &'static str,
    pub value: String,
    pub source: SettingSource,
}

fn upper_snake(name: &str) -> String {
    name.to_ascii_uppercase().replace('-', "_")
}

#[must_use]
pub fn etcd_variable(name: &str) -> String {
    format!("ETCD_{}", upper_snake(name))
}

/// Flags that etcd 3.4 ignores with a warning. Its help doesn't list them.
pub const IGNORED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];

/// etcd's warning for a flag of [`IGNORED`].
#[must_use]
pub fn ignored_text(name: &str) -> String {
    format!("flag \"-{name}\" is no longer supported - ignoring.")
}

#[must_use]
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// The value of a setting for logs, reports and pages that need no login, in which passwords are hidden.
#[must_use]
pub fn shown_value<'a>(name: &str, value: &'a str) -> Cow<'a, str> {
    match value.split_once(':') {
        _ if name.ends_with("-password") => "...".into(),
        Some((user, _)) if name == "discovery-user" => format!("{}:...", visible(user)).into(),
        _ => visible(value),
    }
}

/// Hides the passwords in a command line.
#[must_use]
pub fn shown_command_line(arguments: impl Iterator<Item = OsString>) -> Vec<Vec<u8>> {
    let has_secret = |name: &str| name.ends_with("-password") || name == "discovery-user";
    let mut previous = None;
    let hide = |argument: OsString| {
        let text = argument.to_string_lossy().into_owned();
        let name = text.trim_start_matches('-');
        match (previous.replace(name.to_owned()), name.split_once('=')) {
            (Some(flag), _) if has_secret(&flag) => shown_value(&flag, &text).into_owned().into(),
            (_, Some((name, value))) if has_secret(name) => format!("--{name}={}", shown_value(name, value)).into(),
            _ => argument.into_vec(),
        }
    };
    arguments.map(hide).collect()
}

const fn flag(
    name: &'static str,
    kind: FlagKind,
    default: &'static str,
    group: FlagGroup,
    status: FlagStatus,
    help: &'static str,
) -> Flag {
    Flag { name, kind, default, group, status, help }
}

use FlagGroup::{About, Auth, Clustering, Member, Observing, Proxy, Ringd, Security, Tracing, Tuning, Unsafe};
use FlagKind::{Bool, Choice, Duration, Exact, Int, SignedSize, Size, Text, Uint, Urls};
use FlagStatus::{Effective, NoEffect, Renamed};

const fn renamed(name: &'static str, kind: FlagKind, default: &'static str, new: &'static str) -> Flag {
    flag(name, kind, default, FlagGroup::Renamed, Renamed(new), "")
}

const NO_BBOLT: FlagStatus = NoEffect("ringd doesn't store data in bbolt");
const NO_DEFRAGMENTATION: FlagStatus = NoEffect("ringd frees space in the background, and serves clients meanwhile");
const NO_TRACES: FlagStatus =
    NoEffect("ringd doesn't export traces, but records the trace IDs of writes for `ringwal log`");
const ONE_REQUEST: FlagStatus = NoEffect("each request to the discovery service has its own connection");

/// Every flag, in the order of the help.
#[rustfmt::skip]
pub const FLAGS: &[Flag] = &[
    flag("name", Exact, "default", Member, Effective, "Name of this member. Every member of a cluster needs its own name."),
    flag("data-dir", Exact, "", Member, Effective, "Directory for the data of this member. The default is NAME.etcd in the working directory."),
    flag("wal-dir", Exact, "", Member, Effective, "Separate directory for the write-ahead log, for example on a faster disk."),
    flag("snapshot-count", Uint, "100000", Member, Effective, "Number of log entries after which this member writes its next snapshot. From 10000 on, the count causes at most one large snapshot in two seconds."),
    flag("snapshot-catchup-entries", Uint, "5000", Member, Effective, "Number of log entries that stay available after a snapshot, so that a slow follower can catch up without the snapshot."),
    flag("heartbeat-interval", Uint, "100", Member, Effective, "Interval between two heartbeats of the leader, in milliseconds."),
    flag("election-timeout", Uint, "1000", Member, Effective, "Time without a heartbeat after which a follower starts an election, in milliseconds: at least 5 heartbeat intervals, at most 50000."),
    flag("initial-election-tick-advance", Bool, "true", Member, NoEffect("ringd shortens only the first timeout of a new cluster and of a single member"), "Shorten the first election timeout after a start."),
    flag("listen-peer-urls", Urls, "http://localhost:2380", Member, Effective, "URLs on which this member accepts connections of other members."),
    flag("listen-client-urls", Urls, "http://localhost:2379", Member, Effective, "URLs on which this member accepts clients of the v2 and v3 APIs."),
    flag("listen-client-http-urls", Urls, "", Member, Effective, "Further URLs on which this member accepts clients of the v2 and v3 APIs. Unlike etcd, ringd serves both HTTP and gRPC on all client URLs."),
    flag("max-snapshots", Uint, "2", Member, Effective, "Number of snapshots to keep. 0 keeps all snapshots, and all log entries since the first snapshot. A full disk reduces the number."),
    flag("max-wals", Uint, "5", Member, NoEffect("ringd reuses or removes a log file as soon as neither a snapshot nor the key history needs it"), "Number of log files to keep."),
    flag("quota-backend-bytes", SignedSize, "0", Member, Effective, "Maximum size of all keys and values of the v2 and v3 APIs, including their overhead. Above this size, writes that add data are rejected. 0 means 2 GiB, and a negative number means no limit."),
    flag("max-txn-ops", Uint, "128", Member, Effective, "Maximum number of comparisons in a v3 transaction, and of operations in each of its branches."),
    flag("max-request-bytes", Size, "1572864", Member, Effective, "Maximum size of a v3 request. Values above 60MiB mean 60MiB. If this flag is given, the limit also applies to v2 requests."),
    flag("max-concurrent-streams", Uint, "4294967295", Member, Effective, "Maximum number of open gRPC calls per connection."),
    flag("grpc-keepalive-min-time", Duration, "5s", Member, Effective, "Minimum interval between two keepalive pings of a gRPC client. A client that sends them more often is disconnected."),
    flag("grpc-keepalive-interval", Duration, "2h", Member, Effective, "Send a keepalive ping to a gRPC client that was silent for this time."),
    flag("grpc-keepalive-timeout", Duration, "20s", Member, Effective, "Close a gRPC connection if a keepalive ping isn't answered within this time."),
    flag("socket-reuse-port", Bool, "false", Member, Effective, "Let several processes listen on the same port (SO_REUSEPORT)."),
    flag("socket-reuse-address", Bool, "false", Member, NoEffect("ringd always sets SO_REUSEADDR"), "Listen on a port while connections of an earlier process are still closing."),
    flag("raft-read-timeout", Duration, "5s", Member, NoEffect("ringd has its own timeouts for connections between members"), "Read timeout of connections between members."),
    flag("raft-write-timeout", Duration, "5s", Member, NoEffect("ringd has its own timeouts for connections between members"), "Write timeout of connections between members."),

    flag("initial-advertise-peer-urls", Urls, "http://localhost:2380", Clustering, Effective, "URLs under which other members reach this member. A member that joins a cluster or listens on 0.0.0.0 uses its URLs in --initial-cluster instead of the default."),
    flag("initial-cluster", Text, "", Clustering, Effective, "Members of the cluster at the first start, in the form NAME=PEER-URL,NAME=PEER-URL. The default is this member alone."),
    flag("initial-cluster-state", Choice(&["new", "existing", "auto"]), "new", Clustering, Effective, "What the first start does: 'new' founds a cluster with the members of --initial-cluster, 'existing' joins a running cluster, and 'auto' asks the other members which of the two applies."),
    flag("initial-cluster-token", Exact, DEFAULT_TOKEN, Clustering, Effective, "Token that keeps clusters apart whose members have the same names and URLs. All members of a cluster need the same token."),
    flag("advertise-client-urls", Urls, "http://localhost:2379", Clustering, Effective, "URLs under which clients reach this member. Required if --listen-client-urls is given as a flag or variable."),
    flag("discovery", Text, "", Clustering, Effective, "URL of the discovery token with which the members of a new cluster find each other: http://HOST[:PORT]/v2/keys/TOKEN on any server with etcd's v2 API."),
    flag("discovery-fallback", Choice(&["proxy", "exit"]), "proxy", Clustering, Effective, "What to do if --discovery finds a cluster that already has all of its members: 'proxy' starts a v2 proxy, 'exit' ends the process."),
    flag("discovery-proxy", Text, "", Clustering, Effective, "HTTP proxy for requests to the discovery service, as a URL or HOST:PORT."),
    flag("discovery-srv", Text, "", Clustering, Effective, "DNS domain whose SRV records list the members of the cluster at the first start."),
    flag("discovery-srv-name", Text, "", Clustering, Effective, "Suffix of the service name in the SRV records of --discovery-srv: _etcd-server-SUFFIX._tcp.DOMAIN."),
    flag("discovery-endpoints", Text, "", Clustering, Effective, "Endpoints of a running cluster with the v3 API through which the members of a new cluster find each other, as URLs or HOST:PORT, separated by commas."),
    flag("discovery-token", Exact, "", Clustering, Effective, "Name of the new cluster in the key space of --discovery-endpoints."),
    flag("discovery-dial-timeout", Duration, "2s", Clustering, Effective, "Timeout for connections to --discovery-endpoints."),
    flag("discovery-request-timeout", Duration, "5s", Clustering, Effective, "Timeout for requests to --discovery-endpoints."),
    flag("discovery-keepalive-time", Duration, "2s", Clustering, ONE_REQUEST, "Keepalive interval for connections to --discovery-endpoints."),
    flag("discovery-keepalive-timeout", Duration, "6s", Clustering, ONE_REQUEST, "Keepalive timeout for connections to --discovery-endpoints."),
    flag("discovery-insecure-transport", Bool, "true", Clustering, Effective, "Connect to --discovery-endpoints without TLS, unless a URL begins with https or another flag for TLS is given."),
    flag("discovery-insecure-skip-tls-verify", Bool, "false", Clustering, Effective, "Accept any certificate of --discovery-endpoints."),
    flag("discovery-cert", Exact, "", Clustering, Effective, "Client certificate for --discovery-endpoints, in PEM format."),
    flag("discovery-key", Exact, "", Clustering, Effective, "Private key of --discovery-cert, in PEM format."),
    flag("discovery-cacert", Exact, "", Clustering, Effective, "CA certificates for --discovery-endpoints, in PEM format. The default is the CA certificates of the system."),
    flag("discovery-user", Text, "", Clustering, Effective, "User of --discovery-endpoints, as NAME or NAME:PASSWORD."),
    flag("discovery-password", Exact, "", Clustering, Effective, "Password of --discovery-user."),
    flag("strict-reconfig-check", Bool, "true", Clustering, Effective, "Reject a change of members unless the voters that have been connected for five seconds are a quorum afterwards. So a member can be added while one of five is down, but not while one of three is down. A cluster of one can always grow."),
    flag("pre-vote", Bool, "false", Clustering, NoEffect("pre-vote is always on"), "Ask the other members before an election, so that a member that was disconnected doesn't replace a healthy leader."),
    flag("max-learners", Uint, "1", Clustering, Effective, "Maximum number of learners that wait for `member promote`. The member that receives `member add --learner` applies its own limit, so use the same one on all members."),
    flag("auto-compaction-retention", Text, "0", Clustering, Effective, "History of the v3 API to keep: a number of hours, a duration such as 30m, or a number of revisions (see --auto-compaction-mode). 0 keeps the whole history until a client compacts it."),
    flag("auto-compaction-mode", Choice(&["periodic", "revision", ""]), "periodic", Clustering, Effective, "Unit of --auto-compaction-retention: 'periodic' is a time, 'revision' is a number of revisions."),
    flag("enable-v2", Bool, "true", Clustering, Effective, "Serve the v2 API. If false, its routes get status 404, and its keys are kept but not shown. In a cluster that comes from etcd, the default is false."),
    flag("v2-deprecation", Choice(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"]), "not-yet", Clustering, NoEffect("ringd keeps the v2 API and its data"), "Phase of the removal of the v2 API from etcd: not-yet, write-only, write-only-skip-check, write-only-drop-data or gone."),
    flag("next-cluster-version-compatible", Bool, "false", Clustering, NoEffect("a downgrade only changes the version that the cluster reports"), "Let etcd 3.4 join a cluster of version 3.5 and use its data, for a downgrade."),
    flag("enable-grpc-gateway", Bool, "true", Clustering, Effective, "Accept calls of the v3 API as JSON over HTTP/1.1."),

    flag("cert-file", Exact, "", Security, Effective, "TLS certificate for client URLs, in PEM format. ringd reloads the certificate when the file changes."),
    flag("key-file", Exact, "", Security, Effective, "Private key of --cert-file, in PEM format."),
    flag("client-cert-auth", Bool, "false", Security, Effective, "Require client certificates. In requests without a password or token, the common name of the certificate is the user."),
    flag("client-cert-file", Exact, "", Security, NoEffect("ringd's JSON gateway calls the v3 API without a connection"), "Client certificate of etcd's JSON gateway."),
    flag("client-key-file", Exact, "", Security, NoEffect("ringd's JSON gateway calls the v3 API without a connection"), "Private key of --client-cert-file."),
    flag("client-crl-file", Exact, "", Security, Effective, "Revocation list for client certificates, in PEM or DER format."),
    flag("client-cert-allowed-cn", Text, "", Security, Effective, "Common names, separated by commas. A client certificate must have one of them."),
    flag("client-cert-allowed-hostname", Text, "", Security, Effective, "Host names, separated by commas. A client certificate must be valid for one of them."),
    flag("trusted-ca-file", Exact, "", Security, Effective, "CA certificates that sign client certificates, in PEM format. If this flag is given, clients need a certificate."),
    flag("auto-tls", Bool, "false", Security, Effective, "Create a self-signed certificate for client URLs in DATA-DIR/fixtures/client."),
    flag("peer-cert-file", Exact, "", Security, Effective, "TLS certificate for connections between members, in PEM format. ringd reloads the certificate when the file changes."),
    flag("peer-key-file", Exact, "", Security, Effective, "Private key of --peer-cert-file, in PEM format."),
    flag("peer-client-cert-auth", Bool, "false", Security, Effective, "Require certificates of other members."),
    flag("peer-client-cert-file", Exact, "", Security, Effective, "Certificate that this member shows when it connects to others, in PEM format. The default is --peer-cert-file."),
    flag("peer-client-key-file", Exact, "", Security, Effective, "Private key of --peer-client-cert-file, in PEM format. The default is --peer-key-file."),
    flag("peer-trusted-ca-file", Exact, "", Security, Effective, "CA certificates that sign certificates of members, in PEM format. If this flag is given, members need a certificate."),
    flag("peer-cert-allowed-cn", Text, "", Security, Effective, "Common names, separated by commas. A certificate of a member must have one of them."),
    flag("peer-cert-allowed-hostname", Text, "", Security, Effective, "Host names, separated by commas. A certificate of a member must be valid for one of them."),
    flag("peer-auto-tls", Bool, "false", Security, Effective, "Create a self-signed certificate for connections between members in DATA-DIR/fixtures/peer. Members then accept any certificate."),
    flag("peer-crl-file", Exact, "", Security, Effective, "Revocation list for certificates of members, in PEM or DER format."),
    flag("peer-skip-client-san-verification", Bool, "false", Security, Effective, "Don't check whether the certificate of a member is valid for the address from which the member connects."),
    flag("self-signed-cert-validity", Uint, "0", Security, Effective, "Number of years for which certificates of --auto-tls and --peer-auto-tls are valid. An expired certificate is replaced at the next start. 0 means that certificates don't expire."),
    flag("cipher-suites", Text, "", Security, Effective, "Go's names of cipher suites for TLS 1.2, separated by commas. The default is all that ringd supports. Those of TLS 1.3 are always enabled."),
    flag("tls-min-version", Text, "TLS1.2", Security, Effective, "Oldest TLS version for clients and members: TLS1.2 or TLS1.3."),
    flag("tls-max-version", Text, "", Security, Effective, "Newest TLS version for clients and members: TLS1.2 or TLS1.3. The default is TLS1.3."),
    flag("cors", Text, "*", Security, Effective, "Origins of web pages that can use the API, as URLs separated by commas. '*' means all, except for the key history and the web console. With a list, requests from other origins that change data are rejected. 'self' stands for this server and for pages on loopback, and rejects all requests from other origins."),
    flag("host-whitelist", Text, "*", Security, Effective, "Host names that requests without TLS can use for this server, separated by commas. '*' means all. Requests with other names get status 421, which protects against DNS rebinding. If the flag isn't given, only the web console and the key history are protected: they accept IP addresses, localhost and the host names in --advertise-client-urls."),

    flag("auth-token", Text, "simple", Auth, Effective, "Type of the v3 API's tokens: simple, or jwt,sign-method=RS256,priv-key=FILE[,pub-key=FILE][,ttl=5m]."),
    flag("bcrypt-cost", Uint, "10", Auth, Effective, "Cost of password hashes in the v3 API, from 4 to 31. Each further step doubles the time of a login."),
    flag("auth-token-ttl", Uint, "300", Auth, Effective, "Number of seconds after its last use for which a simple token of the v3 API is valid."),

    flag("enable-pprof", Bool, "false", Observing, Effective, "Serve CPU profiles at /debug/pprof/profile on client URLs."),
    flag("metrics", Text, "basic", Observing, Effective, "Level of detail of /metrics: 'extensive' adds a finer histogram of the durations of v2 key requests, and the durations of long v3 calls such as Lock. Any other value means 'basic'."),
    flag("listen-metrics-urls", Urls, "", Observing, Effective, "Further URLs that serve only /metrics, /health, /livez and /readyz. URLs with https use the certificate of --cert-file. The v2 proxy ignores this flag."),
    flag("logger", Choice(&["text", "capnslog", "zap"]), "text", Observing, Effective, "Format of the log: 'text', 'capnslog' (the lines of etcd up to 3.4) or 'zap' (the JSON of etcd). The default is 'zap' if the program has the name etcd, and on a member that comes from etcd 3.5 or later."),
    flag("log-format", Choice(&["", "json", "console"]), "", Observing, Effective, "Format of the log, as in etcd 3.6: 'json' is the same as --logger zap, and 'console' is the same as --logger text. If the flag isn't given, --logger selects the format."),
    flag("log-outputs", Text, "default", Observing, Effective, "Targets of the log, separated by commas: default (stderr), stderr, stdout, systemd/journal, or files, which are reopened on SIGHUP."),
    flag("log-output", Text, "default", Observing, Effective, "Target of the log if --log-outputs isn't given: 'stdout', or stderr for any other value."),
    flag("enable-log-rotation", Bool, "false", Observing, Effective, "Rename a log file when it is full, and begin a new one. Not needed with logrotate, because ringd reopens its log files on SIGHUP."),
    flag("log-rotation-config-json", Text, "", Observing, Effective, "Options of --enable-log-rotation as a JSON object: maxsize (size of a file in MiB, default 100), maxbackups (number of old files to keep, 0 keeps all), maxage (number of days to keep them, 0 for no limit), and compress (true for gzip). etcd's option localtime is accepted but ignored: the names of old files have the time in UTC."),
    flag("log-level", Text, "info", Observing, Effective, "Lowest level of messages that are logged: debug, info, warn, error, panic or fatal."),

    flag("proxy", Choice(&["off", "readonly", "on"]), "off", Proxy, Effective, "Whether this process is a proxy for the v2 API instead of a member: 'off', 'on', or 'readonly' for a proxy that only forwards reads."),
    flag("proxy-failure-wait", Uint, "5000", Proxy, Effective, "Time for which the v2 proxy prefers other members after a member has failed, in milliseconds."),
    flag("proxy-refresh-interval", Uint, "30000", Proxy, Effective, "Interval at which the v2 proxy updates its list of members, in milliseconds."),
    flag("proxy-dial-timeout", Uint, "1000", Proxy, Effective, "Timeout for connections of the v2 proxy to a member, in milliseconds. 0 means the timeout of the kernel."),
    flag("proxy-write-timeout", Uint, "5000", Proxy, Effective, "Time in which a member must accept further data of a request from the v2 proxy, in milliseconds. 0 means no limit."),
    flag("proxy-read-timeout", Uint, "0", Proxy, Effective, "Time in which a member must send further data of a response to the v2 proxy, in milliseconds. 0 means no limit, which watches need."),

    flag("feature-gates", Text, "", Tuning, Effective, "Features of etcd 3.6 and later, in the form NAME=true,NAME=false. InitialCorruptCheck and CompactHashCheck take precedence over --experimental-initial-corrupt-check and --experimental-compact-hash-check-enabled. With SetMemberLocalAddr, a member connects to the others from the first IP address in --initial-advertise-peer-urls that isn't loopback or unspecified. Other features have no effect."),
    flag("watch-progress-notify-interval", Duration, "10m", Tuning, Effective, "Interval at which a v3 watch without events receives progress notifications, if its client has asked for them. At least 100ms."),
    flag("backend-bbolt-freelist-type", Text, "map", Tuning, NO_BBOLT, "Type of the free list in etcd's database."),
    flag("backend-batch-interval", Text, "", Tuning, NO_BBOLT, "Maximum time between two commits of etcd's database."),
    flag("backend-batch-limit", Int, "0", Tuning, NO_BBOLT, "Maximum number of operations between two commits of etcd's database."),
    flag("bootstrap-defrag-threshold-megabytes", Uint, "0", Tuning, NO_DEFRAGMENTATION, "Minimum free space in etcd's database, in megabytes, for a defragmentation at the start."),
    flag("memory-mlock", Bool, "false", Tuning, NoEffect("MemorySwapMax=0 in the systemd unit keeps ringd's memory out of the swap space"), "Keep etcd's database in memory."),
    flag("compaction-batch-limit", Int, "1000", Tuning, NoEffect("a compaction always runs in short steps"), "Number of revisions that a compaction removes in one step."),
    flag("compaction-sleep-interval", Duration, "10ms", Tuning, NoEffect("a compaction always runs in short steps"), "Pause between two steps of a compaction."),
    flag("corrupt-check-time", Duration, "1h", Tuning, Effective, "Interval at which the members compare their states while this member is the leader. 0 turns these comparisons off."),
    flag("compact-hash-check-time", Duration, "1m", Tuning, Effective, "Minimum time between the last comparison of the states and one that follows a compaction. Needs the feature CompactHashCheck."),
    flag("downgrade-check-time", Duration, "5s", Tuning, NoEffect("a downgrade only changes the version that the cluster reports"), "Interval of checks for a downgrade."),
    flag("warning-apply-duration", Duration, "100ms", Tuning, NoEffect("ringd always uses 100 ms"), "Minimum duration of a request that is logged as slow."),
    flag("warning-unary-request-duration", Duration, "300ms", Tuning, NoEffect("the metrics grpc_server_handling_seconds have the durations of gRPC calls"), "Minimum duration of a gRPC call that is logged as slow."),
    flag("experimental-initial-corrupt-check", Bool, "false", Tuning, Effective, "Compare the state of this member with those of the others before clients are served."),
    flag("experimental-compact-hash-check-enabled", Bool, "false", Tuning, Effective, "Compare the states of the members after compactions. This is the feature CompactHashCheck."),
    flag("experimental-enable-lease-checkpoint", Bool, "false", Tuning, NoEffect("long leases always keep their remaining time when the leader changes"), "Keep the remaining time of leases when the leader changes."),
    flag("experimental-enable-lease-checkpoint-persist", Bool, "false", Tuning, NoEffect("long leases always keep their remaining time when the leader changes"), "Store the remaining time of leases."),
    flag("experimental-stop-grpc-service-on-defrag", Bool, "false", Tuning, NO_DEFRAGMENTATION, "Reject gRPC calls during a defragmentation."),
    flag("experimental-txn-mode-write-with-shared-buffer", Bool, "true", Tuning, NO_BBOLT, "Let transactions of etcd's database share a buffer."),
    flag("experimental-enable-v2v3", Text, "", Tuning, NoEffect("the v2 API has its own store, so its clients don't see keys of the v3 API"), "Store the data of the v2 API in the v3 API, under this prefix."),

    flag("enable-distributed-tracing", Bool, "false", Tracing, NO_TRACES, "Send traces to an OpenTelemetry collector."),
    flag("distributed-tracing-address", Text, "localhost:4317", Tracing, NO_TRACES, "Address of the OpenTelemetry collector."),
    flag("distributed-tracing-service-name", Text, "etcd", Tracing, NO_TRACES, "Service name in traces."),
    flag("distributed-tracing-instance-id", Text, "", Tracing, NO_TRACES, "Instance ID in traces."),
    flag("distributed-tracing-sampling-rate", Int, "0", Tracing, NO_TRACES, "Number of traces to send per million requests."),

    renamed("experimental-corrupt-check-time", Duration, "1h", "corrupt-check-time"),
    renamed("experimental-compact-hash-check-time", Duration, "1m", "compact-hash-check-time"),
    renamed("experimental-backend-bbolt-freelist-type", Text, "array", "backend-bbolt-freelist-type"),
    renamed("experimental-compaction-batch-limit", Int, "1000", "compaction-batch-limit"),
    renamed("experimental-compaction-sleep-interval", Duration, "10ms", "compaction-sleep-interval"),
    renamed("experimental-peer-skip-client-san-verification", Bool, "false", "peer-skip-client-san-verification"),
    renamed("experimental-watch-progress-notify-interval", Duration, "10m", "watch-progress-notify-interval"),
    renamed("experimental-warning-apply-duration", Duration, "100ms", "warning-apply-duration"),
    renamed("experimental-warning-unary-request-duration", Duration, "300ms", "warning-unary-request-duration"),
    renamed("experimental-bootstrap-defrag-threshold-megabytes", Uint, "0", "bootstrap-defrag-threshold-megabytes"),
    renamed("experimental-downgrade-check-time", Duration, "5s", "downgrade-check-time"),
    renamed("experimental-memory-mlock", Bool, "false", "memory-mlock"),
    renamed("experimental-max-learners", Uint, "1", "max-learners"),
    renamed("experimental-snapshot-catchup-entries", Uint, "5000", "snapshot-catchup-entries"),
    renamed("experimental-snapshot-catch-up-entries", Uint, "5000", "snapshot-catchup-entries"),
    renamed("experimental-enable-distributed-tracing", Bool, "false", "enable-distributed-tracing"),
    renamed("experimental-distributed-tracing-address", Text, "localhost:4317", "distributed-tracing-address"),
    renamed("experimental-distributed-tracing-service-name", Text, "etcd", "distributed-tracing-service-name"),
    renamed("experimental-distributed-tracing-instance-id", Text, "", "distributed-tracing-instance-id"),
    renamed("experimental-distributed-tracing-sampling-rate", Int, "0", "distributed-tracing-sampling-rate"),

    flag("force-new-cluster", Bool, "false", Unsafe, Effective, "Start a new cluster that has only this member and its data. Use the flag for a single start, when the other members are lost for good."),
    flag("unsafe-no-fsync", Bool, "false", Unsafe, NoEffect("ringd never acknowledges data that isn't on disk"), "Don't wait for the disk."),
    flag("debug", Bool, "false", Unsafe, Effective, "Same as --log-level debug."),
    flag("log-package-levels", Text, "", Unsafe, Effective, "Log levels of single packages of etcd or modules of ringd, in the form PACKAGE=LEVEL,PACKAGE=LEVEL."),

    flag("ringd-peer-secret-file", Exact, "", Ringd, Effective, "File with a secret of at least 16 characters, which must be the same on all members. The secret keeps other processes out of a cluster without certificates between members."),
    flag("ringd-restore-from", Exact, "", Ringd, Effective, "Snapshot file or archive whose data a new cluster starts with. Of several archives in a directory, the newest is used. Give this flag to all founding members. A member that already has data ignores the flag."),
    flag("ringd-takeover", Choice(&["all", "manual"]), "all", Ringd, Effective, "When ringd takes over from etcd, which closes the way back: 'all' when all members run ringd and the checks pass, or 'manual' only on `ringctl takeover`. If any member has 'manual', it applies to the cluster. Prefer the variable, because etcd rejects unknown flags. It also counts beside --config-file. An unknown variable or key that resembles this setting, such as ETCD_RINGD_TAKEOVER, prevents the start."),
    flag("ringd-allow-old-etcd", Bool, "false", Ringd, Effective, "Replace a member of a cluster with auth although other members run etcd before 3.4.44, 3.5.30 or 3.6.11. These versions apply some transactions without the permissions that ringd requires. After such a transaction, this member stops serving clients."),
    flag("ringd-rejoin", Bool, "true", Ringd, Effective, "Let a member whose data is lost, damaged or outdated move its files aside, and get the data from the other members. With false, only --initial-cluster-state decides about an empty directory, and unusable files end the start."),
    flag("ringd-slow-leader-handover", Bool, "true", Ringd, Effective, "Let this member hand the leadership over if its disk, link or processor makes it much slower than another member. With false, slow members are still reported."),
    flag("ringd-skip-unreadable-entries", Bool, "false", Ringd, Effective, "Let the only voter of a cluster drop log entries whose result depends on a damaged value. Such an entry may be an acknowledged write. Copy the data directory first, and give this flag for one start only."),
    flag("ringd-strict-permissions", Bool, "false", Ringd, Effective, "Let a v2 permission without '*' cover only its key. By default, as in etcd, a permission for a directory also allows clients to list the directory and to create keys in it. If the role guest has the permission, clients without a login can read, watch and remove everything below the directory. Use the same setting on all members."),
    flag("ringd-key-history", Choice(&["readers", "root", "off"]), "readers", Ringd, Effective, "Who may read the history of keys, which contains deleted and compacted values: 'readers' (clients that may read the keys now), 'root', or nobody ('off'). After replacing etcd, the default is 'root'."),
    flag("ringd-log-clients", Choice(&["all", "user", "none"]), "all", Ringd, Effective, "What the write-ahead log stores about the client of each write, for `ringwal log`: 'all' (user, address, program, trace ID), 'user' or 'none'."),
    flag("ringd-etcd-version", Text, "3.7.1", Ringd, Effective, "Version of etcd that ringd reports to clients: MAJOR.MINOR.PATCH. Programs use this version to decide which features they can use."),
    flag("ringd-archive-dir", Exact, "", Ringd, Effective, "Directory that gets a copy of the log and the snapshots of this member every second. `ringwal` and `ringctl backup --at` can read the archive like a data directory."),
    flag("ringd-archive-retention", Duration, "0s", Ringd, Effective, "Remove files from the archive that only states older than this time need, such as `168h`. 0 keeps all files."),
    flag("ringd-ui", Bool, "true", Ringd, Effective, "Serve the web console at /ui/ on client URLs."),
    flag("ringd-connections-max", Uint, "65536", Ringd, Effective, "Maximum number of connections per listener. Further connections get status 503 and are closed."),
    flag("ringd-idle-timeout", Uint, "300", Ringd, Effective, "Number of seconds after which a client connection without requests is closed. Watches count as requests. 0 means no limit."),
    flag("ringd-header-timeout", Uint, "60", Ringd, Effective, "Number of seconds in which the head of a request must arrive. 0 means no limit."),
    flag("ringd-body-timeout", Uint, "300", Ringd, Effective, "Number of seconds in which the body of a request must arrive. 0 means no limit."),
    flag("ringd-write-timeout", Uint, "60", Ringd, Effective, "Number of seconds after which a client is disconnected that reads nothing of its response, or less than 8 KiB per second. Connections with v3 watches are exempt. 0 means no limit."),
    flag("ringd-memory", Text, "auto", Ringd, Effective, "Size of the memory that ringd may use, at least 64MiB, or 'auto' for the memory of the machine or its control group. If keys and values need too much of this memory, long values are read from disk."),
    flag("ringd-quota-prefix", Text, "", Ringd, Effective, "Limits the current keys and values with a prefix in the v3 API, as PREFIX=SIZE. Only writes that would exceed this size are rejected. For several prefixes, repeat the flag or use commas."),
    flag("ringd-history-retention", Duration, "24h", Ringd, Effective, "Time for which the key history is kept, as far as the disk has room for it. 0 keeps only the log that --max-snapshots needs."),
    flag("ringd-history-events", Uint, "1000", Ringd, Effective, "Number of v2 events that are kept for v2 watches that start in the past."),
    flag("ringd-history-bytes", Size, "67108864", Ringd, Effective, "Maximum size of the v2 events that --ringd-history-events keeps. The newest event is always kept. The default is at most 1/8 of --ringd-memory."),
    flag("ringd-writes-pending-bytes", Size, "67108864", Ringd, Effective, "Maximum size of all writes that are in progress. Above this size, new writes get status 503. The default is at most 1/16 of --ringd-memory."),
    flag("ringd-log-bytes", Size, "16777216", Ringd, Effective, "Maximum size of the committed log entries in memory. More than 2MiB stay only for members that are behind. Older entries are read from the disk when they are needed. The default is at most 1/64 of --ringd-memory."),
    flag("ringd-bodies-bytes", Size, "268435456", Ringd, Effective, "Maximum size of all large request bodies that are being received. Above this size, they wait and take turns. The default is at most 1/8 of --ringd-memory. If this flag is set, watches may take twice its size, instead of 1/4 of --ringd-memory."),
    flag("ringd-answers-bytes", Size, "268435456", Ringd, Effective, "Maximum size of the buffers of all large responses. Above this size, they wait and take turns. The default is at most 1/8 of --ringd-memory."),
    flag("ringd-request-body-max", Size, "10485760", Ringd, Effective, "Maximum size of a v2 request body. If --max-request-bytes is given, too, the smaller limit counts."),
    flag("ringd-request-header-max", Size, "65536", Ringd, Effective, "Maximum size of the head of an HTTP/1.1 request, at least 1KiB."),
    flag("ringd-dns-server", Text, "", Ringd, Effective, "IP[:PORT] of the name server for --discovery-srv. The default is the name servers of /etc/resolv.conf."),
    flag("ringd-spin-before-park-us", Uint, "50", Ringd, Effective, "Time for which the server polls before it sleeps, in microseconds, while a few clients send requests one after the other."),
    flag("ringd-ring", Choice(&["auto", "io_uring", "epoll"]), "auto", Ringd, Effective, "How ringd executes disk operations: with 'io_uring', with threads ('epoll'), or with io_uring if the kernel allows it ('auto'). With io_uring, it also serves connections in batches."),
    flag("ringd-coop-taskrun", Bool, "true", Ringd, NoEffect("ringd always uses the default mode"), "Notification mode of io_uring."),

    flag("config-file", Exact, "", About, Effective, "YAML file with settings. If this flag is given, other flags and variables are ignored, except for --check-config, RINGD_TAKEOVER and the variables for containers (RINGD_DEFAULT_HOST, ETCD_ROOT_PASSWORD, ETCD_ROOT_PASSWORD_FILE)."),
    flag("check-config", Bool, "false", About, Effective, "Check the settings, the files that they name and the dates of certificates, print the result, and exit with 0 or 1. Nothing is started or written."),
    flag("check-process", Uint, "0", About, Effective, "Like --check-config, but with the flags, the variables, the user and the working directory of the running etcd or ringd that has this process ID. Further flags and RINGD_* variables are added. The check needs root or that user. It has the paths and the memory limit of this shell, so it fails if the process has its data directory at another path."),
    flag("man", Bool, "false", About, Effective, "Print the manual page in roff format."),
    flag("markdown", Bool, "false", About, Effective, "Print all settings in Markdown format."),
    flag("completion", Choice(&["", "bash", "zsh", "fish"]), "", About, Effective, "Print the completion script for a shell: bash, zsh or fish."),
    flag("print-seccomp", Bool, "false", About, Effective, "Print a seccomp profile for containers that allows io_uring."),
    flag("version", Bool, "false", About, Effective, "Print the version."),
    flag("help", Bool, "false", About, Effective, "Print all flags. -h prints only the main ones."),
];

#[test]
fn passwords_are_hidden() {
    let shown = |line: &str| {
        let shown = shown_command_line(line.split(' ').map(OsString::from));
        shown.into_iter().map(|argument| String::from_utf8(argument).expect("text")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        shown(
            "ringd --discovery-password=a -discovery-password b= --discovery-user al:pw --discovery-user=al --name x:y"
        ),
        "ringd --discovery-password=... -discovery-password ... --discovery-user al:... --discovery-user=al --name x:y"
    );
}
