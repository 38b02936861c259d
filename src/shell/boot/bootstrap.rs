//! The first start of a member, whose data directory is empty: it bootstraps a cluster or joins an existing one. Also
//! contains the restart with `--force-new-cluster`.
//!
//! 1. If another member reports that this member has already started in the cluster, this member doesn't bootstrap the
//!    cluster again with an empty log.
//! 2. A member with an empty data directory may have lost its data. Unless all other members confirm that this member
//!    never had any data, this possibility is recorded in the WAL directory before the log is created, and the member
//!    doesn't vote until it has caught up.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::ids::{ClusterId, MemberId};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::Identity;
use ringd_storage::log::recover::{Recovered, note_empty_start};
use ringd_storage::log::remedy;
use ringd_storage::payload::members::KnownMember;

use super::etcd::join::ask_cluster;
use super::identity::{ClusterFacts, FirstStart, founding_identity, initial_members};
use super::{StartError, peer_urls};
use crate::config::ClusterState;
use crate::config::server::Config;
use crate::config::url::{self, Url};
use crate::core::cluster::bootstrap::{ClusterReport, Decision, WaitReason, append_alone, bootstrap_log, decide};
use crate::core::cluster::membership::Member;
use crate::core::raft::entries::Append;
use crate::shell::host::random::random_u64;
use crate::shell::host::{clock, supervisor};
use crate::shell::net::tls::files::TlsContext;

/// Time limit for the answer from one URL of another member.
const ASK_LIMIT: Duration = Duration::from_secs(1);
/// Pause between rounds of questions about the cluster to join.
const JOIN_PAUSE: Duration = Duration::from_secs(1);
/// Number of these rounds per log message.
const ROUNDS_PER_MESSAGE: u32 = 10;
/// Like [`ASK_LIMIT`], with `--initial-cluster-state auto`. Members answer immediately, unless the machine or the network is
/// slow.
const AUTO_ASK_LIMIT: Duration = Duration::from_secs(5);
/// Pause after the first round of questions. It is short, because the members are often started together.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Longest pause between rounds.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Time before the first warning, so that members which are started one after the other cause none.
const PATIENCE: Duration = Duration::from_secs(3);
/// How often to notify systemd that the start continues.
const NOTIFY_EVERY: Duration = Duration::from_secs(5);

/// Determines the identity of this member. May wait for answers of other members.
///
/// # Errors
/// [`StartError::Config`] with etcd's message, or [`StartError::Io`].
pub async fn begin(config: &Config, tls: &Rc<TlsContext>, wal_dir: &FsMedium) -> Result<FirstStart, StartError> {
    peer_urls::check(config).await.map_err(StartError::Config)?;
    let first_start = match config.initial_cluster_state {
        ClusterState::New => bootstrap(config, tls).await?,
        ClusterState::Existing => join(config, tls).await?,
        ClusterState::Auto if is_only_member(config) => bootstrap_alone(config)?,
        ClusterState::Auto => decide_by_others(config, tls).await,
    };
    if first_start.members.len() > 1 && first_start.may_have_forgotten && first_start.etcd.is_none() {
        note_empty_start(wal_dir)?;
    }
    Ok(first_start)
}

fn other_urls(config: &Config) -> Vec<&Url> {
    config.initial_cluster.iter().filter(|(name, _)| **name != config.name).flat_map(|(_, urls)| urls).collect()
}

async fn bootstrap(config: &Config, tls: &Rc<TlsContext>) -> Result<FirstStart, StartError> {
    let identity = founding_identity(config).expect("`peer_urls::check` has found this member in the initial cluster");
    let responses = ask_others(config, tls, ASK_LIMIT).await;
    for ClusterFacts { cluster, members, .. } in responses.iter().filter_map(|(_, response)| response.as_ref().ok()) {
        let known = members.iter().find(|member| member.id == identity.member);
        if *cluster == identity.cluster && known.is_some_and(|own| !own.client_urls.is_empty()) {
            return Err(StartError::Config(already_bootstrapped(config, identity.member, members)));
        }
    }

    // etcd's first entries differ from ringd's, so this member gets them from the leader.
    let mut answers = responses.iter().filter_map(|(_, response)| response.as_ref().ok());
    if let Some(facts) = answers.find(|facts| facts.cluster == identity.cluster && facts.etcd.is_some()) {
        return Ok(joining(identity, facts));
    }

    let may_have_forgotten = conclude(config, identity, &responses).await != Decision::Bootstrap;
    Ok(FirstStart { identity, members: initial_members(config), founds: true, may_have_forgotten, etcd: None })
}

fn joining(identity: Identity, facts: &ClusterFacts) -> FirstStart {
    FirstStart { identity, members: facts.members.clone(), founds: false, may_have_forgotten: true, etcd: facts.etcd }
}

