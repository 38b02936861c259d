//! The checked settings of a member or a v2 proxy.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::access::AccessSettings;
use super::comparison::ComparisonSettings;
use super::container::{self, ContainerSettings, RootPassword};
use super::error::{ConfigError, StartupNotice, invalid, usage};
use super::flags::Setting;
use super::joining::{Joining, ProxySettings};
use super::log::LogSettings;
use super::name::{FlagName, flag};
use super::settings::{self, SettingValues};
use super::tls::TlsSettings;
use super::url::{self, ListenAddress, Url};
use super::v3::{AutoCompaction, TokenSettings, V3Limits};
use super::{Ceilings, ClusterState, Cors, LogClients, RingKind, Timeouts, go_flags, page, summary, version_text};
use crate::wire::http_request::Limits;

/// All settings, after the checks that apply to every start and need neither disk nor network. `flags.rs` describes the
/// flags for most fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    /// Directory of the write-ahead log if it isn't in `data_dir`.
    pub wal_dir: Option<PathBuf>,
    pub listen_client_urls: Vec<Url>,
    /// The addresses of `listen_client_urls` without duplicates.
    pub listen_client_addresses: Vec<ListenAddress>,
    pub listen_peer_urls: Vec<Url>,
    /// The addresses of `listen_peer_urls` without duplicates.
    pub listen_peer_addresses: Vec<ListenAddress>,
    /// Listeners that serve only metrics and health checks.
    pub listen_metrics_urls: Vec<Url>,
    /// The addresses of `listen_metrics_urls` without duplicates.
    pub listen_metrics_addresses: Vec<ListenAddress>,
    /// `--metrics=extensive`.
    pub metrics_extensive: bool,
    /// `--enable-pprof`.
    pub pprof: bool,
    /// Other processes can listen on the same ports.
    pub reuse_port: bool,
    pub advertise_client_urls: Vec<Url>,
    pub initial_advertise_peer_urls: Vec<Url>,
    /// The peer URLs of each founding member by its name. See [`Config::check_bootstrap`].
    pub initial_cluster: BTreeMap<String, Vec<Url>>,
    pub initial_cluster_state: ClusterState,
    pub client_tls: TlsSettings,
    pub peer_tls: TlsSettings,
    /// The address from which this member connects to the others. `None` leaves the choice to the kernel.
    pub local_peer_address: Option<IpAddr>,
    pub peer_secret_file: Option<PathBuf>,
    /// Part of the input from which the cluster ID is derived.
    pub initial_cluster_token: String,
    /// A snapshot file of etcd, with whose v3 data a new cluster starts.
    pub restore_from: Option<PathBuf>,
    pub joining: Joining,
    pub proxy: ProxySettings,
    /// Start a new cluster that has only this member and its data.
    pub force_new_cluster: bool,
    /// `--ringd-rejoin`.
    pub rejoin: bool,
    /// `--ringd-slow-leader-handover`.
    pub slow_leader_handover: bool,
    /// `--ringd-skip-unreadable-entries`.
    pub skip_unreadable_entries: bool,
    /// `--max-request-bytes` as it was given, which is the limit of etcd members with the same flags.
    pub etcd_request_bytes_max: u64,
    /// `--ringd-allow-old-etcd`.
    pub allow_old_etcd: bool,
    /// `--ringd-takeover manual`.
    pub is_takeover_manual: bool,
    pub comparison: ComparisonSettings,
    /// Reject membership changes that would lose the quorum.
    pub strict_reconfig_check: bool,
    /// `--max-learners`
    pub learners_max: u64,
    /// Number of applied entries between two snapshots.
    pub snapshot_count: u64,
    /// Number of entries that stay in memory after a snapshot, for slow followers.
    pub catch_up_entries: u64,
    /// Number of snapshots to keep. `None` means all.
    pub max_snapshots: Option<u64>,
    /// How far the key history should reach back. Zero keeps only the files that recovery needs.
    pub history_retention: Duration,
    pub heartbeat_interval: Duration,
    /// At least five heartbeat intervals.
    pub election_timeout: Duration,
    pub access: AccessSettings,
    /// `--ringd-strict-permissions`.
    pub strict_permissions: bool,
    pub log_clients: LogClients,
    /// The version of etcd that ringd reports to clients: three numbers.
    pub etcd_version: String,
    /// Directory that gets a continuous copy of the log and the snapshots.
    pub archive_dir: Option<PathBuf>,
    /// How far back the archive must reach. `None` keeps all its files.
    pub archive_retention: Option<Duration>,
    /// If it is set, authentication is enabled before clients are served.
    pub root_password: Option<RootPassword>,
    pub log: LogSettings,
    pub cors: Cors,
    /// Host names that clients without TLS can use for this server. `None` allows all.
    pub hosts: Option<Vec<String>>,
    /// `--ringd-ui`.
    pub has_console: bool,
    /// Maximum number of connections per listener.
    pub connections_max: u64,
    /// Limits for each HTTP/1.1 request.
    pub limits: Limits,
    pub v3_limits: V3Limits,
    /// `None` keeps all revisions until a client compacts them.
    pub auto_compaction: Option<AutoCompaction>,
    pub tokens: TokenSettings,
    /// The base-2 logarithm of the number of rounds with which bcrypt hashes a password.
    pub bcrypt_cost: u32,
    /// The memory that ringd may use, in bytes. `None` means all that the machine or the control group has.
    pub memory: Option<u64>,
    pub ceilings: Ceilings,
    /// Prefixes, and their quotas in bytes.
    pub prefix_quotas: BTreeMap<String, u64>,
    pub timeouts: Timeouts,
    /// Number of v2 events that are kept for watches that start in the past.
    pub history_events: usize,
    /// Maximum size in bytes of the v2 events that are kept.
    pub history_bytes: usize,
    /// Maximum time for which the executor polls before it sleeps.
    pub spin_before_park: Duration,
    /// `None` means io_uring if the kernel allows it, and otherwise epoll.
    pub ring: Option<RingKind>,
    /// All settings that were given, in the order of [`super::flags::FLAGS`].
    pub settings: Vec<Setting>,
    /// Print a report about the settings instead of starting.
    pub check_only: bool,
    /// The ID of the process whose settings the report is about.
    pub check_process: Option<String>,
    /// Messages to log when the log is open.
    pub notices: Vec<StartupNotice>,
    /// Problems of names, paths and similar values that are used as they are, but are probably wrong: a value with a carriage
    /// return, quotes or a placeholder. The first start of a member rejects them. A member that has data accepts them,
    /// because it may need the same values to find its data.
    pub flaws: Vec<String>,
}

