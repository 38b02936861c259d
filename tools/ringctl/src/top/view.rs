//! Calculates rates, percentiles and shares from two queries, and formats them as a table and as JSON. [`super::DESCRIPTION`]
//! describes the JSON. Unknown values are `-` in the table and `null` in JSON, never zero.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use ringd_input::terminal::item;
use serde_json::{Value, json};

use super::metrics::{ClusterSample, MemberMetrics, MemberSample};
use super::row::MemberRow;
use super::status;

/// Maximum number of displayed prefixes.
const PREFIXES_MAX: usize = 10;

#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    pub members: Vec<MemberRow>,
    /// Prefixes and their shares of the requests, the largest first.
    pub hot: Vec<(String, f64)>,
    /// What must be repaired.
    pub problems: Vec<String>,
    /// A sentence about the state of the cluster.
    pub facts: String,
}

impl ClusterView {
    /// Compares two queries. Without the earlier one, there are no rates.
    pub fn between(earlier: Option<&ClusterSample>, later: &ClusterSample) -> ClusterView {
        let before = |sample: &MemberSample| -> Option<MemberMetrics> {
            let same = earlier?.members.iter().find(|one| one.member.id == sample.member.id)?;
            same.metrics.clone().ok()
        };
        let mut members: Vec<MemberRow> =
            later.members.iter().map(|sample| member_row(before(sample).as_ref(), sample)).collect();
        let newest = members.iter().filter_map(|row| row.raft_index).reduce(f64::max);
        for row in &mut members {
            row.behind = newest.zip(row.applied_index).map(|(newest, applied)| (newest - applied).max(0.0));
            row.slow = later.slow_cause(&row.id);
        }
        let mut counts: BTreeMap<&str, f64> = BTreeMap::new();
        let mut sampled = 0.0;
        for metrics in later.members.iter().filter_map(|sample| sample.metrics.as_ref().ok()) {
            sampled += metrics.sampled;
            for (prefix, count) in &metrics.hot {
                *counts.entry(prefix).or_default() += count;
            }
        }
        let mut hot: Vec<(String, f64)> = counts
            .into_iter()
            .filter(|_| sampled > 0.0)
            .map(|(prefix, count)| (prefix.to_owned(), (count / sampled).min(1.0)))
            .collect();
        hot.sort_by(|a, b| b.1.total_cmp(&a.1));
        hot.truncate(PREFIXES_MAX);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        let (problems, facts) = status::describe(&members, now);
        ClusterView { members, hot, problems, facts }
    }

    fn leader(&self) -> Option<&MemberRow> {
        self.members.iter().filter(|row| row.role == Some("leader")).max_by(|a, b| {
            // A leader that has lost its connections may not know yet that there is a new one.
            a.term.unwrap_or(0.0).total_cmp(&b.term.unwrap_or(0.0))
        })
    }

    /// A summary of the cluster in one line.
    pub fn headline(&self) -> String {
        let reachable = self.members.iter().filter(|row| row.error.is_none()).count();
        let leader = self.leader().map_or("none".into(), MemberRow::label);
        let [raft, etcd] = self.indexes();
        format!(
            "leader {leader} | {reachable} of {} members reached | raft index {} | etcd index {} | {} ops/s",
            self.members.len(),
            integer(raft),
            integer(etcd),
            integer(self.ops_per_second()),
        )
    }

    fn indexes(&self) -> [Option<f64>; 2] {
        let highest = |of: fn(&MemberRow) -> Option<f64>| self.members.iter().filter_map(of).reduce(f64::max);
        [highest(|row| row.raft_index), highest(|row| row.etcd_index)]
    }

    fn ops_per_second(&self) -> Option<f64> {
        self.members.iter().filter_map(|row| row.ops_per_second).reduce(|sum, rate| sum + rate)
    }

    /// The columns that fit into `width` characters, as indexes of [`TITLES`], and their widths. No cell is cut,
    /// because a number without its unit would be misleading.
    pub fn columns(&self, width: usize) -> Vec<(usize, usize)> {
        let rows: Vec<[String; TITLES.len()]> = self.members.iter().map(MemberRow::cells).collect();
        let with_width = |column: usize| {
            let cells = rows.iter().map(|row| row[column].chars().count());
            (column, cells.chain([TITLES[column].len()]).max().unwrap_or(0))
        };
        let mut columns: Vec<(usize, usize)> = (0..TITLES.len()).map(with_width).collect();
        for omitted in OMITTED_FIRST {
            if columns.iter().map(|(_, width)| width + COLUMN_GAP).sum::<usize>() <= width.saturating_add(COLUMN_GAP) {
                break;
            }
            columns.retain(|(column, _)| *column != omitted);
        }
        columns
    }

