//! The values for `/metrics` that other modules have.

use std::collections::BTreeMap;
use std::time::Duration;

/// Numbers of successful and failed operations of the v2 API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreCounts {
    pub gets: (u64, u64),
    pub sets: (u64, u64),
    pub deletes: (u64, u64),
    pub updates: (u64, u64),
    pub creates: (u64, u64),
    pub swaps: (u64, u64),
    pub compared_deletes: (u64, u64),
    pub expired: u64,
}

/// The state of the v3 key space and numbers of its operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MvccCounts {
    pub revision: u64,
    pub compacted: u64,
    pub keys: u64,
    pub watchers: u64,
    pub ranges: u64,
    pub puts: u64,
    pub deletes: u64,
    pub txns: u64,
    pub leases_granted: u64,
    pub leases_revoked: u64,
}

/// Values that the kernel reports for this process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessStats {
    /// User and system time.
    pub cpu_seconds: f64,
    pub resident_bytes: u64,
    /// Size of the address space.
    pub virtual_bytes: u64,
    /// Limit of the address space. Without a limit, this is the value that Go's library exports.
    pub virtual_max_bytes: f64,
    pub open_fds: u64,
    pub max_fds: u64,
}

/// How far the replacement of etcd has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    pub stage: &'static str,
    pub is_way_back_open: bool,
    /// IDs of the connected members that run etcd.
    pub etcd_members: Vec<String>,
}

/// The delay of a member that has one cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CausedDelay {
    /// ID of the member in hexadecimal form.
    pub member: String,
    pub name: String,
    pub cause: &'static str,
    pub delay: Duration,
    /// Whether this cause makes the member slow.
    pub is_slow: bool,
}

/// A prefix with a quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitedPrefix {
    pub prefix: String,
    pub used_bytes: u64,
    pub quota_bytes: u64,
}

/// Values from other modules, which are read for each request for `/metrics`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Scrape {
    /// ID of this member in hexadecimal form.
    pub member: String,
    /// The version that all members support, such as `3.4`. Empty until the cluster has determined it.
    pub cluster_version: String,
    /// IDs of the members of the cluster and of removed ones. The flag tells which ones are members.
    pub known_members: Vec<(String, bool)>,
    /// The format level that all members support.
    pub format_level: u32,
    /// The version of etcd whose API ringd implements.
    pub etcd_version: String,
    /// Whether `SetMemberLocalAddr` is in effect.
    pub has_local_peer_address: bool,
    /// `None` unless the cluster comes from etcd.
    pub replacement: Option<Replacement>,
    /// The names of the checks that prevent the takeover.
    pub failed_checks: Vec<&'static str>,
    /// In a trial, when the keys were last equal to those of an etcd member, or 0.
    pub equal_to_etcd_seconds: Option<u64>,
    pub ringd_version: &'static str,
    /// `io_uring` or `epoll`.
    pub ring: &'static str,
    /// Whether this member knows a leader.
    pub has_leader: bool,
    pub is_leader: bool,
    pub is_learner: bool,
    /// Whether this member refuses requests that need the quorum.
    pub is_unavailable: bool,
    pub delays: Vec<CausedDelay>,
    /// Index of the last committed entry.
    pub committed: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    pub term: u64,
    /// Number of writes in progress.
    pub pending: u64,
    /// The value of `X-Etcd-Index`.
    pub etcd_index: u64,
    /// Number of keys and directories of the v2 API.
    pub nodes: u64,
    /// Size of the raft log in memory.
    pub log_bytes: u64,
    /// Number of v2 watchers that wait for an event.
    pub watchers: u64,
    pub store: StoreCounts,
    pub mvcc: MvccCounts,
    /// Number of open connections.
    pub connections: u64,
    /// Bytes sent to clients.
    pub sent_bytes: u64,
    /// Number of syncs of the write-ahead log.
    pub syncs: u64,
    /// Bytes appended to the write-ahead log.
    pub wal_bytes: u64,
    /// Number of log lines that were dropped or could not be written.
    pub log_lines_lost: u64,
    /// Whether writes are rejected because the disk is full.
    pub disk_full: bool,
    /// The size of each kind of file.
    pub disk_bytes: Vec<(&'static str, u64)>,
    pub disk_free_bytes: u64,
    /// If there is an archive, the time up to which it can restore, in seconds since 1970, or zero.
    pub archive_until: Option<u64>,
    /// Number of files that are not yet in the archive.
    pub archive_pending: u64,
    pub archive_age_seconds: f64,
    /// Number of values that are known to be damaged and aren't restored yet.
    pub damaged_values: u64,
    /// The size of the history files.
    pub history_bytes: u64,
    pub history_limit_bytes: u64,
    /// Whether the state of this member differs from that of the majority.
    pub state_differs: bool,
    /// The number of peer URLs at which a member of another cluster or history answers.
    pub foreign_peers: u64,
    pub rejoins: u64,
    /// Since 1970.
    pub last_rejoin_seconds: u64,
    /// Size of all keys and values, as the quota counts them.
    pub store_bytes: u64,
    /// `u64::MAX` means no quota.
    pub quota_bytes: u64,
    pub prefixes: Vec<LimitedPrefix>,
    /// Whether the NOSPACE alarm is active.
    pub over_quota: bool,
    /// The memory of the state that can't move to disk.
    pub fixed_memory_bytes: u64,
    /// The fixed memory that this member can hold.
    pub memory_capacity_bytes: u64,
    /// The fixed memory that a majority of the voters can hold.
    pub memory_quota_bytes: u64,
    /// Whether the fixed memory has exceeded its quota.
    pub memory_full: bool,
    /// Size of the writes in progress.
    pub writes_pending_bytes: u64,
    /// Size of large request bodies that are being received.
    pub bodies_bytes: u64,
    /// Size of large responses that clients haven't read yet.
    pub answers_bytes: u64,
    /// Size of events that wait for slow watchers.
    pub mailbox_bytes: u64,
    /// Size of v3 watches, locks and observers.
    pub watches_bytes: u64,
    /// How often a connection has waited for the pool for requests or responses.
    pub memory_waits: u64,
    pub process: ProcessStats,
    /// Start of the process, in seconds since 1970.
    pub start_seconds: f64,
    /// For each file of certificates, the time at which the first of them expires, in seconds since 1970.
    pub certificate_expiries: BTreeMap<String, u64>,
}
