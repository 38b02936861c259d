//! The settings of the server: reads flags, variables or a configuration file, checks them, and builds a [`server::Config`].
//!
//! The environment and the text of files are passed in, so that equal input gives equal results. For etcd's settings, the rules
//! and error messages are those of etcd 3.4.23, with `ringd` in place of `etcd`, and values that later versions accept are accepted. It is an error to give a setting both as a
//! flag and as a variable. A configuration file replaces all flags and variables, except for `--check-config` and the variables
//! of `container.rs`. Unknown variables that start with `ETCD_` or `RINGD_` cause a warning, except for those of `takeover.rs`.

pub mod access;
mod advertised;
pub mod commands;
pub mod comparison;
mod compat;
pub mod container;
mod error;
mod features;
pub mod file;
pub mod flags;
mod go_flags;
pub mod joining;
pub mod log;
pub(crate) mod name;
mod page;
mod prefix_quotas;
pub(crate) mod server;
mod settings;
mod summary;
mod takeover;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod url;
pub mod v3;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use compat::Config;
pub use error::{ConfigError, StartupNotice};
use error::{invalid, usage};
use joining::{Joining, ProxyMode};
pub use log::LogLevel;
use log::{LogFormat, LogOutput, LogRotation, LogSettings};
use name::{FlagName, choice, flag};
use settings::SettingValues;
use tls::TlsSettings;
use url::{ListenAddress, Url};
pub use v3::V3Limits;

use crate::wire::http_request::Limits;

/// The default of [`server::Config::etcd_version`]. Clients select features by this version: kubeadm needs at least 3.5.24, and
/// kube-apiserver needs 3.7 for RangeStream.
pub const ETCD_LEVEL: &str = "3.7.1";
pub const DEFAULT_NAME: &str = "default";
/// The maximum size of any request. A request and its metadata must fit into 64 MiB, the default size of a segment of the log
/// and the size that a frame between members can hold.
pub const REQUEST_BYTES_MAX: u64 = 60 << 20;
/// Minimum of `--ringd-memory`.
const MEMORY_BYTES_MIN: u64 = 64 << 20;
/// etcd's maximum election timeout.
const ELECTION_MS_MAX: u64 = 50_000;
/// etcd's minimum ratio of election timeout and heartbeat interval, so that a few late heartbeats don't cause an election.
const HEARTBEATS_PER_ELECTION: u64 = 5;
/// Minimum of `--ringd-request-header-max`. The request heads of common clients are smaller.
const HEADER_BYTES_MIN: u64 = 1024;
/// etcd's default quota.
const QUOTA_DEFAULT_BYTES: u64 = 2 << 30;
/// The longest timeout for clients. A longer one is probably given in the wrong unit.
const SECONDS_MAX: u64 = 86_400;

/// The mechanism that executes disk operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RingKind {
    /// The kernel's io_uring.
    IoUring,
    /// Threads, whose completion is reported through epoll.
    Epoll,
}

impl RingKind {
    pub const ALL: [Self; 2] = [Self::IoUring, Self::Epoll];

    /// The name in `--ringd-ring` and in the metric `ringd_ring`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::IoUring => "io_uring",
            Self::Epoll => "epoll",
        }
    }
}

/// What the write-ahead log stores about the client of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogClients {
    /// User, address, program and trace ID.
    All,
    /// Only the user.
    User,
    None,
}

/// Limits for all clients together, in bytes. See `shell/memory/limits.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ceilings {
    /// All keys and values.
    pub quota: u64,
    /// Writes in progress.
    pub writes_pending: u64,
    /// Large request bodies that are being received.
    pub bodies: u64,
    /// The committed log entries in memory.
    pub log: u64,
    /// Large responses that clients haven't read yet.
    pub answers: u64,
}

