//! Determines whether the process is a member or a proxy, and of which cluster.
//!
//! A data directory that was used by a member or a proxy keeps this role, regardless of the settings. The discovery
//! service and SRV records are used only if there is no log yet.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use ringd_storage::etcd::exchange;

use super::{StartError, discovery, discovery_v3, disk, etcd, identity, peer_urls, restore, srv};
use crate::api::v2::discovery::{DiscoveryClient, DiscoveryError};
use crate::config::ClusterState;
use crate::config::joining::{Joining, ProxyMode};
use crate::config::server::Config;
use crate::config::url::{self, Url};

#[derive(Debug)]
pub enum ProcessRole {
    /// A member with settings that include the result of discovery.
    Member(Box<Config>),
    Proxy,
}

/// The previous use of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DirectoryUse {
    Member,
    Proxy,
    None,
}

impl DirectoryUse {
    fn is_proxy(self, mode: ProxyMode) -> bool {
        self == Self::Proxy || (self == Self::None && mode != ProxyMode::Off)
    }
}

/// Logs the build and the most important settings.
///
/// # Errors
/// The data directory can't be read.
pub fn log_start(config: &Config) -> Result<(), StartError> {
    let has_run = list(&config.data_dir)?.iter().any(|name| name == "member" || name == "proxy");
    let before = if has_run { "used before" } else { "new" };
    tracing::info!(
        "ringd {} (the APIs of etcd {}) starts as {:?}: data in {} ({before}), clients at {}, members at {}",
        env!("CARGO_PKG_VERSION"),
        config.etcd_version,
        config.name,
        config.data_dir.display(),
        url::join(&config.listen_client_urls),
        url::join(&config.listen_peer_urls)
    );

    if env!("OPT_LEVEL") == "0" {
        tracing::info!(
            "this build is unoptimized and many times slower: for production and benchmarks, build ringd with --release"
        );
    }
    Ok(())
}

/// Determines the role. Discovery may wait for other members.
///
/// # Errors
/// [`StartError::DataDir`] or `Io` if the data directory can't be used, otherwise [`StartError::Config`] with etcd's
/// message.
pub async fn decide(config: &Config) -> Result<ProcessRole, StartError> {
    if exchange::resume(&config.data_dir, config.wal_dir.as_deref())? {
        tracing::info!("completed the interrupted exchange of etcd's files for ringd's: the way back is closed");
    }

    // Reports an unusable data directory before a port is opened, and before this member registers with a discovery
    // service.
    let is_etcds = etcd::owns_directory(config);
    if !is_etcds {
        restore::discard_interrupted(config)?;
        disk::examine(config)?;
    }

    let (used, unknown) = previous_use(&config.data_dir)?;
    for name in unknown {
        tracing::warn!(
            "found invalid file/dir {name} under data dir {} (Ignore this if you are upgrading etcd)",
            config.data_dir.display()
        );
    }

    if let Some(role) = match used {
        DirectoryUse::Member => Some("member"),
        DirectoryUse::Proxy => Some("proxy"),
        DirectoryUse::None => None,
    } {
        tracing::info!("the server is already initialized as {role} before, starting as etcd {role}...");
    }
    if used.is_proxy(config.proxy.mode) {
        return Ok(ProcessRole::Proxy);
    }

    let wal_dir = wal_dir(config);
    if is_etcds || holds_log(&wal_dir)? {
        if config.joining.discovery.is_some() || config.joining.v3_discovery.is_some() {
            tracing::warn!(
                "discovery token ignored since a cluster has already been initialized. Valid log found at {:?}",
                wal_dir.display()
            );
        }
        return Ok(ProcessRole::Member(Box::new(config.clone())));
    }
    match &config.joining {
        Joining { srv: Some(_), .. } => {
            let initial_cluster = find_by_srv(config).await?;
            if !initial_cluster.contains_key(&config.name) {
                let text = format!("cannot find local etcd member {:?} in SRV records", config.name);
                return Err(StartError::Config(format!("error setting up initial cluster: {text}")));
            }
            // The SRV records may contain another host name for this member than its settings.
            let mut initial_advertise_peer_urls = config.initial_advertise_peer_urls.clone();
            if initial_cluster[&config.name].len() == initial_advertise_peer_urls.len() {
                initial_advertise_peer_urls.clone_from(&initial_cluster[&config.name]);
            }
            Ok(ProcessRole::Member(Box::new(Config { initial_cluster, initial_advertise_peer_urls, ..config.clone() })))
        }
        Joining { discovery: Some(_), .. } | Joining { v3_discovery: Some(_), .. } => join(config).await,
        _ => Ok(ProcessRole::Member(Box::new(config.clone()))),
    }
}