    /// The table of `--once`, for lines of `width` characters.
    pub fn text(&self, width: usize) -> String {
        let columns = self.columns(width);
        let mut text = format!("{}\n\n", self.headline());
        for row in std::iter::once(TITLES.map(str::to_owned)).chain(self.members.iter().map(MemberRow::cells)) {
            let cells = columns.iter().map(|&(column, width)| format!("{:<width$}", row[column]));
            text.push_str(cells.collect::<Vec<_>>().join(&" ".repeat(COLUMN_GAP)).trim_end());
            text.push('\n');
        }
        if columns.len() < TITLES.len() {
            text.push_str("(more in a wider terminal, or with --json)\n");
        }
        for row in &self.members {
            if let Some(error) = &row.error {
                text.push_str(&format!("{}: {}\n", row.label(), item(error)));
            }
        }
        if !self.hot.is_empty() {
            text.push_str("\nPREFIX  SHARE\n");
            for (prefix, share) in &self.hot {
                text.push_str(&format!("{prefix}  {}\n", percent(*share)));
            }
        }
        text.push('\n');
        for sentence in self.problems.iter().chain([&self.facts]) {
            text.push_str(&format!("{sentence}\n"));
        }
        text
    }

    /// The object of `--once --json`.
    pub fn json(&self) -> Value {
        let [raft, etcd] = self.indexes();
        let hot: Vec<Value> =
            self.hot.iter().map(|(prefix, share)| json!({"prefix": prefix, "share": share})).collect();
        json!({
            "leader": self.leader().map(|row| &row.id),
            "raftIndex": count(raft),
            "etcdIndex": count(etcd),
            "revision": count(self.members.iter().filter_map(|row| row.revision).reduce(f64::max)),
            "opsPerSecond": self.ops_per_second(),
            "members": self.members.iter().map(MemberRow::json).collect::<Vec<_>>(),
            "hotPrefixes": hot,
            "problems": self.problems,
        })
    }
}

pub const TITLES: [&str; 16] = [
    "MEMBER", "ROLE", "TERM", "RAFT", "ETCD", "OPS/S", "BATCH", "SYNC P50", "SYNC P99", "WATCHERS", "STORE", "RSS",
    "REVISION", "BEHIND", "CONNS", "CPU",
];
/// Indexes of the columns that a narrow table leaves out, the least important first.
const OMITTED_FIRST: [usize; 14] = [2, 14, 9, 6, 12, 4, 15, 7, 10, 3, 13, 11, 8, 5];
/// Services of the v3 API with requests about keys. Other services are about members, users and maintenance.
const KEY_SERVICES: [&str; 5] =
    ["etcdserverpb.KV", "etcdserverpb.Lease", "etcdserverpb.Watch", "v3lockpb.Lock", "v3electionpb.Election"];
/// Spaces between two columns.
pub const COLUMN_GAP: usize = 2;

impl MemberRow {
    /// The cells below [`TITLES`].
    pub fn cells(&self) -> [String; TITLES.len()] {
        let role = match (&self.error, self.no_space) {
            (Some(_), _) => "unreachable".to_owned(),
            (None, Some(true)) => format!("{} NOSPACE", self.role.unwrap_or("-")),
            _ => self.role.unwrap_or("-").to_owned(),
        };
        [
            self.label().into_owned(),
            role,
            integer(self.term),
            integer(self.raft_index),
            integer(self.etcd_index),
            integer(self.ops_per_second),
            self.batch_entries.map_or_else(unknown, |mean| format!("{mean:.1}")),
            micros(self.sync_p50),
            micros(self.sync_p99),
            integer(self.watchers),
            size(self.store_bytes),
            size(self.resident_bytes),
            integer(self.revision),
            integer(self.behind),
            integer(self.connections),
            self.cpu.map_or_else(unknown, |share| format!("{:.0} %", share * 100.0)),
        ]
    }