impl Config {
    /// Reads the settings. `args` don't contain the program's name, the variable `HOSTNAME` must be the kernel's host name, and
    /// `read` returns the text of a file, or Go's message if it can't be read.
    ///
    /// # Errors
    /// The output of `--help` and similar flags, or an invalid setting.
    pub fn parse(
        args: impl IntoIterator<Item = OsString>,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
        read: impl Fn(&Path) -> Result<String, String>,
    ) -> Result<Self, ConfigError> {
        Self::parse_checked(args, variables, read).map_err(|error| match error {
            ConfigError::Invalid(text) => ConfigError::Invalid(text + "\n"),
            other => other,
        })
    }

    fn parse_checked(
        args: impl IntoIterator<Item = OsString>,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
        read: impl Fn(&Path) -> Result<String, String>,
    ) -> Result<Self, ConfigError> {
        let args = args
            .into_iter()
            .map(|arg| arg.into_string().map_err(|arg| usage(&format!("argument is not UTF-8: {}", arg.display()))));
        let args = go_flags::parse(args.collect::<Result<_, _>>()?).map_err(|error| match error {
            go_flags::ArgsError::Flag(text) => usage(&text),
            go_flags::ArgsError::Word(word) => invalid(&format!("'{word}' is not a valid flag")),
        })?;
        let mut values = SettingValues::new(&args);

        if values.bool(flag!("help")) && args.wants_summary {
            return Err(ConfigError::Output(summary::text()));
        }
        if values.bool(flag!("help")) {
            return Err(ConfigError::Output(go_flags::command().render_long_help().to_string()));
        }
        if values.bool(flag!("version")) {
            return Err(ConfigError::Output(version_text()));
        }
        if values.bool(flag!("man")) {
            return Err(ConfigError::Output(page::man()));
        }
        if values.bool(flag!("markdown")) {
            return Err(ConfigError::Output(page::markdown()));
        }
        if values.bool(flag!("print-seccomp")) {
            return Err(ConfigError::Output(page::SECCOMP.to_owned()));
        }
        if values.is_set(flag!("completion")) {
            let script = page::completion(values.text(flag!("completion"))).map_err(|text| usage(&text))?;
            return Err(ConfigError::Output(script));
        }

        let mut variables = settings::own_variables(variables, container::OTHERS)?;
        let container = ContainerSettings::take(&mut variables, &read)?;

        let path = match values.text(flag!("config-file")) {
            "" => variables.get("ETCD_CONFIG_FILE").cloned().unwrap_or_default(),
            path => path.to_owned(),
        };
        if path.is_empty() {
            values.add_variables(variables)?;
        } else {
            let path = Path::new(&path);
            let text = read(path).map_err(|error| invalid(&error))?;
            // etcd reads the same file on the way back.
            let takeover = variables.remove_entry(super::takeover::VARIABLE);
            values.replace_by_file(path, &text, &variables)?;
            values.add_variables(takeover.into_iter().collect())?;
        }

        values.drop_placeholder_cluster();
        container.fill(&mut values)?;
        values.find_missing_units();
        values.rename();
        values.explain_ignored();
        values.find_flaws();

        Ok(Self { root_password: container.root_password, ..values.build(&container.host_name)? })
    }

