//! A member without data in an etcd cluster. It gets an empty directory in etcd's format, and everything else from the leader.

use std::rc::Rc;
use std::time::Duration;

use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::ids::MemberId;
use ringd_storage::payload::origin::EtcdVersion;

use super::refusals;
use super::survey::Survey;
use crate::config::server::Config;
use crate::config::url::Url;
use crate::shell::boot::identity::{AskError, ClusterFacts, ask};
use crate::shell::boot::rounds::Rounds;
use crate::shell::boot::{StartError, explain, survey};
use crate::shell::net::tls::files::TlsContext;
use crate::shell::net::{http_client, transfer};

/// Time limit for each further question to a member that has answered the first one.
const ASK_LIMIT: Duration = Duration::from_secs(10);
/// Time limit for questions that may stay unanswered. etcd reports a downgrade only while it has a leader.
const OPTIONAL_ASK_LIMIT: Duration = Duration::from_secs(1);

/// A cluster that runs etcd or is in a trial.
#[derive(Clone, Copy, Debug)]
pub struct EtcdCluster {
    pub version: EtcdVersion,
    pub is_downgrading: bool,
}

/// Like [`ask`], and also finds out whether the cluster runs etcd.
///
/// # Errors
/// The reason why there is no usable answer.
pub async fn ask_cluster(tls: &TlsContext, url: &Url, limit: Duration) -> Result<ClusterFacts, AskError> {
    let facts = ask(tls, url, limit).await?;
    let get = async |path, limit| {
        let response = transfer::limited(limit, http_client::request(tls, url, "GET", path, facts.cluster, &[])).await;
        response.map_err(|error| format!("{path}: {error}"))
    };

    // ringd 0.1.0 doesn't send its term either.
    if !facts.lacks_term || get("/raft/probing", ASK_LIMIT).await?.head.status != 200 {
        return Ok(facts);
    }

    let version =
        parse_version(&get("/version", ASK_LIMIT).await?.body).ok_or_else(|| "it reports no version".to_owned())?;
    let is_downgrading = get("/downgrade/enabled", OPTIONAL_ASK_LIMIT).await.is_ok_and(|answer| answer.body == b"true");

    // While a restarted etcd replays its log, its list may have a removed member with the URLs of this one. etcd 3.5 and later
    // catch up before they answer the question above.
    let facts = ask(tls, url, limit).await?;
    Ok(ClusterFacts { etcd: facts.lacks_term.then_some(EtcdCluster { version, is_downgrading }), ..facts })
}

/// The version of the cluster in the answer to `/version`, or that of the member if the cluster has none yet.
fn parse_version(body: &[u8]) -> Option<EtcdVersion> {
    let answer: serde_json::Value = serde_json::from_slice(body).ok()?;
    let version = |name| EtcdVersion::parse(answer.get(name)?.as_str()?);
    version("etcdcluster").filter(|version| !refusals::UNDECIDED.contains(version)).or_else(|| version("etcdserver"))
}

/// Checks whether this member can join, before its directory is created.
pub(super) fn check(config: &Config, own: MemberId, facts: &ClusterFacts) -> Result<(), StartError> {
    let ClusterFacts { members, etcd, .. } = facts;
    let etcd = etcd.expect("the cluster runs etcd");

    // etcd never sends entries again that a member has acknowledged.
    if members.iter().any(|member| member.id == own && !member.client_urls.is_empty()) {
        return Err(StartError::Config(explain::already_bootstrapped(config, own, members)));
    }
    let mut reasons = refusals::of_cluster(etcd.version, etcd.is_downgrading);
    reasons.extend(refusals::of_settings(config, true));
    reasons.extend(refusals::of_request_limit(config));
    refusals::check(reasons)
}

/// Asks for the members again if this member was stopped before its log had the entry that adds it.
pub(super) async fn resume(
    config: &Config,
    tls: &Rc<TlsContext>,
    etcd: &EtcdDir,
    survey: &Survey,
) -> Option<ClusterFacts> {
    let members = &survey.logged.members;
    if members.get(survey.own).is_some() || members.is_removed(survey.own) {
        return None;
    }

    let mut rounds = Rounds::begin();
    loop {
        let answers = survey::Survey::take(config, tls, Vec::new(), rounds.ask_limit()).await;
        if answers.newest_list().is_some() || answers.configured().next().is_none() {
            return answers.newest_list().filter(|facts| facts.cluster == etcd.identity.cluster).cloned();
        }

        rounds.warn(explain::no_list(&answers), "");
        rounds.pause().await;
    }
}

/// Explains why a member that has founded a cluster waits, if one of the others at `urls` has started etcd since then.
pub async fn explain_other_founder(tls: &TlsContext, urls: Vec<Url>) -> Option<String> {
    for url in urls {
        if ask_cluster(tls, &url, OPTIONAL_ASK_LIMIT).await.is_ok_and(|facts| facts.etcd.is_some()) {
            return Some(format!(
                "the member at {url} runs etcd, and ringd can't found a cluster together with etcd. This member has no data \
                 yet: stop it, move its data directory away, and start it with --initial-cluster-state existing"
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_of_a_member_counts_until_its_cluster_has_one() {
        let version =
            |cluster| parse_version(format!(r#"{{"etcdserver":"3.6.4","etcdcluster":"{cluster}"}}"#).as_bytes());
        assert_eq!(version("3.5.0"), Some(EtcdVersion::V3_5));
        assert_eq!(["not_decided", "3.0.0"].map(version), [Some(EtcdVersion::V3_6); 2]);
        assert_eq!(parse_version(b"{}"), None);
    }
}