/// Registers this member with a discovery service, and finds the other members.
async fn join(config: &Config) -> Result<ProcessRole, StartError> {
    if config.initial_cluster_state == ClusterState::Existing {
        let text = "discovery URL should not be set when joining existing initial cluster";
        return Err(StartError::Config(text.to_owned()));
    }
    peer_urls::check(config).await.map_err(StartError::Config)?;

    let own = identity::founding_identity(config)
        .expect("`peer_urls::check` has found this member in the initial cluster")
        .member;
    let contents = config.initial_cluster_text();

    let found = match &config.joining {
        Joining { discovery: Some(service), discovery_proxy, .. } => {
            tracing::info!("discovery URL= {}", service.text);
            let discovery = DiscoveryClient::join(&service.path, &own.to_string(), &contents);
            discovery::run(service, discovery_proxy.as_ref(), discovery).await
        }
        Joining { v3_discovery: Some(service), .. } => discovery_v3::run(service, Some((own, &contents))).await,
        _ => unreachable!("the caller has found a discovery service"),
    };
    match found {
        Ok(initial_cluster) => {
            if url::has_duplicates(&initial_cluster) {
                let urls: Vec<Url> = initial_cluster.into_values().flatten().collect();
                return Err(StartError::Config(format!("discovery cluster {} has duplicate url", url::join(&urls))));
            }
            Ok(ProcessRole::Member(Box::new(Config { initial_cluster, ..config.clone() })))
        }
        // This member has lost its data, and its peers may call it.
        Err(DiscoveryError::DuplicateId) if config.rejoin => Ok(ProcessRole::Member(Box::new(Config {
            initial_cluster_state: ClusterState::Existing,
            ..config.clone()
        }))),
        // As in etcd, only the v2 discovery service makes a proxy of an additional member.
        Err(DiscoveryError::Full) if config.joining.may_fall_back() => {
            tracing::info!("discovery cluster full, falling back to proxy");
            Ok(ProcessRole::Proxy)
        }
        Err(error) => Err(StartError::Config(explain(config, &error))),
    }
}

/// Logs etcd's advice for a failed discovery, and returns the error message with which the process ends.
pub(super) fn explain(config: &Config, error: &DiscoveryError) -> String {
    // The URL or token of the discovery service.
    let token = &config.initial_cluster_token;
    match error {
        DiscoveryError::DuplicateId => {
            tracing::error!(
                "member {:?} has previously registered with discovery service token ({token}).",
                config.name
            );
            tracing::error!(
                "But ringd could not find valid cluster configuration in the given data dir ({}).",
                config.data_dir.display()
            );
            tracing::info!("Please check the given data dir path if the previous bootstrap succeeded");
            tracing::info!("or use a new discovery token if the previous bootstrap failed.");
        }
        DiscoveryError::DuplicateName => {
            tracing::error!("member with duplicated name has registered with discovery service token({token}).");
            tracing::error!("please check (cURL) the discovery token for more information.");
            tracing::error!("please do not reuse the discovery token and generate a new one to bootstrap the cluster.");
        }
        _ => {
            tracing::info!("discovery token {token} was used, but failed to bootstrap the cluster.");
            tracing::info!("please generate a new discovery token and try to bootstrap again.");
        }
    }
    format!("failed to join discovery cluster ({error})")
}

