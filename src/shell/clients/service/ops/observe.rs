//! Collects the values for `/metrics` that other modules have. The cost doesn't depend on the number of keys, watchers
//! and connections.

use crate::core::etcd::checks::{Check, Checks};
use crate::core::etcd::trial::{Program, Stage};
use crate::core::node::Node;
use crate::core::raft::delays::{Cause, MemberDelay};
use crate::core::v2::{Counter, Stats};
use crate::core::v3::{Mvcc, OperationCounts};
use crate::metrics::scrape::{CausedDelay, LimitedPrefix, MvccCounts, Replacement, Scrape, StoreCounts};
use crate::shell::clients::frontend::Frontend;
use crate::shell::host::process;
use crate::shell::net::tls;

pub fn scrape(front: &Frontend) -> Scrape {
    let node = front.member.node.borrow();
    let (disk_bytes, disk_free_bytes) = front.member.disk.usage();
    let restores_until = front.member.disk.archive.as_ref().map(|archive| archive.restores_until().unwrap_or_default());

    let store = node.store();
    let connections = front.connections.borrow().len() as u64;
    let process = process::read(front.fds_at_start + connections);
    let version = node.cluster_version();
    #[expect(clippy::cast_precision_loss, reason = "Prometheus uses floating-point numbers")]
    let start_seconds = front.member.clock.begun.1.get() as f64 / 1e9;

    let generation = node.generation(node.config().id);
    Scrape {
        member: node.config().id.to_string(),
        cluster_version: version.rsplit_once('.').map_or(version, |(level, _)| level).to_owned(),
        known_members: {
            let members = node.members().iter().map(|member| (member.id.to_string(), true));
            members.chain(node.members().removed().map(|id| (id.to_string(), false))).collect()
        },
        format_level: node.format_level().get(),
        etcd_version: front.reported_version(),
        has_local_peer_address: front.tls.iter().any(|tls| tls.local_address().is_some()),
        replacement: replacement(front, &node),
        equal_to_etcd_seconds: node
            .is_in_trial()
            .then(|| node.equal_to_etcd_at().map_or(0, |at| at.get() / 1_000_000_000)),
        failed_checks: failed_checks(&node).map(Check::name).collect(),
        ringd_version: env!("CARGO_PKG_VERSION"),
        ring: front.services.ring.name(),
        has_leader: node.has_leader(),
        is_leader: node.is_leader(),
        is_learner: node.is_learner(),
        is_unavailable: node.unavailability().is_some(),
        delays: delays(&node),
        committed: node.committed().get(),
        applied: node.applied().get(),
        term: node.term().get(),
        pending: node.writes_outstanding() as u64,
        etcd_index: store.index().get(),
        nodes: store.nodes() as u64,
        log_bytes: node.log_memory(),
        watchers: store.watcher_count() as u64,
        store: counts(store.stats()),
        mvcc: mvcc(node.mvcc()),
        connections,
        sent_bytes: front.sent_bytes.get(),
        syncs: front.member.disk.syncs.get(),
        wal_bytes: front.member.disk.appended_bytes(),
        disk_full: front.member.disk.is_full(),
        disk_bytes,
        disk_free_bytes,
        archive_until: restores_until.map(|time| time.get() / 1_000_000_000),
        archive_age_seconds: front.member.disk.archive.as_ref().map_or(0.0, |archive| archive.age().as_secs_f64()),
        archive_pending: front.member.disk.archive.as_ref().map_or(0, |archive| archive.pending()),
        damaged_values: node.damaged_values() as u64,
        history_bytes: front.member.disk.history_bytes(),
        history_limit_bytes: front.member.disk.history_bytes_max(),
        state_differs: node.state_differs(),
        foreign_peers: front
            .member
            .peers
            .all()
            .iter()
            .filter(|peer| peer.is_foreign.get() && !peer.is_connected())
            .count() as u64,
        rejoins: generation.rejoins,
        last_rejoin_seconds: generation.at.get() / 1_000_000_000,
        store_bytes: node.quota_bytes(),
        quota_bytes: front.member.memory.ceilings().quota,
        prefixes: limited_prefixes(&node),
        over_quota: node.is_over_quota() || node.memory_quota().is_full(),
        fixed_memory_bytes: node.fixed_memory().total(),
        memory_capacity_bytes: node.memory_quota().capacity().fixed,
        memory_quota_bytes: node.memory_quota().limit(),
        memory_full: node.memory_quota().is_full(),
        writes_pending_bytes: node.write_bytes_outstanding(),
        bodies_bytes: front.member.memory.bodies.bytes(),
        answers_bytes: front.member.memory.responses.bytes(),
        watches_bytes: front.member.memory.watches.bytes(),
        memory_waits: front.member.memory.bodies.waits() + front.member.memory.responses.waits(),
        mailbox_bytes: front.member.memory.events.bytes(),
        process,
        start_seconds,
        certificate_expiries: tls::files::expiries([&front.tls[0], &front.tls[1]]),
        log_lines_lost: (front.services.lost_log_lines)(),
    }
}

