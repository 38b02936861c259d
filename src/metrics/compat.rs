//! The released values of a scrape, which can't grow. Their successor in `scrape.rs` describes the fields.

use std::collections::BTreeMap;

use super::scrape::{self, MvccCounts, ProcessStats, Replacement, StoreCounts};
use super::{Metrics, table};

/// Defines the struct and its conversion from one list of fields.
macro_rules! released_scrape {
    ($($field:ident: $type:ty,)*) => {
        /// Values from other modules, which are read for each request for `/metrics`.
        ///
        /// This type gets no new fields or variants. Its successor is the private `metrics::scrape::Scrape`.
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct Scrape {
            $(pub $field: $type,)*
        }

        impl Scrape {
            fn into_current(self) -> scrape::Scrape {
                scrape::Scrape { $($field: self.$field,)* ..scrape::Scrape::default() }
            }
        }
    };
}

released_scrape! {
    member: String,
    cluster_version: String,
    known_members: Vec<(String, bool)>,
    format_level: u32,
    etcd_version: String,
    replacement: Option<Replacement>,
    ringd_version: &'static str,
    ring: &'static str,
    has_leader: bool,
    is_leader: bool,
    is_learner: bool,
    committed: u64,
    applied: u64,
    term: u64,
    pending: u64,
    etcd_index: u64,
    nodes: u64,
    log_bytes: u64,
    watchers: u64,
    store: StoreCounts,
    mvcc: MvccCounts,
    connections: u64,
    sent_bytes: u64,
    syncs: u64,
    wal_bytes: u64,
    log_lines_lost: u64,
    disk_full: bool,
    archive_pending: u64,
    archive_age_seconds: f64,
    damaged_values: u64,
    history_bytes: u64,
    history_limit_bytes: u64,
    state_differs: bool,
    store_bytes: u64,
    quota_bytes: u64,
    over_quota: bool,
    fixed_memory_bytes: u64,
    memory_capacity_bytes: u64,
    memory_quota_bytes: u64,
    memory_full: bool,
    writes_pending_bytes: u64,
    bodies_bytes: u64,
    answers_bytes: u64,
    mailbox_bytes: u64,
    watches_bytes: u64,
    memory_waits: u64,
    process: ProcessStats,
    start_seconds: f64,
    certificate_expiries: BTreeMap<String, u64>,
}

/// Appends the text of `/metrics` in version 0.0.4 of Prometheus' text format.
pub fn render(out: &mut Vec<u8>, metrics: &Metrics, scrape: &Scrape) {
    table::render(out, metrics, &scrape.clone().into_current());
}