/// etcd's message, with advice.
pub(super) fn already_bootstrapped(config: &Config, own: MemberId, members: &[Member]) -> String {
    let members: Vec<KnownMember> = members.iter().map(|member| member.record().into()).collect();
    let (own, others): (Vec<_>, Vec<_>) = members.iter().partition(|member| member.id == own);
    let (own, data_dir) = (own[0], config.data_dir.display());
    let replaced = match others.is_empty() {
        true => String::new(),
        false => format!(". If it is lost, {}", remedy::replace(own, &others)),
    };
    format!(
        "member {} has already been bootstrapped: its cluster knows it, but {data_dir} contains no log. If its data is in \
         another directory, set --data-dir{replaced}",
        own.id
    )
}

async fn join(config: &Config, tls: &TlsContext) -> Result<FirstStart, StartError> {
    let facts = find_cluster(config, tls).await?;
    let own = peer_urls::match_members(&config.initial_cluster, &facts.members, &config.name).await;
    Ok(joining(Identity { cluster: facts.cluster, member: own.map_err(StartError::Config)? }, &facts))
}

/// Asks the other members of `--initial-cluster` until one with data answers.
pub(super) async fn find_cluster(config: &Config, tls: &TlsContext) -> Result<ClusterFacts, StartError> {
    let urls = other_urls(config);
    if urls.is_empty() {
        return Err(StartError::Config(
            "cannot fetch cluster info from peer urls: --initial-cluster names no other member, and \
             --initial-cluster-state is existing"
                .to_owned(),
        ));
    }

    let mut rounds = 0;
    loop {
        for url in &urls {
            let response = ask_cluster(tls, url, ASK_LIMIT).await;
            let response = response
                .and_then(|facts| if facts.members.is_empty() { Err("it has no data".to_owned()) } else { Ok(facts) });
            match response {
                Ok(facts) => return Ok(facts),
                Err(error) if rounds % ROUNDS_PER_MESSAGE == 0 => {
                    tracing::warn!("could not get cluster response from {url}: {error}; trying again");
                }
                Err(_) => {}
            }
        }

        // Extends systemd's start timeout in each round, which takes many seconds if many members don't answer.
        supervisor::waiting().await;
        rounds += 1;
        Timer::new(JOIN_PAUSE).await;
    }
}

/// The answers of the other members, by name.
pub type Responses = Vec<(String, Result<ClusterFacts, String>)>;

/// Whether this member uses `--initial-cluster-state auto` without a discovery service, and `--initial-cluster` names
/// no other member.
#[must_use]
pub(super) fn is_only_member(config: &Config) -> bool {
    let Config { initial_cluster_state, initial_cluster, joining, .. } = config;
    let is_discovered = joining.discovery.is_some() || joining.v3_discovery.is_some();
    *initial_cluster_state == ClusterState::Auto && initial_cluster.len() == 1 && !is_discovered
}

/// Bootstraps a cluster of one member with a random cluster ID. If this member has lost its data, other members of its
/// old cluster may still connect. They reject the new ID, instead of accepting entries with a different history.
///
/// # Errors
/// The system provides no random numbers.
fn bootstrap_alone(config: &Config) -> io::Result<FirstStart> {
    let founding = founding_identity(config).expect("`peer_urls::check` has found this member in the initial cluster");
    let identity = Identity { cluster: ClusterId::new(random_u64()?.max(1)), ..founding };
    tracing::info!("bootstrapping cluster {}, because --initial-cluster names no other member", identity.cluster);
    Ok(FirstStart { identity, members: initial_members(config), founds: true, may_have_forgotten: false, etcd: None })
}

