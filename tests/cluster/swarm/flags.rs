//! The flags from which each round draws the settings of its members. `tests/tidy` checks that no `--ringd-` flag is missing.

/// Which members get a flag.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Each member draws its own value, or none, and draws again in the step `ChangeSettings`.
    Member,
    /// All members have the same value, as the manual demands.
    Cluster,
}

use Scope::{Cluster, Member};

/// In a value, `{dir}` is the directory of the round, and `{name}` the name of the member.
pub const DRAWN: &[(&str, Scope, &[&str])] = &[
    ("snapshot-count", Member, &["5", "50", "300"]),
    ("snapshot-catchup-entries", Member, &["1", "5", "500"]),
    ("max-snapshots", Member, &["0", "1", "5"]),
    ("heartbeat-interval", Cluster, &["50"]),
    // With a longer timeout, members would raise the TTL of the clients' leases.
    ("election-timeout", Cluster, &["600"]),
    ("strict-reconfig-check", Cluster, &["false"]),
    ("auto-compaction-retention", Member, &["1s", "3s"]),
    ("watch-progress-notify-interval", Member, &["100ms"]),
    ("corrupt-check-time", Member, &["1s", "5s"]),
    ("feature-gates", Member, &["InitialCorruptCheck=true", "CompactHashCheck=true"]),
    ("compact-hash-check-time", Member, &["1s"]),
    ("auth-token", Cluster, &["jwt,sign-method=HS256,priv-key={dir}/secret"]),
    ("metrics", Member, &["extensive"]),
    ("log-level", Member, &["debug"]),
    ("ringd-peer-secret-file", Cluster, &["{dir}/secret"]),
    ("ringd-rejoin", Member, &["false"]),
    ("ringd-slow-leader-handover", Member, &["false"]),
    ("ringd-strict-permissions", Cluster, &["true"]),
    ("ringd-key-history", Member, &["root", "off"]),
    ("ringd-log-clients", Member, &["user", "none"]),
    ("ringd-etcd-version", Member, &["3.5.0"]),
    ("ringd-archive-dir", Member, &["{dir}/archive-{name}"]),
    ("ringd-archive-retention", Member, &["2s", "1h"]),
    ("ringd-ui", Member, &["false"]),
    ("ringd-connections-max", Member, &["100"]),
    ("ringd-idle-timeout", Member, &["0", "1"]),
    ("ringd-header-timeout", Member, &["0", "2"]),
    ("ringd-body-timeout", Member, &["0", "2"]),
    ("ringd-write-timeout", Member, &["0", "2"]),
    ("ringd-memory", Member, &["64MiB", "256MiB"]),
    ("ringd-quota-prefix", Cluster, &["key/=64MiB", "key/=64MiB,key/4=32MiB"]),
    ("ringd-history-retention", Member, &["0s", "2s"]),
    ("ringd-history-events", Member, &["1", "10"]),
    ("ringd-history-bytes", Member, &["1KiB"]),
    ("ringd-writes-pending-bytes", Member, &["2MiB"]),
    ("ringd-log-bytes", Member, &["4KiB", "1MiB"]),
    ("ringd-bodies-bytes", Member, &["1MiB"]),
    ("ringd-answers-bytes", Member, &["1MiB"]),
    ("ringd-request-body-max", Member, &["4KiB"]),
    ("ringd-request-header-max", Member, &["4KiB"]),
    ("ringd-spin-before-park-us", Member, &["0"]),
    ("ringd-ring", Member, &["epoll"]),
];

/// The other flags, each with the reason why it isn't drawn.
pub const NOT_DRAWN: &[(&str, &str)] = &[
    ("ringd-restore-from", "the step RestoreArchive gives it"),
    ("ringd-takeover", "a round with etcd has `manual` until the step TakeOver"),
    ("ringd-allow-old-etcd", "it only matters with auth in a trial, whose rejections the model lacks"),
    ("ringd-skip-unreadable-entries", "it may drop acknowledged writes"),
    ("ringd-coop-taskrun", "it has no effect"),
    ("ringd-dns-server", "it only matters for --discovery-srv"),
];