/// Timeouts for clients in seconds. `None` means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// Time between two requests.
    pub idle: Option<NonZeroU32>,
    /// Time from the first byte of a request to the end of its head.
    pub head: Option<NonZeroU32>,
    /// Time from the end of the head to the end of the body.
    pub body: Option<NonZeroU32>,
    /// Maximum time for which a client reads less than 8 KiB per second of a response.
    pub write: Option<NonZeroU32>,
}

impl Timeouts {
    pub fn idle_limit(&self) -> Option<Duration> {
        self.idle.map(|seconds| Duration::from_secs(seconds.get().into()))
    }
}

/// `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// The members of `initial_cluster` found a new cluster.
    New,
    /// This member joins a running cluster, to which it was added before.
    Existing,
    /// The member asks the others whether the cluster exists.
    Auto,
}

/// Web pages whose scripts can use the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cors {
    Any,
    /// Only pages with exactly these origins. Responses name the origin of the request. The list may contain [`Cors::SELF`].
    Only(Vec<String>),
}

impl Cors {
    /// Stands for the origin that a request is sent to, and for all origins on loopback.
    pub const SELF: &str = "self";
}

/// The output of `--version`.
#[must_use]
pub fn version_text() -> String {
    format!("ringd Version: {}\netcd API level: {ETCD_LEVEL}\n", env!("CARGO_PKG_VERSION"))
}

fn require_certificate(urls: &[Url], settings: &TlsSettings) -> Result<(), ConfigError> {
    match urls.iter().find(|url| url.is_secure() && !settings.has_certificate()) {
        Some(url) => Err(invalid(&format!("cannot listen on TLS for {url}: KeyFile and CertFile are not presented"))),
        None => Ok(()),
    }
}

impl SettingValues {
    fn etcd_version(&self) -> Result<String, ConfigError> {
        let version = self.text(flag!("ringd-etcd-version"));
        // Clients reject signs and leading zeros.
        let is_number = |text: &str| text.parse::<u32>().is_ok_and(|number| number.to_string() == text);
        if version.split('.').count() == 3 && version.split('.').all(is_number) {
            return Ok(version.to_owned());
        }
        Err(invalid(&format!("--ringd-etcd-version must be MAJOR.MINOR.PATCH, such as {ETCD_LEVEL}, not {version:?}")))
    }