/// The checks that prevent the takeover, as far as this member knows.
pub fn failed_checks(node: &Node) -> impl Iterator<Item = Check> {
    let failed: Checks = node.findings().iter().map(|finding| finding.check).collect();
    failed.iter().filter(|check| check.prevents(Checks::default()))
}

fn limited_prefixes(node: &Node) -> Vec<LimitedPrefix> {
    let measured = node.quotas().prefixes.iter().map(|quota| LimitedPrefix {
        prefix: quota.prefix.clone(),
        used_bytes: node.mvcc().prefix_bytes(quota.prefix.as_bytes()),
        quota_bytes: quota.bytes,
    });
    measured.collect()
}

fn delays(node: &Node) -> Vec<CausedDelay> {
    let by_cause = |delay: MemberDelay| {
        let name = node.members().get(delay.member).map_or("", |member| &member.name);
        Cause::ALL.map(|cause| CausedDelay {
            member: delay.member.to_string(),
            name: name.to_owned(),
            cause: cause.name(),
            delay: delay.of(cause),
            is_slow: delay.slow == Some(cause),
        })
    };
    node.member_delays().into_iter().flat_map(by_cause).collect()
}

fn replacement(front: &Frontend, node: &Node) -> Option<Replacement> {
    let runs_etcd = |id: &_| node.is_in_trial() && node.program_of(*id) == Program::Etcd;
    (node.stage() != Stage::Ordinary).then(|| Replacement {
        stage: node.stage().name(),
        is_way_back_open: front.is_way_back_open(),
        etcd_members: node
            .members()
            .iter()
            .map(|member| member.id)
            .filter(runs_etcd)
            .map(|id| id.to_string())
            .collect(),
    })
}

fn counts(stats: &Stats) -> StoreCounts {
    let pair = |success, fail| (stats.get(success), stats.get(fail));
    StoreCounts {
        gets: pair(Counter::GetsSuccess, Counter::GetsFail),
        sets: pair(Counter::SetsSuccess, Counter::SetsFail),
        deletes: pair(Counter::DeleteSuccess, Counter::DeleteFail),
        updates: pair(Counter::UpdateSuccess, Counter::UpdateFail),
        creates: pair(Counter::CreateSuccess, Counter::CreateFail),
        swaps: pair(Counter::CompareAndSwapSuccess, Counter::CompareAndSwapFail),
        compared_deletes: pair(Counter::CompareAndDeleteSuccess, Counter::CompareAndDeleteFail),
        expired: stats.get(Counter::ExpireCount),
    }
}

fn mvcc(store: &Mvcc) -> MvccCounts {
    let OperationCounts { ranges, puts, deletes, txns, leases_granted, leases_revoked } = store.counts();
    MvccCounts {
        revision: store.revision().get(),
        compacted: store.compacted().get(),
        keys: store.keys(),
        watchers: store.watcher_count() as u64,
        ranges,
        puts,
        deletes,
        txns,
        leases_granted,
        leases_revoked,
    }
}

/// Whether writes that enlarge the key space are rejected, because it exceeds its quota, or the memory or the disk is full.
pub fn has_no_space(front: &Frontend) -> bool {
    let node = front.member.node.borrow();
    node.is_over_quota() || node.memory_quota().is_full() || front.member.disk.is_full()
}