/// Asks the other members until it is certain whether to bootstrap a cluster or to join an existing one.
async fn decide_by_others(config: &Config, tls: &Rc<TlsContext>) -> FirstStart {
    let founding = founding_identity(config).expect("`peer_urls::check` has found this member in the initial cluster");
    let (begun, mut notified) = (clock::monotonic(), clock::monotonic());
    let (mut pause, mut logged) = (PAUSE_MIN, String::new());

    loop {
        let responses = ask_others(config, tls, AUTO_ASK_LIMIT).await;
        let reason = match conclude(config, founding, &responses).await {
            Decision::Bootstrap => {
                tracing::info!("bootstrapping cluster {}: no other member knows of an existing one", founding.cluster);
                let members = initial_members(config);
                return FirstStart { identity: founding, members, founds: true, may_have_forgotten: false, etcd: None };
            }
            Decision::Join(identity) => {
                let mut known = responses.iter().filter_map(|(_, response)| response.as_ref().ok());
                let facts = known.find(|facts| !facts.members.is_empty()).expect("a member has reported its log");
                tracing::info!("joining the existing cluster {} as member {}", identity.cluster, identity.member);
                return joining(identity, facts);
            }
            Decision::Wait(reason) => reason,
        };

        let (what, details) = explain(config, reason, &responses);
        if begun.elapsed() >= PATIENCE && logged != what {
            tracing::warn!("{what}{details}");
            logged = what;
        }
        if notified.elapsed() >= NOTIFY_EVERY {
            notified = clock::monotonic();
            supervisor::waiting().await;
        }

        Timer::new(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

/// Asks all other members at the same time. Each URL of a member is tried for up to `limit`, until one answers.
async fn ask_others(config: &Config, tls: &Rc<TlsContext>, limit: Duration) -> Responses {
    let others = config.initial_cluster.iter().filter(|(name, _)| **name != config.name);
    let requests: Vec<_> = others
        .map(|(name, urls)| {
            let (tls, name, urls) = (Rc::clone(tls), name.clone(), urls.clone());
            glommio::spawn_local(async move {
                let mut response = Err("it has no URL".to_owned());
                for url in &urls {
                    response = ask_cluster(&tls, url, limit).await.map_err(|error| format!("{url}: {error}"));
                    if response.is_ok() {
                        break;
                    }
                }
                (name, response)
            })
        })
        .collect();
    let mut responses = Vec::with_capacity(requests.len());
    for task in requests {
        responses.push(task.await);
    }
    responses
}

/// Evaluates the answers for a member that would bootstrap a cluster with the identity `founding`.
async fn conclude(config: &Config, founding: Identity, responses: &Responses) -> Decision {
    let mut reports = Vec::with_capacity(responses.len());
    for (_, response) in responses {
        reports.push(match response {
            Err(_) => ClusterReport::Missing,
            Ok(facts) if facts.members.is_empty() => ClusterReport::NoLog(facts.cluster),
            Ok(facts) => ClusterReport::HasLog {
                cluster: facts.cluster,
                your_id: peer_urls::find_own(config, &facts.members).await,
                had_election: facts.had_election,
            },
        });
    }
    decide(founding, &reports)
}

/// Describes why this member waits and what to do, and details that may differ in each round.
fn explain(config: &Config, reason: WaitReason, responses: &Responses) -> (String, String) {
    match reason {
        WaitReason::NoResponse => {
            let silent =
                responses.iter().filter_map(|(name, response)| Some((name.as_str(), response.as_ref().err()?)));
            let (names, reasons): (Vec<&str>, Vec<&String>) = silent.unzip();
            let what = format!(
                "waiting for {}: a new cluster is bootstrapped only after all members of --initial-cluster have confirmed \
                 that they have no data. If these members have left the cluster, set --initial-cluster to its current \
                 members",
                names.join(", ")
            );
            (what, reasons.first().map_or_else(String::new, |reason| format!(" ({reason})")))
        }
        WaitReason::NotMember(cluster) => {
            let urls = url::join(&config.initial_cluster[&config.name]);
            // The v2 API accepts one URL. `--peer-urls` makes `ringctl` use the v3 API, which accepts several.
            let argument = if urls.contains(',') { format!("--peer-urls={urls}") } else { urls.clone() };
            let what = format!(
                "cluster {cluster} has no member with the peer URL {urls}: add this member with `ringctl member add {} \
                 {argument}`, and it joins automatically",
                config.name
            );
            (what, String::new())
        }
        WaitReason::Conflict => {
            let what = "the members of --initial-cluster do not agree on one cluster: --initial-cluster and \
                        --initial-cluster-token must be the same on all members, and after a restore also the snapshot file";
            let clusters =
                responses.iter().filter_map(|(name, response)| Some((name, response.as_ref().ok()?.cluster)));
            let clusters: Vec<String> = clusters.map(|(name, cluster)| format!("{name}: {cluster}")).collect();
            (what.to_owned(), format!(" ({})", clusters.join(", ")))
        }
    }
}

/// Writes the first entries of a new cluster's log.
///
/// # Errors
/// [`StartError::Bootstrap`].
pub fn write_first_log(members: &[Member], recovered: &mut Recovered<FsMedium>) -> Result<(), StartError> {
    write(&bootstrap_log(members), recovered)
}

/// Extends the log so that this member becomes the only one (`--force-new-cluster`).
///
/// # Errors
/// [`StartError::Bootstrap`].
pub fn force_new_cluster(recovered: &mut Recovered<FsMedium>) -> Result<(), StartError> {
    let Identity { cluster, member } = recovered.identity;
    let (voters, learners) =
        recovered.snapshot.as_ref().map_or((&[][..], &[][..]), |(meta, _)| (&meta.voters, &meta.learners));
    let append = append_alone(member, voters, learners, &recovered.entries, &recovered.hard_state)
        .map_err(StartError::Bootstrap)?;
    let last = recovered.entries.last().map_or(recovered.hard_state.commit, |entry| entry.index);
    tracing::warn!("forcing restart of member {member} in cluster {cluster} at commit index {last}");
    write(&append, recovered)
}

fn write(append: &Append, recovered: &mut Recovered<FsMedium>) -> Result<(), StartError> {
    recovered.write(append.records()).map_err(|error| StartError::Bootstrap(error.to_string()))
}