    fn json(&self) -> Value {
        json!({
            "id": self.id,
            "name": self.name,
            "clientURLs": self.client_urls,
            "reachable": self.error.is_none(),
            "error": self.error,
            "role": self.role,
            "raftTerm": count(self.term),
            "raftIndex": count(self.raft_index),
            "appliedIndex": count(self.applied_index),
            "behind": count(self.behind),
            "etcdIndex": count(self.etcd_index),
            "revision": count(self.revision),
            "opsPerSecond": self.ops_per_second,
            "batchEntries": self.batch_entries,
            "syncP50Seconds": self.sync_p50,
            "syncP99Seconds": self.sync_p99,
            "watchers": count(self.watchers),
            "connections": count(self.connections),
            "cpu": self.cpu,
            "writesPending": count(self.writes_pending),
            "residentBytes": count(self.resident_bytes),
            "storeBytes": count(self.store_bytes),
            "quotaBytes": count(self.quota_bytes),
            "noSpace": self.no_space,
            "diskFull": self.disk_full,
            "slow": self.slow,
            "unavailable": self.unavailable,
        })
    }
}

fn member_row(before: Option<&MemberMetrics>, sample: &MemberSample) -> MemberRow {
    let member = &sample.member;
    let mut row = MemberRow {
        id: member.id.clone(),
        name: member.name.clone(),
        client_urls: member.client_urls.clone(),
        ..MemberRow::default()
    };
    let now = match &sample.metrics {
        Ok(now) => now,
        Err(why) => {
            row.error = Some(why.clone());
            row.role = sample.is_lost_learner.then_some("learner");
            return row;
        }
    };

    let is_set = |name| now.get(name).map(|value| value > 0.0);
    row.role =
        match (is_set("etcd_server_is_leader"), is_set("etcd_server_is_learner"), is_set("etcd_server_has_leader")) {
            (Some(true), ..) => Some("leader"),
            (_, Some(true), _) => Some("learner"),
            (_, _, Some(false)) => Some("no leader"),
            (Some(false), ..) => Some("follower"),
            _ => None,
        };
    row.term = now.get("ringd_raft_term");
    row.raft_index = now.get("etcd_server_proposals_committed_total");
    row.applied_index = now.get("etcd_server_proposals_applied_total");
    row.etcd_index = now.get("ringd_store_index");
    row.revision = now.get("etcd_debugging_mvcc_current_revision");

    let watchers = ["etcd_debugging_store_watchers", "etcd_debugging_mvcc_watcher_total"].map(|name| now.get(name));
    row.watchers = watchers.into_iter().flatten().reduce(|sum, count| sum + count);
    row.connections = now.get("ringd_connections");
    row.writes_pending = now.get("etcd_server_proposals_pending");
    row.resident_bytes = now.get("process_resident_memory_bytes");

    row.store_bytes = now.get("etcd_mvcc_db_total_size_in_bytes");
    row.quota_bytes = now.get("etcd_server_quota_backend_bytes");
    row.no_space = is_set("ringd_alarm_nospace");
    row.memory_full = is_set("ringd_memory_full");
    row.disk_full = is_set("ringd_disk_full");
    row.prefix_shares = now.prefix_shares();
    row.unavailable = is_set("ringd_unavailable");
    row.snapshot_saved_at = now.get("ringd_snapshot_time_seconds");

    let Some(before) = before else { return row };
    // If a counter has become smaller, the member has restarted, and the increase is unknown.
    let grown = |of: &dyn Fn(&MemberMetrics) -> Option<f64>| {
        let more = of(now)? - of(before).unwrap_or(0.0);
        Some(more).filter(|more| *more >= 0.0)
    };

    let seconds = now.at.saturating_duration_since(before.at).as_secs_f64();
    let requests = grown(&|metrics| Some(requests(metrics)));
    row.ops_per_second = requests.filter(|_| seconds > 0.0).map(|requests| requests / seconds);
    let worked = grown(&|metrics| metrics.get("process_cpu_seconds_total"));
    row.cpu = worked.filter(|_| seconds > 0.0).map(|worked| worked / seconds);

    let batches = grown(&|metrics| metrics.get("ringd_batch_entries_count")).filter(|count| *count > 0.0);
    let entries = grown(&|metrics| metrics.get("ringd_batch_entries_sum"));
    row.batch_entries = entries.zip(batches).map(|(entries, batches)| entries / batches);

    let syncs = ["ringd_sync_duration_seconds", "etcd_disk_wal_fsync_duration_seconds"]
        .into_iter()
        .find(|name| !now.buckets(name).is_empty());
    if let Some(name) = syncs {
        let (later, earlier) = (now.buckets(name), before.buckets(name));
        let delta: Vec<(f64, f64)> = later
            .iter()
            .enumerate()
            .map(|(i, (bound, count))| (*bound, count - earlier.get(i).map_or(0.0, |(_, before)| *before)))
            .collect();
        row.sync_p50 = quantile(&delta, 0.5);
        row.sync_p99 = quantile(&delta, 0.99);
    }
    row
}