    /// The value of a setting, if it is given.
    pub(crate) fn given(&self, name: FlagName) -> Option<&str> {
        self.settings.iter().find(|setting| setting.name == name.as_str()).map(|setting| setting.value.as_str())
    }

    /// The peer URLs of this member in `--initial-cluster`, for its first start.
    ///
    /// # Errors
    /// The list contains a URL twice, or doesn't contain this member.
    pub fn listed_peer_urls(&self) -> Result<&[Url], ConfigError> {
        if url::has_duplicates(&self.initial_cluster) {
            let cluster = self.initial_cluster_text();
            return Err(ConfigError::Invalid(format!("initial cluster {cluster} has duplicate url")));
        }
        self.initial_cluster.get(&self.name).map(Vec::as_slice).ok_or_else(|| {
            ConfigError::Invalid(format!(
                "couldn't find local name {:?} in the initial cluster configuration",
                self.name
            ))
        })
    }

    /// Checks that [`Config::listed_peer_urls`] are the URLs that this member advertises. Doesn't look up host names, so
    /// URLs that differ here can still lead to the same address.
    pub fn check_bootstrap(&self) -> Result<(), ConfigError> {
        let error = |text: String| Err(ConfigError::Invalid(text));
        let listed = self.listed_peer_urls()?;
        let advertised = &self.initial_advertise_peer_urls;
        let difference = |urls: &[Url], others: &[Url]| {
            urls.iter().filter(|url| !others.iter().any(|other| other.is_same_place(url))).cloned().collect::<Vec<_>>()
        };
        let with_name =
            |urls: &[Url]| urls.iter().map(|url| format!("{}={url}", self.name)).collect::<Vec<_>>().join(",");
        let unlisted = difference(advertised, listed);
        let unadvertised = difference(listed, advertised);
        if !unadvertised.is_empty() {
            return error(format!(
                "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}",
                with_name(&unadvertised),
                url::join(advertised)
            ));
        }
        if !unlisted.is_empty() {
            return error(format!(
                "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
                url::join(&unlisted),
                with_name(listed)
            ));
        }
        Ok(())
    }

    /// The data directory, and the directory of the write-ahead log if it is a separate one.
    pub fn directories(&self) -> impl Iterator<Item = &Path> {
        std::iter::once(&self.data_dir).chain(&self.wal_dir).map(PathBuf::as_path)
    }

    /// The initial cluster as `NAME=URL,...`, sorted by name.
    pub fn initial_cluster_text(&self) -> String {
        let pairs = self.initial_cluster.iter().flat_map(|(name, urls)| urls.iter().map(move |url| (name, url)));
        pairs.map(|(name, url)| format!("{name}={url}")).collect::<Vec<_>>().join(",")
    }
}
