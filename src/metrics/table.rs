//! All metrics that a member exports at `/metrics`, in alphabetical order. `page.rs` generates a page of the manual from them.

use std::cell::Cell;

use prometheus::proto::{self, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{Encoder, TextEncoder};

use super::calls::LabeledHistogram;
use super::cells::{LabeledValue, float, get};
use super::scrape::{CausedDelay, Scrape, StoreCounts};
use super::{COMPARISON_NAMES, DISK_BOUNDS, Histogram, KIND_NAMES, Metrics, PeerMetrics, STEP_NAMES};

/// The type of a metric, and the function that reads its values.
enum MetricSource {
    Counter(fn(&Metrics, &Scrape) -> f64),
    Gauge(fn(&Metrics, &Scrape) -> f64),
    LabeledCounters(fn(&Metrics, &Scrape) -> Vec<LabeledValue>),
    LabeledGauges(fn(&Metrics, &Scrape) -> Vec<LabeledValue>),
    Distribution(fn(&Metrics) -> &Histogram),
    /// A histogram for each [`super::RequestKind`].
    RequestDistributions(fn(&Metrics) -> Option<&[Histogram; KIND_NAMES.len()]>),
    /// Histograms of the v3 API.
    CallDistributions(fn(&Metrics) -> Vec<LabeledHistogram>),
    /// A counter for each other member. The name of the label is `From` or `To`.
    PeerCounters(&'static str, fn(&PeerMetrics) -> &Cell<u64>),
    PeerDistributions(fn(&PeerMetrics) -> &Histogram),
    /// An empty histogram, because etcd's dashboards need its name.
    EmptyDistribution,
}

impl MetricSource {
    const fn kind(&self) -> MetricType {
        match self {
            Counter(_) | LabeledCounters(_) | PeerCounters(..) => MetricType::COUNTER,
            Gauge(_) | LabeledGauges(_) => MetricType::GAUGE,
            Distribution(_)
            | RequestDistributions(_)
            | CallDistributions(_)
            | PeerDistributions(_)
            | EmptyDistribution => MetricType::HISTOGRAM,
        }
    }
}

use MetricSource::{
    CallDistributions, Counter, Distribution, EmptyDistribution, Gauge, LabeledCounters, LabeledGauges, PeerCounters,
    PeerDistributions, RequestDistributions,
};

/// Name, help text and source. A metric without values isn't exported.
type MetricRow = (&'static str, &'static str, MetricSource);

const TABLE: &[MetricRow] = &[
    (
        "etcd_cluster_version",
        "The etcd version that all members support, as a label.",
        LabeledGauges(|_, s| {
            if s.cluster_version.is_empty() { Vec::new() } else { info("cluster_version", &s.cluster_version) }
        }),
    ),
    ("etcd_debugging_lease_granted_total", "Leases that were granted.", Counter(|_, s| float(s.mvcc.leases_granted))),
    (
        "etcd_debugging_lease_revoked_total",
        "Leases that clients have revoked.",
        Counter(|_, s| float(s.mvcc.leases_revoked)),
    ),
    (
        "etcd_debugging_mvcc_compact_revision",
        "The oldest revision of the v3 key space that can be read.",
        Gauge(|_, s| float(s.mvcc.compacted)),
    ),
    ("etcd_debugging_mvcc_current_revision", "The revision of the v3 key space.", Gauge(|_, s| float(s.mvcc.revision))),
    (
        "etcd_debugging_mvcc_db_total_size_in_bytes",
        "The older name of etcd_mvcc_db_total_size_in_bytes.",
        Gauge(|_, s| float(s.store_bytes)),
    ),
    ("etcd_debugging_mvcc_keys_total", "Keys of the v3 key space.", Gauge(|_, s| float(s.mvcc.keys))),
    ("etcd_debugging_mvcc_watcher_total", "Watchers of the v3 key space.", Gauge(|_, s| float(s.mvcc.watchers))),
    ("etcd_debugging_store_expires_total", "Expired v2 keys.", Counter(|_, s| float(s.store.expired))),
    (
        "etcd_debugging_store_reads_failed_total",
        "Failed reads of v2 keys.",
        LabeledCounters(|m, s| reads(s.store.gets.1, &m.recursive_reads.1)),
    ),
    (
        "etcd_debugging_store_reads_total",
        "Successful reads of v2 keys.",
        LabeledCounters(|m, s| reads(s.store.gets.0, &m.recursive_reads.0)),
    ),
    ("etcd_debugging_store_watch_requests_total", "v2 watch requests.", Counter(|m, _| get(&m.watch_requests))),
    ("etcd_debugging_store_watchers", "Waiting v2 watchers.", Gauge(|_, s| float(s.watchers))),
    (
        "etcd_debugging_store_writes_failed_total",
        "Failed writes of v2 keys.",
        LabeledCounters(|_, s| writes(&s.store, |(_, failed)| failed)),
    ),
    (
        "etcd_debugging_store_writes_total",
        "Successful writes of v2 keys.",
        LabeledCounters(|_, s| writes(&s.store, |(done, _)| done)),
    ),
    (
        "etcd_disk_backend_commit_duration_seconds",
        "Always empty: ringd does not store data in bbolt.",
        EmptyDistribution,
    ),
    ("etcd_disk_wal_fsync_duration_seconds", "Time of a sync of the write-ahead log.", Distribution(|m| &m.wal_fsync)),
    ("etcd_disk_wal_write_bytes_total", "Bytes appended to the write-ahead log.", Gauge(|_, s| float(s.wal_bytes))),
    (
        "etcd_disk_wal_write_duration_seconds",
        "Time of copying new entries to the write-ahead log, without the sync.",
        Distribution(|m| &m.wal_write),
    ),
    (
        "etcd_http_failed_total",
        "Valid v2 key requests that ended with an error.",
        LabeledCounters(|m, _| {
            let failed = m.failed.borrow();
            failed
                .iter()
                .map(|&(kind, status, count)| (vec![("code", status.to_string()), method(kind as usize)], float(count)))
                .collect()
        }),
    ),
    (
        "etcd_http_received_total",
        "Valid v2 key requests.",
        LabeledCounters(|m, _| {
            let counted = m.received.iter().enumerate().filter(|(_, count)| count.get() > 0);
            counted.map(|(kind, count)| (vec![method(kind)], get(count))).collect()
        }),
    ),
    (
        "etcd_http_successful_duration_seconds",
        "Duration of successful v2 key requests, except for watches.",
        RequestDistributions(|m| Some(&m.served)),
    ),
    (
        "etcd_mvcc_db_total_size_in_bytes",
        "Bytes of the key space that --quota-backend-bytes counts.",
        Gauge(|_, s| float(s.store_bytes)),
    ),
    (
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Equal to etcd_mvcc_db_total_size_in_bytes, because ringd has no unused pages.",
        Gauge(|_, s| float(s.store_bytes)),
    ),
    (
        "etcd_mvcc_delete_total",
        "Deletes of the v3 API that this member has carried out.",
        Counter(|_, s| float(s.mvcc.deletes)),
    ),
    ("etcd_mvcc_put_total", "Puts of the v3 API that this member has carried out.", Counter(|_, s| float(s.mvcc.puts))),
    (
        "etcd_mvcc_range_total",
        "Reads of the v3 API that this member has carried out.",
        Counter(|_, s| float(s.mvcc.ranges)),
    ),
    (
        "etcd_mvcc_txn_total",
        "Requests of the v3 API with more than one operation that this member has carried out.",
        Counter(|_, s| float(s.mvcc.txns)),
    ),
    (
        "etcd_network_active_peers",
        "1 if this member is connected to the other one, else 0.",
        LabeledGauges(|m, s| {
            let peers = m.peers.borrow();
            let labels = |peer: &PeerMetrics| vec![("Local", s.member.clone()), ("Remote", peer.id.clone())];
            peers.iter().map(|peer| (labels(peer), flag(peer.active.get()))).collect()
        }),
    ),
    (
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes received from clients, over all protocols.",
        Counter(|m, _| get(&m.received_bytes)),
    ),
    (
        "etcd_network_client_grpc_sent_bytes_total",
        "Bytes sent to clients, over all protocols.",
        Counter(|_, s| float(s.sent_bytes)),
    ),
    (
        "etcd_network_known_peers",
        "1 for each member of the cluster, and 0 for removed ones.",
        LabeledGauges(|_, s| {
            let labels = |id: &String| vec![("Local", s.member.clone()), ("Remote", id.clone())];
            s.known_members.iter().map(|(id, is_member)| (labels(id), flag(*is_member))).collect()
        }),
    ),
    (
        "etcd_network_peer_received_bytes_total",
        "Bytes received from the member.",
        PeerCounters("From", |peer| &peer.received_bytes),
    ),
    (
        "etcd_network_peer_received_failures_total",
        "Connections from the member that ended because of invalid data.",
        PeerCounters("From", |peer| &peer.received_failures),
    ),
    (
        "etcd_network_peer_round_trip_time_seconds",
        "Smoothed round trip time of probes to the member.",
        PeerDistributions(|peer| &peer.round_trip),
    ),
    ("etcd_network_peer_sent_bytes_total", "Bytes sent to the member.", PeerCounters("To", |peer| &peer.sent_bytes)),
    (
        "etcd_network_peer_sent_failures_total",
        "Messages to the member that were dropped.",
        PeerCounters("To", |peer| &peer.sent_failures),
    ),
    (
        "etcd_server_client_requests_total",
        "Calls of the v3 API, by the version of the client library.",
        LabeledCounters(|m, _| m.client_versions.samples()),
    ),
    (
        "etcd_server_feature_enabled",
        "1 if ringd works like etcd with this feature enabled, else 0.",
        LabeledGauges(|_, s| {
            let labels = |name: &str, stage: &str| vec![("name", name.to_owned()), ("stage", stage.to_owned())];
            features(s).iter().map(|(name, stage, is_on)| (labels(name, stage), flag(*is_on))).collect()
        }),
    ),
    ("etcd_server_has_leader", "1 if a leader is known, else 0.", Gauge(|_, s| flag(s.has_leader))),
    ("etcd_server_health_failures", "Failed checks of /health.", Counter(|m, _| get(&m.health_failures))),
    ("etcd_server_health_success", "Successful checks of /health.", Counter(|m, _| get(&m.health_success))),
    (
        "etcd_server_healthcheck",
        "The last result of each check of /livez and /readyz: 1 if it passed, else 0.",
        LabeledGauges(|m, _| m.health_checks.last()),
    ),
    (
        "etcd_server_healthchecks_total",
        "Results of the checks of /livez and /readyz.",
        LabeledCounters(|m, _| m.health_checks.totals()),
    ),
    (
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats of this leader that were late by more than their interval.",
        Counter(|m, _| get(&m.late_heartbeats)),
    ),
    ("etcd_server_id", "This member's id in hex, as a label.", LabeledGauges(|_, s| info("server_id", &s.member))),
    ("etcd_server_is_leader", "1 if this member leads, else 0.", Gauge(|_, s| flag(s.is_leader))),
    ("etcd_server_is_learner", "1 if this member has no vote, else 0.", Gauge(|_, s| flag(s.is_learner))),
    (
        "etcd_server_leader_changes_seen_total",
        "Leader changes that this member has seen.",
        Counter(|m, _| get(&m.leader_changes)),
    ),
    (
        "etcd_server_learner_promote_successes",
        "Learners that were promoted while this member was leader.",
        Counter(|m, _| get(&m.learner_promotions)),
    ),
    ("etcd_server_proposals_applied_total", "The last applied raft entry.", Gauge(|_, s| float(s.applied))),
    ("etcd_server_proposals_committed_total", "The last committed raft entry.", Gauge(|_, s| float(s.committed))),
    (
        "etcd_server_proposals_failed_total",
        "Proposals that timed out, or that no leader has accepted.",
        Counter(|m, _| get(&m.proposals_failed)),
    ),
    ("etcd_server_proposals_pending", "Writes in progress.", Gauge(|_, s| float(s.pending))),
    ("etcd_server_quota_backend_bytes", "The quota of the key space.", Gauge(|_, s| quota(s.quota_bytes))),
    (
        "etcd_server_range_duration_seconds",
        "Duration of Range calls.",
        CallDistributions(|m| m.calls.range_durations()),
    ),
    (
        "etcd_server_read_indexes_failed_total",
        "Linearizable reads that no quorum confirmed in time. Simultaneous reads of a connection count once.",
        Counter(|m, _| get(&m.reads_failed)),
    ),
    (
        "etcd_server_request_duration_seconds",
        "Duration of calls of the v3 API, by type of request.",
        CallDistributions(|m| m.calls.request_durations()),
    ),
    (
        "etcd_server_slow_apply_total",
        "Steps that applied requests and took more than 100 ms.",
        Counter(|m, _| get(&m.slow_applies)),
    ),
    (
        "etcd_server_slow_read_indexes_total",
        "Linearizable reads that waited more than 500 ms for a quorum. Simultaneous reads of a connection count once.",
        Counter(|m, _| get(&m.slow_reads)),
    ),
    (
        "etcd_server_version",
        "The etcd version whose API ringd implements, as a label.",
        LabeledGauges(|_, s| info("server_version", &s.etcd_version)),
    ),
    ("etcd_snap_db_save_total_duration_seconds", "Duration of creating a snapshot.", Distribution(|m| &m.snapshot)),
    ("etcd_snap_fsync_duration_seconds", "Time of the sync of a snapshot's file.", Distribution(|m| &m.snapshot_sync)),
    (
        "grpc_server_handled_total",
        "Calls of the v3 API that have ended, by their status code.",
        LabeledCounters(|m, _| m.calls.ended()),
    ),
    (
        "grpc_server_handling_seconds",
        "Duration of calls of the v3 API. Calls that take long by design, such as Lock, need --metrics extensive.",
        CallDistributions(|m| m.calls.durations(m.is_extensive())),
    ),
    (
        "grpc_server_msg_received_total",
        "Messages received from clients of the v3 API.",
        LabeledCounters(|m, _| m.calls.samples(|counts| &counts.received)),
    ),
    (
        "grpc_server_msg_sent_total",
        "Messages sent to clients of the v3 API.",
        LabeledCounters(|m, _| m.calls.samples(|counts| &counts.sent)),
    ),
    (
        "grpc_server_started_total",
        "Calls of the v3 API that have begun.",
        LabeledCounters(|m, _| m.calls.samples(|counts| &counts.started)),
    ),
    ("os_fd_limit", "Limit of open descriptors.", Gauge(|_, s| float(s.process.max_fds))),
    ("os_fd_used", "Open descriptors.", Gauge(|_, s| float(s.process.open_fds))),
    ("process_cpu_seconds_total", "User and system CPU time, in seconds.", Counter(|_, s| s.process.cpu_seconds)),
    ("process_max_fds", "Limit of open descriptors.", Gauge(|_, s| float(s.process.max_fds))),
    ("process_open_fds", "Open descriptors.", Gauge(|_, s| float(s.process.open_fds))),
    ("process_resident_memory_bytes", "Resident memory, in bytes.", Gauge(|_, s| float(s.process.resident_bytes))),
    ("process_start_time_seconds", "When the process started, in seconds since 1970.", Gauge(|_, s| s.start_seconds)),
    ("process_virtual_memory_bytes", "Address space in use, in bytes.", Gauge(|_, s| float(s.process.virtual_bytes))),
    (
        "process_virtual_memory_max_bytes",
        "Limit of the address space, in bytes.",
        Gauge(|_, s| s.process.virtual_max_bytes),
    ),
    (
        "ringd_alarm_nospace",
        "1 while the key space exceeds its quota or the memory is full, else 0.",
        Gauge(|_, s| flag(s.over_quota)),
    ),
    ("ringd_answers_bytes", "Bytes that are buffered for large responses.", Gauge(|_, s| float(s.answers_bytes))),
    (
        "ringd_answers_refused_total",
        "Responses that were too large, or that their clients did not read while others waited for memory.",
        Counter(|m, _| get(&m.answers_refused)),
    ),
    (
        "ringd_archive_age_seconds",
        "Time since --ringd-archive-dir last had all writes of the cluster, at most since the start. 0 without an archive.",
        Gauge(|_, s| s.archive_age_seconds),
    ),
    (
        "ringd_archive_enabled",
        "1 if this member has --ringd-archive-dir, else 0.",
        Gauge(|_, s| flag(s.archive_until.is_some())),
    ),
    (
        "ringd_archive_pending",
        "Log segments and snapshots that are not in --ringd-archive-dir yet.",
        Gauge(|_, s| float(s.archive_pending)),
    ),
    (
        "ringd_archive_restorable_timestamp_seconds",
        "Unix time up to which --ringd-archive-dir can restore all writes. 0 until it has been complete once since the start.",
        Gauge(|_, s| float(s.archive_until.unwrap_or(0))),
    ),
    ("ringd_batch_entries", "Raft entries that were appended to the log together.", Distribution(|m| &m.batch_entries)),
    ("ringd_bodies_bytes", "Bytes of large request bodies being received.", Gauge(|_, s| float(s.bodies_bytes))),
    (
        "ringd_bodies_refused_total",
        "Requests rejected because they stalled while others waited for memory, or exceeded the limit of a connection.",
        Counter(|m, _| get(&m.bodies_refused)),
    ),
    (
        "ringd_certificate_expiry_timestamp_seconds",
        "Time at which the first certificate of a file in use expires, in seconds since 1970.",
        LabeledGauges(|_, s| {
            s.certificate_expiries.iter().map(|(file, time)| (vec![("file", file.clone())], float(*time))).collect()
        }),
    ),
    ("ringd_connections", "Open connections.", Gauge(|_, s| float(s.connections))),
    ("ringd_connections_accepted_total", "Connections accepted.", Counter(|m, _| get(&m.accepted))),
    ("ringd_connections_evicted_total", "Connections closed for lack of memory.", Counter(|m, _| get(&m.evicted))),
    (
        "ringd_connections_refused_total",
        "Connections rejected because there were too many.",
        Counter(|m, _| get(&m.turned_away)),
    ),
    (
        "ringd_damaged_values",
        "Values that are known to be damaged and are not restored yet.",
        Gauge(|_, s| float(s.damaged_values)),
    ),
    (
        "ringd_directory_displaced",
        "1 while the path of the data or WAL directory doesn't lead to the files that the member has open, else 0.",
        Gauge(|m, _| get(&m.directory_displaced)),
    ),
    (
        "ringd_disk_bytes",
        "Size of the files of this member, by kind: log, snapshots, history, kept_changes, index, replaced, archive_queue, copies or deleting.",
        LabeledGauges(|_, s| {
            let value = |(kind, bytes): &(&str, u64)| (vec![("kind", (*kind).to_owned())], float(*bytes));
            s.disk_bytes.iter().map(value).collect()
        }),
    ),
    (
        "ringd_disk_free_bytes",
        "Free space on the disk of the log or of the snapshots, whichever has less.",
        Gauge(|_, s| float(s.disk_free_bytes)),
    ),
    ("ringd_disk_full", "1 while the disk is too full for writes, else 0.", Gauge(|_, s| flag(s.disk_full))),
    (
        "ringd_foreign_peers",
        "Peers at whose URL a member of another cluster or with another history answers.",
        Gauge(|_, s| float(s.foreign_peers)),
    ),
    (
        "ringd_format_level",
        "The format level that all members support. Members of lower levels cannot join.",
        Gauge(|_, s| float(s.format_level.into())),
    ),
    (
        "ringd_history_bytes",
        "Size of the old log segments and snapshots that are kept for the key history.",
        Gauge(|_, s| float(s.history_bytes)),
    ),
    (
        "ringd_history_limit_bytes",
        "Size above which the key history becomes shorter than --ringd-history-retention.",
        Gauge(|_, s| float(s.history_limit_bytes)),
    ),
    (
        "ringd_last_rejoin_timestamp_seconds",
        "When this member has last rejoined, or 0.",
        Gauge(|_, s| float(s.last_rejoin_seconds)),
    ),
    (
        "ringd_log_bytes",
        "Size of the log entries in memory. Older entries are read from the disk.",
        Gauge(|_, s| float(s.log_bytes)),
    ),
    (
        "ringd_log_lines_lost_total",
        "Log messages that were lost because an output was too slow or failed.",
        Counter(|_, s| float(s.log_lines_lost)),
    ),
    (
        "ringd_loop_stall_longest_seconds",
        "The longest step of the event loop since the start of the process, by step: turn, settle, request, capture, fan_out or install.",
        LabeledGauges(|m, _| {
            STEP_NAMES
                .iter()
                .zip(&m.longest)
                .map(|(name, longest)| (vec![("step", (*name).to_owned())], get(longest) / NANOS_PER_SECOND))
                .collect()
        }),
    ),
    (
        "ringd_loop_stall_recent_seconds",
        "The longest step of the event loop in the last 15 to 30 seconds.",
        Gauge(|m, _| float(m.recent_stall()) / NANOS_PER_SECOND),
    ),
    (
        "ringd_loop_stall_seconds",
        "Duration of each step of the event loop. Other requests wait during a step.",
        Distribution(|m| &m.loop_stall),
    ),
    (
        "ringd_member_delay_seconds",
        "Current delay of each member, by the labels member (its ID), name and cause: disk, link (round trip to a quorum) or processor.",
        LabeledGauges(|_, s| delays(s, |one| one.delay.as_secs_f64())),
    ),
    (
        "ringd_member_slow",
        "1 while a member is much slower than the others, else 0. The labels are those of ringd_member_delay_seconds.",
        LabeledGauges(|_, s| delays(s, |one| flag(one.is_slow))),
    ),
    (
        "ringd_memory_capacity_bytes",
        "The fixed memory that this member can hold.",
        Gauge(|_, s| float(s.memory_capacity_bytes)),
    ),
    (
        "ringd_memory_fixed_bytes",
        "Memory of the data that cannot move to disk: keys, short values, leases and users.",
        Gauge(|_, s| float(s.fixed_memory_bytes)),
    ),
    (
        "ringd_memory_full",
        "1 while writes are rejected because the fixed memory has exceeded its quota, else 0.",
        Gauge(|_, s| flag(s.memory_full)),
    ),
    (
        "ringd_memory_quota_bytes",
        "The fixed memory that a majority of the voters can hold.",
        Gauge(|_, s| float(s.memory_quota_bytes)),
    ),
    (
        "ringd_memory_waits_total",
        "Times that a connection has waited for the memory for requests or responses.",
        Counter(|_, s| float(s.memory_waits)),
    ),
    (
        "ringd_prefix_quota_bytes",
        "The quota of each prefix in --ringd-quota-prefix.",
        LabeledGauges(|_, s| {
            s.prefixes.iter().map(|of| (vec![("prefix", of.prefix.clone())], float(of.quota_bytes))).collect()
        }),
    ),
    (
        "ringd_prefix_used_bytes",
        "Size of the current keys and values of each prefix in --ringd-quota-prefix.",
        LabeledGauges(|_, s| {
            s.prefixes.iter().map(|of| (vec![("prefix", of.prefix.clone())], float(of.used_bytes))).collect()
        }),
    ),
    ("ringd_raft_term", "The raft term.", Gauge(|_, s| float(s.term))),
    (
        "ringd_ready_seconds",
        "Time from the start of the process until clients were served.",
        Gauge(|m, _| get(&m.ready_after) / NANOS_PER_SECOND),
    ),
    (
        "ringd_recovery_seconds",
        "Duration of the recovery of the data directory.",
        Gauge(|m, _| get(&m.recovery) / NANOS_PER_SECOND),
    ),
    (
        "ringd_rejoins_total",
        "Times that this member has rejoined after a loss of its data. A restart doesn't reset the count.",
        Counter(|_, s| float(s.rejoins)),
    ),
    (
        "ringd_replacement_equal_timestamp_seconds",
        "In a trial, when the keys of this member were last equal to those of an etcd member, or 0.",
        LabeledGauges(|_, s| s.equal_to_etcd_seconds.iter().map(|at| (Vec::new(), float(*at))).collect()),
    ),
    (
        "ringd_replacement_etcd_members",
        "In a trial, the IDs of the connected members that run etcd, as the label member.",
        LabeledGauges(|_, s| {
            s.replacement.iter().flat_map(|r| &r.etcd_members).flat_map(|id| info("member", id)).collect()
        }),
    ),
    (
        "ringd_replacement_failed_checks",
        "In a trial, the checks that prevent the takeover, as the label check. Those named etcd and voters are part of each trial.",
        LabeledGauges(|_, s| s.failed_checks.iter().flat_map(|name| info("check", name)).collect()),
    ),
    (
        "ringd_replacement_stage",
        "In a cluster that comes from etcd, the label stage: trial, differs or taken-over.",
        LabeledGauges(|_, s| s.replacement.iter().flat_map(|r| info("stage", r.stage)).collect()),
    ),
    (
        "ringd_replacement_way_back_open",
        "In a cluster that comes from etcd, 1 if etcd can start on the data directory of this member.",
        LabeledGauges(|_, s| s.replacement.iter().map(|r| (Vec::new(), f64::from(r.is_way_back_open))).collect()),
    ),
    (
        "ringd_request_duration_seconds",
        "etcd_http_successful_duration_seconds in finer buckets, with --metrics extensive.",
        RequestDistributions(|m| m.served_fine.get().map(|histograms| &**histograms)),
    ),
    (
        "ringd_ring",
        "How disk operations are executed, as the label kind: io_uring, or epoll with threads.",
        LabeledGauges(|_, s| info("kind", s.ring)),
    ),
    (
        "ringd_slow_leader_handovers_total",
        "Times that this member began to hand the leadership over because it was slow.",
        Counter(|m, _| get(&m.slow_handovers)),
    ),
    (
        "ringd_snapshot_time_seconds",
        "When this process last saved a snapshot, in seconds since 1970, or 0.",
        Gauge(|m, _| get(&m.snapshot_saved) / NANOS_PER_SECOND),
    ),
    (
        "ringd_start_waiting",
        "1 while the start waits for other members or the operator, with the label reason, and afterwards 0.",
        LabeledGauges(|_, _| vec![(vec![("reason", "none".to_owned())], 0.0)]),
    ),
    (
        "ringd_state_comparisons_total",
        "Comparisons of the states of the members, by result: equal, incomplete, minority or no_majority.",
        LabeledCounters(|m, _| {
            let results = COMPARISON_NAMES.iter().zip(&m.comparisons);
            results.map(|(name, count)| (vec![("result", (*name).to_owned())], get(count))).collect()
        }),
    ),
    (
        "ringd_state_differences_total",
        "Times that the state of this member differed from that of the majority.",
        Counter(|m, _| get(&m.state_differences)),
    ),
    (
        "ringd_state_differs",
        "1 while the state of this member differs from that of the majority, else 0.",
        Gauge(|_, s| flag(s.state_differs)),
    ),
    ("ringd_store_index", "The value of X-Etcd-Index.", Gauge(|_, s| float(s.etcd_index))),
    ("ringd_store_nodes", "Keys and directories of the v2 API.", Gauge(|_, s| float(s.nodes))),
    (
        "ringd_sync_duration_seconds",
        "Time of a sync of the write-ahead log, in finer buckets than etcd's.",
        Distribution(|m| &m.sync),
    ),
    ("ringd_syncs_total", "Syncs of the write-ahead log.", Counter(|_, s| float(s.syncs))),
    (
        "ringd_unavailable",
        "1 while this member moves its clients because it cannot keep up with the cluster or has no leader, else 0.",
        Gauge(|_, s| flag(s.is_unavailable)),
    ),
    (
        "ringd_version",
        "ringd's own version, as the label version.",
        LabeledGauges(|_, s| info("version", s.ringd_version)),
    ),
    (
        "ringd_watch_waiting_bytes",
        "Bytes of events that slow watchers have not received yet, counted for each watcher.",
        Gauge(|_, s| float(s.mailbox_bytes)),
    ),
    (
        "ringd_watches_bytes",
        "Bytes of v3 watches, locks, observers and their streams.",
        Gauge(|_, s| float(s.watches_bytes)),
    ),
    ("ringd_writes_pending_bytes", "Bytes of writes in progress.", Gauge(|_, s| float(s.writes_pending_bytes))),
    (
        "ringd_writes_refused_total",
        "Rejected writes, by reason: quota or overload.",
        LabeledCounters(|m, _| {
            let reason = |name: &str, count| (vec![("reason", name.to_owned())], get(count));
            vec![reason("overload", &m.refused_overload), reason("quota", &m.refused_quota)]
        }),
    ),
];

/// etcd's feature gates: the name, the stage, and whether ringd works as etcd does with the feature. ringd always checks its
/// data, keeps the remaining time of leases, and renews them without waiting for the writes in progress.
fn features(scrape: &Scrape) -> [(&'static str, &'static str, bool); 9] {
    [
        ("CompactHashCheck", "ALPHA", true),
        ("FastLeaseKeepAlive", "BETA", true),
        ("InitialCorruptCheck", "ALPHA", true),
        ("LeaseCheckpoint", "ALPHA", true),
        ("LeaseCheckpointPersist", "ALPHA", true),
        ("PriorityRequest", "ALPHA", false),
        ("SetMemberLocalAddr", "ALPHA", scrape.has_local_peer_address),
        ("StopGRPCServiceOnDefrag", "ALPHA", false),
        ("TxnModeWriteWithSharedBuffer", "BETA", false),
    ]
}

const NANOS_PER_SECOND: f64 = 1e9;

/// Like etcd, exports -1 if there is no quota.
fn quota(bytes: u64) -> f64 {
    if bytes == u64::MAX { -1.0 } else { float(bytes) }
}

fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

/// A gauge whose value is in its label.
fn info(name: &'static str, value: &str) -> Vec<LabeledValue> {
    vec![(vec![(name, value.to_owned())], 1.0)]
}

fn method(kind: usize) -> (&'static str, String) {
    ("method", KIND_NAMES[kind].to_owned())
}

fn action(name: &str, count: u64) -> LabeledValue {
    (vec![("action", name.to_owned())], float(count))
}

/// A value for each member and cause. `ringctl top` and the console rely on the order of the labels.
fn delays(scrape: &Scrape, value: fn(&CausedDelay) -> f64) -> Vec<LabeledValue> {
    let labels = |one: &CausedDelay| {
        vec![("cause", one.cause.to_owned()), ("member", one.member.clone()), ("name", one.name.clone())]
    };
    scrape.delays.iter().map(|one| (labels(one), value(one))).collect()
}

/// `all` includes the recursive reads.
fn reads(all: u64, recursive: &Cell<u64>) -> Vec<LabeledValue> {
    vec![action("get", all.saturating_sub(recursive.get())), action("getRecursive", recursive.get())]
}

/// `select` chooses the successful or the failed operations.
fn writes(store: &StoreCounts, select: fn((u64, u64)) -> u64) -> Vec<LabeledValue> {
    vec![
        action("compareAndDelete", select(store.compared_deletes)),
        action("compareAndSwap", select(store.swaps)),
        action("create", select(store.creates)),
        action("delete", select(store.deletes)),
        action("set", select(store.sets)),
        action("update", select(store.updates)),
    ]
}

/// Appends the text of `/metrics` in version 0.0.4 of Prometheus' text format.
pub fn render(out: &mut Vec<u8>, metrics: &Metrics, scrape: &Scrape) {
    encode(out, &families(metrics, scrape));
}

/// Like [`render`], for a member whose start waits for `reason`.
pub(crate) fn render_waiting(out: &mut Vec<u8>, reason: &str) {
    let samples = [
        ("etcd_server_has_leader", vec![(Vec::new(), 0.0)]),
        ("ringd_start_waiting", info("reason", reason)),
        ("ringd_version", info("version", env!("CARGO_PKG_VERSION"))),
    ];
    let families = samples.map(|(name, samples)| {
        let row = TABLE.iter().find(|(known, ..)| *known == name).expect("the table has all metrics");
        family(row, samples.into_iter().map(gauge).collect())
    });
    encode(out, &families);
}

fn encode(out: &mut Vec<u8>, families: &[MetricFamily]) {
    TextEncoder::new()
        .encode(families, out)
        .expect("every family has a name and samples, and writing to memory cannot fail");
}

/// The metrics that have values. The encoder rejects those without values.
fn families(metrics: &Metrics, scrape: &Scrape) -> Vec<MetricFamily> {
    let rows = TABLE.iter().map(|row @ (.., source)| {
        let samples = match source {
            Counter(read) => vec![counter((Vec::new(), read(metrics, scrape)))],
            Gauge(read) => vec![gauge((Vec::new(), read(metrics, scrape)))],
            LabeledCounters(read) => read(metrics, scrape).into_iter().map(counter).collect(),
            LabeledGauges(read) => read(metrics, scrape).into_iter().map(gauge).collect(),
            Distribution(read) => vec![histogram(Vec::new(), read(metrics))],
            RequestDistributions(read) => {
                let nonempty = read(metrics).into_iter().flatten().enumerate().filter(|(_, values)| values.count() > 0);
                nonempty.map(|(kind, values)| histogram(vec![method(kind)], values)).collect()
            }
            CallDistributions(read) => {
                read(metrics).into_iter().map(|(labels, durations)| histogram(labels, &durations)).collect()
            }
            PeerCounters(label, read) => {
                let peers = metrics.peers.borrow();
                peers.iter().map(|peer| counter((vec![(*label, peer.id.clone())], get(read(peer))))).collect()
            }
            PeerDistributions(read) => {
                let peers = metrics.peers.borrow();
                peers.iter().map(|peer| histogram(vec![("To", peer.id.clone())], read(peer))).collect()
            }
            EmptyDistribution => vec![histogram(Vec::new(), &Histogram::of_seconds(&DISK_BOUNDS))],
        };

        family(row, samples)
    });
    rows.filter(|family| !family.get_metric().is_empty()).collect()
}

fn family((name, help, source): &MetricRow, samples: Vec<Metric>) -> MetricFamily {
    let mut family = MetricFamily::default();
    family.set_name((*name).to_owned());
    family.set_help((*help).to_owned());
    family.set_field_type(source.kind());
    family.set_metric(samples);
    family
}

fn with_labels(labels: Vec<(&'static str, String)>) -> Metric {
    let pairs = labels.into_iter().map(|(name, value)| {
        let mut pair = LabelPair::default();
        pair.set_name(name.to_owned());
        pair.set_value(value);
        pair
    });
    Metric::from_label(pairs.collect())
}

pub(super) fn counter((labels, value): LabeledValue) -> Metric {
    let mut metric = with_labels(labels);
    let mut counter = proto::Counter::default();
    counter.set_value(value);
    metric.set_counter(counter);
    metric
}

pub(super) fn gauge((labels, value): LabeledValue) -> Metric {
    let mut metric = with_labels(labels);
    let mut gauge = proto::Gauge::default();
    gauge.set_value(value);
    metric.set_gauge(gauge);
    metric
}

pub(super) fn histogram(labels: Vec<(&'static str, String)>, values: &Histogram) -> Metric {
    let mut metric = with_labels(labels);
    metric.set_histogram(values.proto());
    metric
}

/// The name, the type and the help text of each metric.
pub(super) fn descriptions() -> impl Iterator<Item = (&'static str, MetricType, &'static str)> {
    TABLE.iter().map(|(name, help, source)| (*name, source.kind(), *help))
}
