//! The identity of a member without data, from its settings and from the answers of other members.
//!
//! The IDs are derived from the settings as in etcd, so members with the same settings agree on them.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use ringd_storage::ids::{ClusterId, RaftIndex};
use ringd_storage::log::format::Identity;
use ringd_storage::payload::FormatLevel;

use super::etcd::join::EtcdCluster;
use crate::api::peer_members;
use crate::config::server::Config;
use crate::config::url::Url;
use crate::core::cluster::membership::{self, BOOTSTRAP_TERM, Member};
use crate::core::cluster::process_info::ProcessInfo;
use crate::shell::net::tls::files::TlsContext;
use crate::shell::net::{dial, http_client, transfer};
use crate::wire::peer_handshake::parse_response;
use crate::wire::peer_headers::{StartHeaders, parse_index, parse_process_info};

/// The answer of another member.
#[derive(Clone)]
pub struct ClusterFacts {
    /// The cluster to which the answering member belongs, or which it would bootstrap.
    pub cluster: ClusterId,
    /// The members of the cluster. Empty if the answering member has no log.
    pub members: Vec<Member>,
    /// Whether there was an election since the cluster was bootstrapped.
    pub had_election: bool,
    /// Whether the members came without a term, as from etcd and from ringd in a trial.
    pub lacks_term: bool,
    /// The entry up to which `members` is current.
    pub index: RaftIndex,
    pub info: ProcessInfo,
    pub(crate) start: StartHeaders,
    /// Only set by [`super::etcd::join::ask_cluster`].
    pub etcd: Option<EtcdCluster>,
}

/// The members of `--initial-cluster`.
#[must_use]
pub fn initial_members(config: &Config) -> Vec<Member> {
    let token = &config.initial_cluster_token;
    let members = config.initial_cluster.iter().map(|(name, urls)| {
        let peer_urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
        let id = membership::member_id(&peer_urls, token);
        Member { id, name: name.clone(), peer_urls, client_urls: Vec::new() }
    });
    members.collect()
}

/// The identity of this member in a new cluster. `None` if `--initial-cluster` doesn't contain its name.
#[must_use]
pub fn founding_identity(config: &Config) -> Option<Identity> {
    let members = initial_members(config);
    let own = members.iter().find(|member| member.name == config.name)?;
    Some(Identity { cluster: membership::cluster_id(members.iter().map(|member| member.id)), member: own.id })
}

/// The hash by which members compare their `--initial-cluster-token`.
#[must_use]
pub fn token_hash(token: &str) -> u64 {
    membership::member_id(&[String::new()], token).get()
}

/// Determines the format level of a member that doesn't announce it. Members of level 1 don't send their term with the
/// list of members.
///
/// # Errors
/// The reason why there is no usable answer.
pub async fn ask_format_level(tls: &TlsContext, url: &Url, limit: Duration) -> Result<FormatLevel, String> {
    let response = transfer::limited(limit, http_client::get(tls, url, "/members")).await;
    let response = response.map_err(|error| error.to_string())?;
    let head = parse_response(&response.raw_head).ok().flatten().ok_or("its answer is not HTTP")?;
    match (head.status, head.term) {
        // Status 503 means that the member has no log yet. A member of level 1 answers with an empty list instead.
        (503, _) | (200, Some(_)) => Ok(FormatLevel::LEVEL_2),
        (200, None) => Ok(FormatLevel::LEVEL_1),
        (status, _) => Err(format!("it answered with status {status}")),
    }
}

/// The reason why there is no usable answer.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub struct AskError {
    pub why: String,
    /// Whether a process has accepted the connection, and has not answered in time.
    pub is_silent: bool,
}

impl From<String> for AskError {
    fn from(why: String) -> Self {
        Self { why, is_silent: false }
    }
}

/// Asks a member about its cluster.
///
/// # Errors
/// There is no usable answer.
pub async fn ask(tls: &TlsContext, url: &Url, limit: Duration) -> Result<ClusterFacts, AskError> {
    let is_connected = Cell::new(false);
    let exchange = async {
        let mut stream = dial::reach_reporting(tls, url, dial::CONNECT_LIMIT, || is_connected.set(true)).await?;
        http_client::get_on(&mut stream, url, "/members").await
    };
    let failure = |error: io::Error| AskError {
        why: error.to_string(),
        is_silent: is_connected.get() && error.kind() == io::ErrorKind::TimedOut,
    };
    let http_client::HttpResponse { raw_head, body, .. } = transfer::limited(limit, exchange).await.map_err(failure)?;

    let head = parse_response(&raw_head).ok().flatten().ok_or_else(|| "its answer is not HTTP".to_owned())?;
    let (has_log, cluster) = match (head.status, head.cluster) {
        (status @ (200 | 503), Some(cluster)) => (status == 200, cluster),
        (status, _) => return Err(format!("it answered with status {status}").into()),
    };
    Ok(ClusterFacts {
        cluster,
        members: if has_log { peer_members::parse(&body)? } else { Vec::new() },
        had_election: has_log && head.term != Some(BOOTSTRAP_TERM),
        lacks_term: has_log && head.term.is_none(),
        index: parse_index(&raw_head),
        info: parse_process_info(&raw_head).unwrap_or_default(),
        start: StartHeaders::parse(&raw_head),
        etcd: None,
    })
}
