//! The released settings, which can't grow. Their successor in `server.rs` describes the fields and the errors.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::access::AccessSettings;
use super::comparison::ComparisonSettings;
use super::container::RootPassword;
use super::error::{ConfigError, StartupNotice};
use super::flags::Setting;
use super::joining::{Joining, ProxySettings};
use super::log::LogSettings;
use super::tls::TlsSettings;
use super::url::{ListenAddress, Url};
use super::v3::{AutoCompaction, TokenSettings, V3Limits};
use super::{Ceilings, ClusterState, Cors, LogClients, RingKind, Timeouts, server};
use crate::wire::http_request::Limits;

/// Defines the struct and its conversions from one list of fields.
macro_rules! released_config {
    ($($field:ident: $type:ty,)*) => {
        /// The settings of the server, after the checks that need neither disk nor network. Flags without a field are only in `settings`.
        ///
        /// This type gets no new fields or variants. Its successor is the private `config::server::Config`.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Config {
            $(pub $field: $type,)*
        }

        impl Config {
            fn from_current(config: server::Config) -> Self {
                Self { $($field: config.$field,)* }
            }

            /// The further fields get their defaults.
            fn into_current(self) -> server::Config {
                let defaults = server::Config::parse([], [], |_| Ok(String::new())).expect("the defaults are valid");
                server::Config { $($field: self.$field,)* ..defaults }
            }
        }
    };
}

released_config! {
    name: String,
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    listen_client_urls: Vec<Url>,
    listen_client_addresses: Vec<ListenAddress>,
    listen_peer_urls: Vec<Url>,
    listen_peer_addresses: Vec<ListenAddress>,
    listen_metrics_urls: Vec<Url>,
    listen_metrics_addresses: Vec<ListenAddress>,
    metrics_extensive: bool,
    pprof: bool,
    reuse_port: bool,
    advertise_client_urls: Vec<Url>,
    initial_advertise_peer_urls: Vec<Url>,
    initial_cluster: BTreeMap<String, Vec<Url>>,
    initial_cluster_state: ClusterState,
    client_tls: TlsSettings,
    peer_tls: TlsSettings,
    peer_secret_file: Option<PathBuf>,
    initial_cluster_token: String,
    restore_from: Option<PathBuf>,
    joining: Joining,
    proxy: ProxySettings,
    force_new_cluster: bool,
    skip_unreadable_entries: bool,
    allow_old_etcd: bool,
    comparison: ComparisonSettings,
    strict_reconfig_check: bool,
    learners_max: u64,
    snapshot_count: u64,
    catch_up_entries: u64,
    max_snapshots: Option<u64>,
    history_retention: Duration,
    heartbeat_interval: Duration,
    election_timeout: Duration,
    access: AccessSettings,
    strict_permissions: bool,
    log_clients: LogClients,
    etcd_version: String,
    archive_dir: Option<PathBuf>,
    archive_retention: Option<Duration>,
    root_password: Option<RootPassword>,
    log: LogSettings,
    cors: Cors,
    hosts: Option<Vec<String>>,
    has_console: bool,
    connections_max: u64,
    limits: Limits,
    v3_limits: V3Limits,
    auto_compaction: Option<AutoCompaction>,
    tokens: TokenSettings,
    bcrypt_cost: u32,
    memory: Option<u64>,
    ceilings: Ceilings,
    timeouts: Timeouts,
    history_events: usize,
    history_bytes: usize,
    spin_before_park: Duration,
    ring: Option<RingKind>,
    settings: Vec<Setting>,
    check_only: bool,
    notices: Vec<StartupNotice>,
    flaws: Vec<String>,
}

impl Config {
    /// Reads the settings. `args` don't contain the program's name, and `read` returns the text of a file.
    pub fn parse(
        args: impl IntoIterator<Item = OsString>,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
        read: impl Fn(&Path) -> Result<String, String>,
    ) -> Result<Self, ConfigError> {
        server::Config::parse(args, variables, read).map(Self::from_current)
    }

    /// The peer URLs of this member in `--initial-cluster`, for its first start.
    pub fn listed_peer_urls(&self) -> Result<&[Url], ConfigError> {
        self.clone().into_current().listed_peer_urls()?;
        Ok(&self.initial_cluster[&self.name])
    }

    /// Checks that [`Config::listed_peer_urls`] are the URLs that this member advertises.
    pub fn check_bootstrap(&self) -> Result<(), ConfigError> {
        self.clone().into_current().check_bootstrap()
    }

    /// The data directory, and the directory of the write-ahead log if it is a separate one.
    pub fn directories(&self) -> impl Iterator<Item = &Path> {
        std::iter::once(&self.data_dir).chain(&self.wal_dir).map(PathBuf::as_path)
    }

    /// The initial cluster as `NAME=URL,...`, sorted by name.
    pub fn initial_cluster_text(&self) -> String {
        self.clone().into_current().initial_cluster_text()
    }
}
