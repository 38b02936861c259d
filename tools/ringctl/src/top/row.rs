//! The figures of one member. Unknown figures are `None`.

use std::borrow::Cow;

use ringd_input::terminal::item;

#[derive(Clone, Debug, Default)]
pub struct MemberRow {
    pub id: String,
    pub name: String,
    pub client_urls: Vec<String>,
    /// Why the member can't be reached.
    pub error: Option<String>,
    /// `leader`, `follower`, `learner`, or `no leader`.
    pub role: Option<&'static str>,
    pub term: Option<f64>,
    pub raft_index: Option<f64>,
    pub applied_index: Option<f64>,
    /// The highest commit index of all reachable members, minus this member's applied index.
    pub behind: Option<f64>,
    pub etcd_index: Option<f64>,
    /// The current revision of the v3 API.
    pub revision: Option<f64>,
    pub ops_per_second: Option<f64>,
    /// Average number of entries that were written to the log at once.
    pub batch_entries: Option<f64>,
    /// In seconds.
    pub sync_p50: Option<f64>,
    pub sync_p99: Option<f64>,
    pub watchers: Option<f64>,
    pub connections: Option<f64>,
    /// The used processor time per second. 1.0 is one fully used processor.
    pub cpu: Option<f64>,
    pub writes_pending: Option<f64>,
    pub resident_bytes: Option<f64>,
    pub store_bytes: Option<f64>,
    pub quota_bytes: Option<f64>,
    pub no_space: Option<bool>,
    pub memory_full: Option<bool>,
    pub disk_full: Option<bool>,
    /// The prefixes that have a quota, each with the used share of it.
    pub prefix_shares: Vec<(String, f64)>,
    /// Why the member is slow: `disk`, `link` or `processor`.
    pub slow: Option<&'static str>,
    /// Whether the member refuses requests that need the quorum.
    pub unavailable: Option<bool>,
    /// In seconds since 1970. 0 if the member has saved no snapshot since its start.
    pub snapshot_saved_at: Option<f64>,
}

impl MemberRow {
    /// The name, or the ID of a member without a name.
    pub fn label(&self) -> Cow<'_, str> {
        item(if self.name.is_empty() { &self.id } else { &self.name })
    }
}
