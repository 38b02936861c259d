//! `--check-config`: checks the settings, files and directories without starting or changing anything.
//!
//! Where possible, it uses the same functions as the start. Blocks the thread.

use std::fmt::Write as _;
use std::io;
use std::path::Path;

use ringd_input::visible;
use ringd_storage::dir::datadir::{DataDir, examine, warn_of_access};
use ringd_storage::dir::usage::Usage;
use ringd_storage::etcd::{exchange, foreign};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::io::medium::Medium as _;
use ringd_storage::log::recover::holds_wal;
use rustix::fs::{Access, access};

use super::{directory, etcd, peer_urls, restore, role};
use crate::config::container::PROXY_HAS_NO_USERS;
use crate::config::flags::{SettingSource, shown_value};
use crate::config::joining::{Joining, ProxyMode};
use crate::config::log::LogOutput;
use crate::config::name::flag;
use crate::config::server::Config;
use crate::config::{ClusterState, StartupNotice, url};
use crate::core::disk::disk_budget::{DiskBudget, state_bytes_max};
use crate::core::disk::ledger::Ledger;
use crate::shell::host::clock;
use crate::shell::host::messages::why;
use crate::shell::net::tls::expiry::DateProblem;
use crate::shell::net::{peer_secret, tls};

/// Suspicious values ([`Config::flaws`]) as warnings and errors. They are errors only before the first start, because a
/// member with data needs the same values to find its data. A peer certificate that members may reject is always a warning.
#[must_use]
pub fn flaws(config: &Config) -> (Vec<String>, Vec<String>) {
    let mut flaws = config.flaws.clone();
    flaws.extend(config.peer_secret_file.as_deref().and_then(peer_secret::flaw));
    let has_run = has_log(config) || config.data_dir.join("proxy").is_dir();
    let (mut warnings, errors) = if has_run { (flaws, Vec::new()) } else { (Vec::new(), flaws) };

    let advertised = &config.initial_advertise_peer_urls;
    if !role::is_proxy(config) && config.listen_peer_urls.iter().chain(advertised).any(url::Url::is_secure) {
        warnings.extend(tls::own_certificate::warnings(&config.peer_tls, advertised));
    }
    (warnings, errors)
}

/// Creates the report, and returns whether the settings can be used. `others` are problems that the caller has found.
#[must_use]
pub fn report(config: &Config, others: Vec<String>) -> (String, bool) {
    let mut text = String::from("settings given:\n");
    for setting in config.settings.iter().filter(|setting| !setting.name.starts_with("check-")) {
        let source = match setting.source {
            SettingSource::Flag => "flag".to_owned(),
            SettingSource::Variable => "variable".to_owned(),
            SettingSource::File(line) => format!("file, line {line}"),
            SettingSource::DefaultHost => "RINGD_DEFAULT_HOST".to_owned(),
        };
        let value = shown_value(setting.name, &setting.value);
        let _ = writeln!(text, "  --{}={value}  ({source})", setting.name);
    }

    text.push_str("would be used:\n");
    for (name, value) in facts(config) {
        let _ = writeln!(text, "  {name:<12} {}", visible(&value));
    }

    if config.given(flag!("data-dir")).is_none() && !has_log(config) {
        text.push_str(
            "note: a start would create a new member. To check a running etcd with its own settings, run \
             `ringd --check-process PID` as root\n",
        );
    }

    let directory_errors = report_directory(config, &mut text);
    let date_errors = report_certificates(config, &mut text);

    for notice in &config.notices {
        match notice {
            StartupNotice::Info(message) => drop(writeln!(text, "note: {message}")),
            StartupNotice::Warn(message) => drop(writeln!(text, "warning: {message}")),
        }
    }
    for warning in warn_of_access(config.directories().chain(config.archive_dir.as_deref())) {
        let _ = writeln!(text, "warning: {warning}");
    }

    let (warnings, errors) = flaws(config);
    for warning in warnings.into_iter().chain(quota_warning(config)) {
        let _ = writeln!(text, "warning: {warning}");
    }

    let problems = [errors, problems(config), directory_errors, date_errors, others].concat();
    for problem in &problems {
        let _ = writeln!(text, "error: {problem}");
    }

    text.push_str(if problems.is_empty() {
        "the configuration is good\n"
    } else {
        "the configuration cannot be used\n"
    });
    (text, problems.is_empty())
}