/// Requests about keys of both APIs since the process started.
fn requests(metrics: &MemberMetrics) -> f64 {
    let is_about_keys = |labels: &str| KEY_SERVICES.iter().any(|name| labels.contains(&format!("\"{name}\"")));
    let v3 = metrics.sum_of("grpc_server_msg_received_total", is_about_keys);
    metrics.sum("etcd_http_received_total").unwrap_or(0.0) + v3.unwrap_or(0.0)
}

/// Like `histogram_quantile` of Prometheus: linear within a bucket. The last bucket has no upper bound, so its lower
/// bound is the result.
fn quantile(buckets: &[(f64, f64)], share: f64) -> Option<f64> {
    let all = buckets.last()?.1;
    if all <= 0.0 {
        return None;
    }
    let rank = all * share;
    let i = buckets.iter().position(|(_, count)| *count >= rank)?;
    let (low, below) = if i == 0 { (0.0, 0.0) } else { buckets[i - 1] };
    let (high, upto) = buckets[i];
    if high.is_infinite() || upto <= below {
        return Some(low);
    }
    Some(low + (high - low) * (rank - below) / (upto - below))
}

/// An integer for JSON.
fn count(value: Option<f64>) -> Option<u64> {
    value.map(|value| value as u64)
}

fn unknown() -> String {
    "-".to_owned()
}

fn integer(value: Option<f64>) -> String {
    value.map_or_else(unknown, |value| format!("{value:.0}"))
}

fn micros(seconds: Option<f64>) -> String {
    seconds.map_or_else(unknown, |seconds| match seconds * 1e6 {
        micros if micros < 1e4 => format!("{micros:.0} us"),
        micros => format!("{:.1} ms", micros / 1e3),
    })
}

/// A number of bytes with a suitable unit.
pub fn size(bytes: Option<f64>) -> String {
    bytes.map_or_else(unknown, |bytes| match bytes / 1024.0 {
        kib if kib < 1024.0 => format!("{kib:.0} KiB"),
        kib if kib < 1024.0 * 1024.0 => format!("{:.1} MiB", kib / 1024.0),
        kib => format!("{:.1} GiB", kib / 1024.0 / 1024.0),
    })
}

pub fn percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

#[cfg(test)]
pub mod tests {
    use std::time::{Duration, Instant};

    use ringd_client::Member;

    use super::*;

    fn member_sample(id: &str, metrics: Result<MemberMetrics, String>) -> MemberSample {
        let member = Member { id: id.into(), name: format!("m-{id}"), ..Member::default() };
        MemberSample { member, is_lost_learner: false, metrics }
    }

    fn metrics(requests: u64, leads: u64) -> String {
        format!(
            "etcd_server_is_leader {leads}\netcd_server_has_leader 1\netcd_server_is_learner 0\nringd_raft_term 7\n\
             etcd_server_proposals_committed_total {requests}\nringd_store_index {requests}\n\
             etcd_http_received_total{{method=\"GET\"}} {requests}\netcd_http_received_total{{method=\"PUT\"}} 5\n\
             ringd_batch_entries_count {}\nringd_batch_entries_sum {requests}\n\
             ringd_sync_duration_seconds_bucket{{le=\"0.0001\"}} 10\n\
             ringd_sync_duration_seconds_bucket{{le=\"0.0002\"}} {}\n\
             ringd_sync_duration_seconds_bucket{{le=\"+Inf\"}} {}\nringd_alarm_nospace 0\n",
            requests / 10,
            10 + requests,
            10 + requests
        )
    }