    /// Checks the settings in the order of etcd's `Validate`, and then ringd's own rules.
    fn build(mut self, host_name: &str) -> Result<server::Config, ConfigError> {
        let (listen_peer_urls, listen_peer_addresses) = self.addresses(flag!("listen-peer-urls"))?;
        let (mut listen_client_urls, mut listen_client_addresses) = self.addresses(flag!("listen-client-urls"))?;
        let (http_urls, http_addresses) = self.addresses(flag!("listen-client-http-urls"))?;
        listen_client_urls.extend(http_urls);
        for address in http_addresses {
            if !listen_client_addresses.contains(&address) {
                listen_client_addresses.push(address);
            }
        }
        let (listen_metrics_urls, listen_metrics_addresses) = self.addresses(flag!("listen-metrics-urls"))?;

        let initial_advertise_peer_urls = self.advertised_peer_urls()?;
        let mut advertise_client_urls = self.advertised(flag!("advertise-client-urls"))?;

        let joining = self.joining()?;
        let (heartbeat_interval, election_timeout) = self.timing()?;
        let proxy = self.proxy();
        // A proxy doesn't advertise URLs.
        let may_be_proxy = proxy.mode != ProxyMode::Off || joining.may_fall_back();
        if self.is_set(flag!("listen-client-urls")) && !self.is_set(flag!("advertise-client-urls")) && !may_be_proxy {
            advertise_client_urls = self.implied_client_urls(host_name)?;
        }

        if self.text(flag!("name")).is_empty() {
            return Err(invalid("--name must not be empty"));
        }
        let name = self.text(flag!("name")).to_owned();
        let data_dir = match self.text(flag!("data-dir")) {
            "" => {
                let text = format!("no data-dir provided, using default data-dir ./{name}.etcd");
                self.notices.push(StartupNotice::Warn(text));
                PathBuf::from(format!("{name}.etcd"))
            }
            path => PathBuf::from(path),
        };
        let initial_cluster = self.initial_cluster(&name, &initial_advertise_peer_urls)?;

        let etcd_request_bytes_max = self.nonzero(flag!("max-request-bytes"));
        let request_bytes_max = self.limit_request(flag!("max-request-bytes"), etcd_request_bytes_max);
        let limits = self.limits(request_bytes_max)?;

        let log = self.log()?;
        let features = self.features();

        let client_tls = self.tls(&data_dir, "client", &listen_client_urls)?;
        let peer_tls = self.tls(&data_dir, "peer", &listen_peer_urls)?;
        require_certificate(&listen_metrics_urls, &client_tls)?;

        Ok(server::Config {
            data_dir,
            client_tls,
            peer_tls,
            local_peer_address: self.local_peer_address(features, &initial_advertise_peer_urls),
            peer_secret_file: self.path(flag!("ringd-peer-secret-file")),
            wal_dir: self.path(flag!("wal-dir")),
            listen_client_urls,
            listen_client_addresses,
            listen_peer_urls,
            listen_peer_addresses,
            listen_metrics_urls,
            listen_metrics_addresses,
            metrics_extensive: self.text(flag!("metrics")) == "extensive",
            pprof: self.bool(flag!("enable-pprof")),
            reuse_port: self.bool(flag!("socket-reuse-port")),
            advertise_client_urls,
            initial_advertise_peer_urls,
            initial_cluster,
            initial_cluster_state: if self.has(choice!("initial-cluster-state", "existing")) {
                ClusterState::Existing
            } else if self.has(choice!("initial-cluster-state", "auto")) {
                ClusterState::Auto
            } else {
                ClusterState::New
            },
            restore_from: self.path(flag!("ringd-restore-from")),
            // Members that use the same discovery URL or token belong to the same cluster.
            initial_cluster_token: match &joining {
                Joining { discovery: Some(url), .. } => url.text.clone(),
                Joining { v3_discovery: Some(service), .. } => service.token.clone(),
                _ => self.text(flag!("initial-cluster-token")).to_owned(),
            },
            joining,
            proxy,
            force_new_cluster: self.bool(flag!("force-new-cluster")),
            rejoin: self.bool(flag!("ringd-rejoin")),
            slow_leader_handover: self.bool(flag!("ringd-slow-leader-handover")),
            skip_unreadable_entries: self.bool(flag!("ringd-skip-unreadable-entries")),
            etcd_request_bytes_max,
            allow_old_etcd: self.bool(flag!("ringd-allow-old-etcd")),
            is_takeover_manual: self.has(choice!("ringd-takeover", "manual")),
            comparison: self.comparison(features),
            strict_reconfig_check: self.bool(flag!("strict-reconfig-check")),
            learners_max: self.uint(flag!("max-learners")),
            // 0 means the default, as in etcd.
            snapshot_count: Some(self.uint(flag!("snapshot-count"))).filter(|&count| count > 0).unwrap_or(100_000),
            catch_up_entries: Some(self.uint(flag!("snapshot-catchup-entries")))
                .filter(|&count| count > 0)
                .unwrap_or(5000),
            history_retention: self.history_retention()?,
            max_snapshots: Some(self.uint(flag!("max-snapshots"))).filter(|&count| count > 0),
            heartbeat_interval,
            election_timeout,
            access: self.access(),
            strict_permissions: self.bool(flag!("ringd-strict-permissions")),
            archive_dir: self.path(flag!("ringd-archive-dir")),
            archive_retention: self.archive_retention()?,
            log_clients: if self.has(choice!("ringd-log-clients", "user")) {
                LogClients::User
            } else if self.has(choice!("ringd-log-clients", "none")) {
                LogClients::None
            } else {
                LogClients::All
            },
            etcd_version: self.etcd_version()?,
            root_password: None,
            log,
            cors: self.cors()?,
            hosts: self.hosts(),
            has_console: self.bool(flag!("ringd-ui")),
            connections_max: self.at_least(flag!("ringd-connections-max"), 1)?,
            limits,
            v3_limits: self.v3_limits(request_bytes_max),
            auto_compaction: self.auto_compaction()?,
            tokens: self.tokens()?,
            bcrypt_cost: self.bcrypt_cost(),
            memory: self.memory()?,
            ceilings: Ceilings {
                quota: self.quota(),
                writes_pending: self.at_least(flag!("ringd-writes-pending-bytes"), 1)?,
                bodies: self.at_least(flag!("ringd-bodies-bytes"), 1)?,
                log: self.at_least(flag!("ringd-log-bytes"), 1)?,
                answers: self.at_least(flag!("ringd-answers-bytes"), 1)?,
            },
            prefix_quotas: self.prefix_quotas()?,
            timeouts: Timeouts {
                idle: self.seconds(flag!("ringd-idle-timeout"))?,
                head: self.seconds(flag!("ringd-header-timeout"))?,
                body: self.seconds(flag!("ringd-body-timeout"))?,
                write: self.seconds(flag!("ringd-write-timeout"))?,
            },
            history_events: usize::try_from(self.at_least(flag!("ringd-history-events"), 1)?).unwrap_or(usize::MAX),
            history_bytes: usize::try_from(self.uint(flag!("ringd-history-bytes"))).unwrap_or(usize::MAX),
            spin_before_park: Duration::from_micros(self.uint(flag!("ringd-spin-before-park-us"))),
            ring: RingKind::ALL.into_iter().find(|kind| kind.name() == self.text(flag!("ringd-ring"))),
            settings: self.settings(),
            check_only: self.bool(flag!("check-config")) || self.is_set(flag!("check-process")),
            check_process: self.is_set(flag!("check-process")).then(|| self.text(flag!("check-process")).to_owned()),
            notices: self.notices,
            flaws: self.flaws,
            name,
        })
    }