/// Appends what a start would do with files of etcd to `text`. Returns the errors about the content of the data directory.
fn report_directory(config: &Config, text: &mut String) -> Vec<String> {
    if is_exchanging(config) {
        text.push_str("note: a start completes the exchange of etcd's files for ringd's; the way back is closed\n");
        return Vec::new();
    }
    if etcd::owns_directory(config) {
        return etcd::report::append(config, text);
    }

    let unusable = examine(&config.data_dir, config.wal_dir.as_deref()).err();
    let is_restored_again = config.restore_from.is_some() && DataDir::is_marked_incomplete(&config.data_dir);
    Vec::from_iter(unusable.filter(|_| !is_restored_again).map(|error| error.to_string()))
}

/// Warns if the disk is full before the quota is.
fn quota_warning(config: &Config) -> Option<String> {
    let quota = Some(config.ceilings.quota).filter(|quota| *quota < u64::MAX && !role::is_proxy(config))?;
    let usage = disk_usage(config).ok()?;
    let fitting = state_bytes_max(&usage, DiskBudget::new(&usage, config.limits.body_bytes_max).segment_bytes);

    (quota > fitting).then(|| {
        format!(
            "--quota-backend-bytes is {} MiB, but the disk has room for only {} MiB of data, because ringd needs three times their \
             size. Unlike a full quota, a full disk also stops the renewals of Kubernetes: enlarge the disk, or lower the quota to {}MiB",
            quota >> 20,
            fitting >> 20,
            // The rest is for the reserve of the quota.
            ((fitting / 4 * 3) >> 20).max(1)
        )
    })
}

/// The space that the member has, or would get at its first start.
fn disk_usage(config: &Config) -> io::Result<Usage> {
    let closest = |path: &Path| FsMedium::open(path.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new(".")));
    let (wal, snap) = (closest(&role::wal_dir(config))?, closest(&config.data_dir.join("member/snap"))?);
    if has_log(config) && !etcd::owns_directory(config) {
        return Ok(Ledger::measure(&wal, &snap)?.usage());
    }

    let (log_free, snapshots_free) = (wal.free_bytes()?, snap.free_bytes()?);
    Ok(Usage { log: 0, snapshots: 0, log_free, snapshots_free, is_shared: wal.shares_disk(&snap)? })
}

fn is_exchanging(config: &Config) -> bool {
    exchange::is_pending(&config.data_dir, config.wal_dir.as_deref())
}

/// Appends the dates of all certificates and the warnings about them to `text`. Returns the errors.
fn report_certificates(config: &Config, text: &mut String) -> Vec<String> {
    let mut all = Vec::new();
    for certificate in [&config.client_tls, &config.peer_tls].into_iter().flat_map(tls::files::validities) {
        if !all.contains(&certificate) {
            all.push(certificate);
        }
    }
    if !all.is_empty() {
        text.push_str("certificates:\n");
    }
    for certificate in &all {
        let _ = writeln!(text, "  {certificate}");
    }

    let (now, mut errors) = (clock::now().get() / 1_000_000_000, Vec::new());
    for problem in all.iter().filter_map(|certificate| certificate.problem(now)) {
        match problem {
            DateProblem::Invalid(message) => errors.push(message),
            DateProblem::ExpiresSoon(message) => _ = writeln!(text, "warning: {message}"),
        }
    }
    errors
}