    /// A view of two members. The second one can't be reached.
    pub fn two_members() -> ClusterView {
        let (then, vars) =
            (Instant::now(), br#"{"ringd.hot_prefixes":{"sampled":4,"prefixes":[{"prefix":"/jobs","count":3}]}}"#);
        let later = then + Duration::from_secs(2);
        let unreachable = || member_sample("b", Err("connection refused".into()));
        let earlier = ClusterSample {
            members: vec![member_sample("a", Ok(MemberMetrics::parse(then, &metrics(100, 1), vars))), unreachable()],
        };
        let now = ClusterSample {
            members: vec![member_sample("a", Ok(MemberMetrics::parse(later, &metrics(300, 1), vars))), unreachable()],
        };
        ClusterView::between(Some(&earlier), &now)
    }

    #[test]
    fn rates_and_percentiles_cover_the_time_between_two_samples() {
        let view = two_members();
        let row = &view.members[0];
        assert_eq!((row.ops_per_second, row.batch_entries, row.role), (Some(100.0), Some(10.0), Some("leader")));
        let (p50, p99) = (row.sync_p50.expect("syncs"), row.sync_p99.expect("syncs"));
        assert!((p50 - 0.00015).abs() < 1e-9 && (p99 - 0.000199).abs() < 1e-9, "{p50} {p99}");
        assert_eq!(view.hot, [("/jobs".to_owned(), 0.75)]);
        assert_eq!(view.leader().map(MemberRow::label).as_deref(), Some("m-a"));
        assert_eq!(view.members[1].cells()[1], "unreachable");
    }

    #[test]
    fn requests_and_watchers_of_both_apis_are_added() {
        let metrics = |calls: u64| {
            format!(
                "etcd_http_received_total{{method=\"GET\"}} {calls}\n\
                 grpc_server_msg_received_total{{grpc_method=\"Range\",grpc_service=\"etcdserverpb.KV\"}} {calls}\n\
                 grpc_server_msg_received_total{{grpc_method=\"Status\",grpc_service=\"etcdserverpb.Maintenance\"}} {calls}\n\
                 etcd_debugging_store_watchers 2\netcd_debugging_mvcc_watcher_total 3\n\
                 etcd_debugging_mvcc_current_revision 7\n"
            )
        };
        let then = Instant::now();
        let cluster = |calls, at| ClusterSample {
            members: vec![member_sample("a", Ok(MemberMetrics::parse(at, &metrics(calls), b"")))],
        };
        let view = ClusterView::between(Some(&cluster(10, then)), &cluster(60, then + Duration::from_secs(1)));
        let row = &view.members[0];
        assert_eq!((row.ops_per_second, row.watchers, row.revision), (Some(100.0), Some(5.0), Some(7.0)));
    }

    #[test]
    fn a_restarted_process_has_no_rates() {
        let then = Instant::now();
        let cluster = |requests, at| ClusterSample {
            members: vec![member_sample("a", Ok(MemberMetrics::parse(at, &metrics(requests, 0), b"")))],
        };
        let view = ClusterView::between(Some(&cluster(300, then)), &cluster(100, then + Duration::from_secs(1)));
        let row = &view.members[0];
        assert_eq!((row.ops_per_second, row.batch_entries, row.sync_p50), (None, None, None));
        assert_eq!(row.role, Some("follower"));
        assert!(view.leader().is_none() && view.text(usize::MAX).starts_with("leader none"));
    }

    #[test]
    fn a_narrow_table_has_fewer_columns_and_whole_cells() {
        let mut view = two_members();
        (view.members[0].store_bytes, view.members[0].resident_bytes) = (Some(1.5e9), Some(64e6));
        assert_eq!(view.columns(usize::MAX).len(), TITLES.len());
        for width in [80, 60, 40, 0] {
            let text = view.text(width);
            let table = text.lines().skip(2).take(3);
            assert!(table.clone().all(|line| line.chars().count() <= width.max(20)), "{width}: {text}");
            assert!(table.clone().any(|line| line.starts_with("m-a     leader")), "{width}: {text}");
        }
        let text = view.text(80);
        assert!(text.contains("1.4 GiB") && text.contains("61.0 MiB") && text.contains("199 us"), "{text}");
    }

    #[test]
    fn quantiles_are_interpolated_in_their_bucket() {
        let buckets = [(1.0, 0.0), (2.0, 50.0), (f64::INFINITY, 100.0)];
        assert_eq!(quantile(&buckets, 0.25), Some(1.5));
        assert_eq!(quantile(&buckets, 0.99), Some(2.0), "beyond the last bound");
        assert_eq!(quantile(&[(1.0, 0.0), (f64::INFINITY, 0.0)], 0.5), None);
        assert_eq!(quantile(&[], 0.5), None);
    }

    #[test]
    fn unknown_values_are_null() {
        let json = two_members().json();
        assert_eq!((&json["members"][1]["reachable"], &json["members"][1]["raftIndex"]), (&json!(false), &Value::Null));
        assert_eq!(
            (&json["leader"], &json["raftIndex"], &json["opsPerSecond"]),
            (&json!("a"), &json!(300), &json!(100.0))
        );
        assert_eq!(json["hotPrefixes"], json!([{"prefix": "/jobs", "share": 0.75}]));
    }
}