/// The peer URLs of a cluster, for the first start of a proxy.
///
/// # Errors
/// [`StartError::Config`] if discovery fails.
pub async fn peers_for_proxy(config: &Config) -> Result<Vec<String>, StartError> {
    let cluster = match &config.joining {
        Joining { srv: Some(_), .. } => find_by_srv(config).await?,
        Joining { discovery: Some(service), discovery_proxy, .. } => {
            let discovered =
                discovery::run(service, discovery_proxy.as_ref(), DiscoveryClient::for_proxy(&service.path)).await;
            discovered.map_err(|error| StartError::Config(error.to_string()))?
        }
        Joining { v3_discovery: Some(service), .. } => {
            discovery_v3::run(service, None).await.map_err(|error| StartError::Config(error.to_string()))?
        }
        _ => config.initial_cluster.clone(),
    };
    let mut urls: Vec<String> = cluster.values().flatten().map(ToString::to_string).collect();
    urls.sort();
    Ok(urls)
}

async fn find_by_srv(config: &Config) -> Result<BTreeMap<String, Vec<Url>>, StartError> {
    let srv = config.joining.srv.as_ref().expect("the caller has found `--discovery-srv`");
    let found = srv::resolve(srv, &config.name, &config.initial_advertise_peer_urls).await;
    found.map_err(|error| {
        tracing::error!("couldn't resolve during SRV discovery ({error})");
        StartError::Config(format!("error setting up initial cluster: {error}"))
    })
}

/// Lists the names in a directory. A missing directory counts as empty.
fn list(dir: &Path) -> io::Result<Vec<String>> {
    match std::fs::read_dir(dir) {
        Ok(entries) => entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(io::Error::new(error.kind(), format!("cannot list {}: {error}", dir.display()))),
    }
}

/// The directory of the write-ahead log.
pub fn wal_dir(config: &Config) -> PathBuf {
    config.wal_dir.clone().unwrap_or_else(|| config.data_dir.join("member").join("wal"))
}

/// Whether the data directory or `--proxy` makes this process a proxy. An earlier use of the directory has priority.
pub(super) fn is_proxy(config: &Config) -> bool {
    previous_use(&config.data_dir).is_ok_and(|(used, _)| used.is_proxy(config.proxy.mode))
}

/// The use of a data directory, and the names that don't belong there.
fn previous_use(data_dir: &Path) -> Result<(DirectoryUse, Vec<String>), StartError> {
    let (mut used, mut unknown) = (DirectoryUse::None, Vec::new());
    for name in list(data_dir)? {
        used = match (name.as_str(), used) {
            ("member", DirectoryUse::None | DirectoryUse::Member) => DirectoryUse::Member,
            ("proxy", DirectoryUse::None | DirectoryUse::Proxy) => DirectoryUse::Proxy,
            ("member" | "proxy", _) => {
                let text = "invalid datadir. Both member and proxy directories exist.";
                return Err(StartError::Config(text.to_owned()));
            }
            ("member.ringd" | "member.etcd", _) => used,
            _ => {
                unknown.push(name);
                used
            }
        };
    }
    Ok((used, unknown))
}

/// Whether a WAL directory has a log of ringd or etcd.
pub fn holds_log(wal_dir: &Path) -> io::Result<bool> {
    Ok(list(wal_dir)?.iter().any(|name| name.ends_with(".wal")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_previous_use_of_a_directory_is_recognized() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        assert_eq!(previous_use(&root.join("nothing")).unwrap().0, DirectoryUse::None);
        std::fs::write(root.join("lost+found"), b"").unwrap();
        assert_eq!(previous_use(root).unwrap().0, DirectoryUse::None);
        std::fs::create_dir(root.join("proxy")).unwrap();
        assert_eq!(previous_use(root).unwrap().0, DirectoryUse::Proxy);
        std::fs::create_dir_all(root.join("member/wal")).unwrap();
        let both = previous_use(root).unwrap_err().to_string();
        assert_eq!(both, "invalid datadir. Both member and proxy directories exist.");
        let wal = root.join("member/wal");
        assert!(!holds_log(&wal).unwrap());
        std::fs::write(wal.join("0000000000000001-0000000000000001.wal"), b"").unwrap();
        assert!(holds_log(&wal).unwrap());
    }
}