/// The resulting configuration, as names and values.
fn facts(config: &Config) -> Vec<(&'static str, String)> {
    let description = match (&config.joining.discovery, &config.joining.srv) {
        _ if role::is_proxy(config) => match config.proxy.mode {
            ProxyMode::ReadOnly => "a proxy that forwards only reads".to_owned(),
            _ => "a proxy".to_owned(),
        },
        // A member that has a log keeps its role and its cluster.
        _ if has_log(config) => {
            "a member that has been started before; --initial-cluster and discovery are ignored".to_owned()
        }
        (Some(url), _) => format!("a member that finds the others with the discovery service {}", url.text),
        (_, Some(srv)) => format!("a member that finds the others with the SRV records of {}", srv.domain),
        _ if let Some(service) = &config.joining.v3_discovery => {
            format!("a member that finds the others with the discovery service {}", url::join(&service.endpoints))
        }
        _ if config.initial_cluster_state == ClusterState::Auto && config.initial_cluster.len() > 1 => {
            format!(
                "a member of {}: joins this cluster if it exists, and otherwise bootstraps it with the others",
                config.initial_cluster_text()
            )
        }
        _ => format!("a member of {}", config.initial_cluster_text()),
    };
    let log = config.log.outputs.iter().map(|output| match output {
        LogOutput::Stderr => "stderr".to_owned(),
        LogOutput::Stdout => "stdout".to_owned(),
        LogOutput::Journal => "systemd/journal".to_owned(),
        LogOutput::File(path) => path.display().to_string(),
    });
    vec![
        ("name", config.name.clone()),
        ("as", description),
        ("data", config.data_dir.display().to_string()),
        ("log (WAL)", role::wal_dir(config).display().to_string()),
        (
            "clients",
            format!(
                "{}, advertised as {}",
                url::join(&config.listen_client_urls),
                url::join(&config.advertise_client_urls)
            ),
        ),
        (
            "peers",
            format!(
                "{}, advertised as {}",
                url::join(&config.listen_peer_urls),
                url::join(&config.initial_advertise_peer_urls)
            ),
        ),
        (
            "timing",
            format!(
                "heartbeat {} ms, election {} ms",
                config.heartbeat_interval.as_millis(),
                config.election_timeout.as_millis()
            ),
        ),
        ("log", format!("{} from level {:?}", log.collect::<Vec<_>>().join(", "), config.log.level)),
    ]
}

fn problems(config: &Config) -> Vec<String> {
    let mut problems = Vec::new();
    let is_proxy = role::is_proxy(config);
    if is_proxy && config.root_password.is_some() {
        problems.push(PROXY_HAS_NO_USERS.to_owned());
    }

    for dir in config.directories() {
        problems.extend(directory::check(dir).err().map(|error| error.to_string()));
    }

    for settings in [&config.client_tls, &config.peer_tls] {
        problems.extend(tls::files::check(settings).err());
    }

    if let Some(path) = config.restore_from.as_deref().filter(|_| !has_log(config)) {
        problems.extend(restore::problem(path, config).map(|error| error.to_string()));
    }
    problems.extend(config.peer_secret_file.as_deref().and_then(|path| peer_secret::read(path).err()));

    for output in &config.log.outputs {
        let LogOutput::File(path) = output else { continue };
        let is_there = path.exists();
        let usable = if is_there { access(path, Access::WRITE_OK).map_err(io::Error::from) } else { Ok(()) };
        problems.extend(usable.err().map(|error| format!("cannot log to {}: {}", path.display(), why(&error))));
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        if !is_there && let Err(error) = access(parent, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from) {
            problems.push(format!("cannot log to {}: {}: {}", path.display(), parent.display(), why(&error)));
        }
    }

    let Joining { discovery, v3_discovery, srv, .. } = &config.joining;
    let is_discovered = discovery.is_some() || v3_discovery.is_some() || srv.is_some();
    if !is_proxy && !is_discovered && !has_log(config) {
        problems.extend(peer_urls::check_once(config).err());
    }
    problems
}

/// Whether there is a write-ahead log. Returns false after an error. [`directory::check`] and [`examine`] report the
/// causes of most errors.
fn has_log(config: &Config) -> bool {
    if is_exchanging(config) || etcd::owns_directory(config) {
        return true;
    }

    let dir = role::wal_dir(config);
    dir.is_dir()
        && foreign::check_directory(&dir).is_ok()
        && FsMedium::open(&dir).is_ok_and(|medium| holds_wal(&medium).unwrap_or(false))
}