    fn archive_retention(&self) -> Result<Option<Duration>, ConfigError> {
        let retention = Some(self.duration(flag!("ringd-archive-retention"))).filter(|time| !time.is_zero());
        // A number without a unit means nanoseconds, and would remove nearly the whole archive.
        if retention.is_some_and(|time| time < Duration::from_secs(1)) {
            return Err(invalid(
                "--ringd-archive-retention is below a second: give a time with a unit, such as 168h, or 0 to keep all files",
            ));
        }
        Ok(retention)
    }

    /// The URLs of a flag, and their addresses without duplicates.
    fn addresses(&self, name: FlagName) -> Result<(Vec<Url>, Vec<ListenAddress>), ConfigError> {
        let urls = self.urls(name);
        let mut addresses = Vec::with_capacity(urls.len());
        for url in &urls {
            let address = url.listen_address().map_err(|text| invalid(&text))?;
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        Ok((urls, addresses))
    }

    fn history_retention(&self) -> Result<Duration, ConfigError> {
        let time = self.duration(flag!("ringd-history-retention"));
        // A number without a unit means nanoseconds, and would remove the history.
        if !time.is_zero() && time < Duration::from_secs(1) {
            return Err(invalid(
                "--ringd-history-retention is below a second: give a time with a unit, such as 24h, or 0",
            ));
        }
        Ok(time)
    }

    fn log(&mut self) -> Result<LogSettings, ConfigError> {
        let mut level = match self.text(flag!("log-level")) {
            _ if self.bool(flag!("debug")) => LogLevel::Debug,
            "" => LogLevel::Info,
            name => log::parse_level(name).ok_or_else(|| {
                usage(&format!(
                    "invalid value {name:?} for flag -log-level: use debug, info, warn, error, panic or fatal"
                ))
            })?,
        };

        let mut modules = Vec::new();
        match log::parse_packages(self.text(flag!("log-package-levels"))) {
            Ok(packages) => {
                level = packages.all.unwrap_or(level);
                modules = packages.modules;
                self.notices.extend(packages.unknown.into_iter().map(|package| {
                    StartupNotice::Warn(format!(
                        "--log-package-levels: there is no package {package:?}; settings.md in the manual lists them"
                    ))
                }));
            }
            // etcd ignores an invalid value.
            Err(error) => self.notices.push(StartupNotice::Warn(format!(
                "couldn't parse log level string: {error}, continuing with default levels"
            ))),
        }

        let mut outputs = log::parse_outputs(self.text(flag!("log-outputs"))).map_err(|text| invalid(&text))?;
        match self.text(flag!("log-output")) {
            "stdout" if !self.is_set(flag!("log-outputs")) => outputs = vec![LogOutput::Stdout],
            "" | "default" | "stderr" | "stdout" => {}
            // etcd ignores other values without a message.
            other => self.notices.push(StartupNotice::Warn(format!(
                "--log-output must be stdout or stderr, not {other:?}: use --log-outputs for files"
            ))),
        }

        let rotation = self.log_rotation()?;
        if rotation.is_some() && !outputs.iter().any(|output| matches!(output, LogOutput::File(_))) {
            let text = "--enable-log-rotation has no effect, because --log-outputs names no file";
            self.notices.push(StartupNotice::Warn(text.to_owned()));
        }

        Ok(LogSettings {
            rotation,
            format: match (self.text(flag!("log-format")), self.text(flag!("logger"))) {
                ("json", _) | ("", "zap") => LogFormat::Json,
                ("", "capnslog") => LogFormat::Capnslog,
                _ => LogFormat::Text,
            },
            outputs,
            level,
            modules,
        })
    }

    fn log_rotation(&mut self) -> Result<Option<LogRotation>, ConfigError> {
        if !self.bool(flag!("enable-log-rotation")) {
            return Ok(None);
        }

        let mut unknown = Vec::new();
        let rotation = LogRotation::parse_noting(self.text(flag!("log-rotation-config-json")), &mut unknown);
        let warning =
            |name| StartupNotice::Warn(format!("--log-rotation-config-json: unknown field {name:?} is ignored"));
        self.notices.extend(unknown.into_iter().map(warning));
        rotation.map(Some).map_err(|error| invalid(&format!("--log-rotation-config-json: {error}")))
    }

    /// The TLS settings for listeners with these URLs. `side` is `client` or `peer`.
    fn tls(&mut self, data_dir: &Path, side: &str, urls: &[Url]) -> Result<TlsSettings, ConfigError> {
        let is_peer = side == "peer";
        let of_side = |client: FlagName, peer: FlagName| if is_peer { peer } else { client };
        let cert_auth = of_side(flag!("client-cert-auth"), flag!("peer-client-cert-auth"));
        let trusted_ca = of_side(flag!("trusted-ca-file"), flag!("peer-trusted-ca-file"));
        let auto = of_side(flag!("auto-tls"), flag!("peer-auto-tls"));
        let allowed_cn = of_side(flag!("client-cert-allowed-cn"), flag!("peer-cert-allowed-cn"));
        let allowed_hostname = of_side(flag!("client-cert-allowed-hostname"), flag!("peer-cert-allowed-hostname"));

        let settings = TlsSettings {
            cert: self.path(of_side(flag!("cert-file"), flag!("peer-cert-file"))),
            key: self.path(of_side(flag!("key-file"), flag!("peer-key-file"))),
            client_cert: self.path(flag!("peer-client-cert-file")).filter(|_| is_peer),
            client_key: self.path(flag!("peer-client-key-file")).filter(|_| is_peer),
            trusted_ca: self.path(trusted_ca),
            crl: self.path(of_side(flag!("client-crl-file"), flag!("peer-crl-file"))),
            cert_auth: self.bool(cert_auth),
            auto: self.bool(auto).then(|| data_dir.join("fixtures").join(side)),
            auto_years: Some(self.uint(flag!("self-signed-cert-validity"))).filter(|&years| years > 0),
            allowed_cns: self.allowed(allowed_cn)?,
            allowed_hostnames: self.allowed(allowed_hostname)?,
            any_server: false,
            any_address: is_peer && self.bool(flag!("peer-skip-client-san-verification")),
            cipher_suites: self.cipher_suites(side)?,
            versions: self.tls_versions()?,
        };

        if !settings.allowed_cns.is_empty() && !settings.allowed_hostnames.is_empty() {
            return Err(invalid(&format!(
                "AllowedCN and AllowedHostname are mutually exclusive (cn={:?}, hostname={:?})",
                settings.allowed_cns.join(","),
                settings.allowed_hostnames.join(",")
            )));
        }
        let is_limited = !settings.allowed_cns.is_empty() || !settings.allowed_hostnames.is_empty();
        if is_limited && !settings.wants_certificates() {
            self.notices.push(StartupNotice::Warn(format!(
                "--{allowed_cn} and --{allowed_hostname} have no effect, because no certificates are required: add \
                 --{cert_auth} or --{trusted_ca}"
            )));
        }

        if settings.client_cert.is_some() != settings.client_key.is_some() {
            return Err(invalid("--peer-client-cert-file and --peer-client-key-file must be given together"));
        }
        let has_files = settings.cert.is_some() || settings.key.is_some();
        if has_files && (settings.cert.is_none() || settings.key.is_none()) {
            let text =
                |path: &Option<PathBuf>| path.as_ref().map_or_else(String::new, |path| path.display().to_string());
            return Err(invalid(&format!(
                "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                text(&settings.key),
                text(&settings.cert)
            )));
        }
        if has_files && settings.auto.is_some() {
            self.notices.push(StartupNotice::Warn(format!("ignoring {side} auto TLS since certs given")));
        }

        require_certificate(urls, &settings)?;
        for url in urls {
            if !url.is_secure() && has_files {
                self.notices.push(StartupNotice::Warn(format!(
                    "The scheme of {side} url {url} is HTTP while {side} key/cert files are presented. Ignored {side} \
                     key/cert files."
                )));
            }
            if !url.is_secure() && settings.cert_auth {
                self.notices.push(StartupNotice::Warn(format!(
                    "The scheme of {side} url {url} is HTTP while client cert auth (--{cert_auth}) is enabled. Ignored \
                     client cert auth for this url."
                )));
            }
        }
        Ok(settings)
    }

    fn timing(&self) -> Result<(Duration, Duration), ConfigError> {
        let (heartbeat, election) = (self.uint(flag!("heartbeat-interval")), self.uint(flag!("election-timeout")));
        for (name, value) in [(flag!("heartbeat-interval"), heartbeat), (flag!("election-timeout"), election)] {
            if value == 0 {
                return Err(invalid(&format!("--{name} must be >0 (set to {value}ms)")));
            }
        }
        if heartbeat.saturating_mul(HEARTBEATS_PER_ELECTION) > election {
            return Err(invalid(&format!(
                "--election-timeout[{election}ms] should be at least as {HEARTBEATS_PER_ELECTION} times as \
                 --heartbeat-interval[{heartbeat}ms]"
            )));
        }
        if election > ELECTION_MS_MAX {
            return Err(invalid(&format!(
                "--election-timeout[{election}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
            )));
        }
        Ok((Duration::from_millis(heartbeat), Duration::from_millis(election)))
    }

    fn initial_cluster(&self, name: &str, advertised: &[Url]) -> Result<BTreeMap<String, Vec<Url>>, ConfigError> {
        if !self.is_set(flag!("initial-cluster")) || self.is_discovered() {
            return Ok(BTreeMap::from([(name.to_owned(), advertised.to_vec())]));
        }
        joining::parse_cluster(self.text(flag!("initial-cluster")))
            .map_err(|text| ConfigError::Invalid(format!("error setting up initial cluster: {text}")))
    }

    fn cors(&self) -> Result<Cors, ConfigError> {
        let text = self.text(flag!("cors"));
        if text.split(',').any(|origin| origin == "*") {
            return Ok(Cors::Any);
        }
        // `Url::parse_list` accepts an empty text, but etcd rejects an empty --cors.
        let parse = |origin| match origin {
            Cors::SELF => Ok(origin.to_owned()),
            _ => Url::parse(origin).map(|url| url.as_str().to_owned()),
        };
        let origins = text.split(',').map(parse).collect::<Result<Vec<_>, _>>();
        origins.map(Cors::Only).map_err(|error| usage(&format!("invalid value {text:?} for flag -cors: {error}")))
    }

    /// The names of `--host-whitelist`. As in etcd, spaces are part of a name.
    fn hosts(&self) -> Option<Vec<String>> {
        let hosts: Vec<String> = self.text(flag!("host-whitelist")).split(',').map(str::to_owned).collect();
        (!hosts.iter().any(|host| host == "*")).then_some(hosts)
    }

    fn quota(&mut self) -> u64 {
        match self.int(flag!("quota-backend-bytes")) {
            0 => QUOTA_DEFAULT_BYTES,
            bytes => u64::try_from(bytes).unwrap_or_else(|_| {
                self.notices.push(StartupNotice::Warn("disabling backend quota".to_owned()));
                u64::MAX
            }),
        }
    }

    fn memory(&self) -> Result<Option<u64>, ConfigError> {
        match self.text(flag!("ringd-memory")) {
            "" | "auto" => Ok(None),
            text => match ringd_input::parse_size(text).or_else(|_| text.parse()) {
                Ok(bytes) if bytes >= MEMORY_BYTES_MIN => Ok(Some(bytes)),
                _ => Err(invalid(&format!(
                    "--ringd-memory must be 'auto', or a size of at least {}MiB (set to {text:?})",
                    MEMORY_BYTES_MIN >> 20
                ))),
            },
        }
    }

    /// Reduces the value of a flag to [`REQUEST_BYTES_MAX`].
    fn limit_request(&mut self, name: FlagName, bytes: u64) -> u64 {
        if bytes > REQUEST_BYTES_MAX {
            let text = format!("--{name} is {bytes}, but no request can be larger than {REQUEST_BYTES_MAX} bytes");
            self.notices.push(StartupNotice::Warn(text));
        }
        bytes.min(REQUEST_BYTES_MAX)
    }

    /// `request` is the limit for v3 requests.
    fn limits(&mut self, request: u64) -> Result<Limits, ConfigError> {
        let header = self.at_least(flag!("ringd-request-header-max"), HEADER_BYTES_MIN)?;
        let body = self.limit_request(flag!("ringd-request-body-max"), self.uint(flag!("ringd-request-body-max")));
        Ok(Limits {
            header_bytes_max: usize::try_from(header).unwrap_or(usize::MAX),
            // In etcd, --max-request-bytes limits only v3 requests, and v2 bodies can have 10 MiB. Here, the flag also limits v2
            // bodies, but only if it is given.
            body_bytes_max: match (
                self.is_set(flag!("max-request-bytes")),
                self.is_set(flag!("ringd-request-body-max")),
            ) {
                (false, _) => body,
                (true, false) => request,
                (true, true) => body.min(request),
            },
            ..Limits::default()
        })
    }

    /// A timeout in seconds. 0 means no limit.
    fn seconds(&self, name: FlagName) -> Result<Option<NonZeroU32>, ConfigError> {
        match self.uint(name) {
            value if value > SECONDS_MAX => {
                Err(invalid(&format!("--{name} must be at most {SECONDS_MAX} (set to {value})")))
            }
            value => Ok(NonZeroU32::new(u32::try_from(value).expect("the value is at most SECONDS_MAX"))),
        }
    }

    fn at_least(&self, name: FlagName, min: u64) -> Result<u64, ConfigError> {
        match self.uint(name) {
            value if value < min => Err(invalid(&format!("--{name} must be at least {min} (set to {value})"))),
            value => Ok(value),
        }
    }
}
