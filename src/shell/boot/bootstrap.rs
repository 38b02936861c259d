//! The first start of a member, whose data directory is empty: it bootstraps a cluster or joins an existing one. Also
//! contains the restart with `--force-new-cluster`.
//!
//! 1. If another member reports that this member has already started in the cluster, this member doesn't bootstrap the
//!    cluster again with an empty log. This is left for trials and `--ringd-rejoin=false`, because `rejoin.rs` comes first.
//! 2. A member with an empty data directory may have lost its data. Unless all other members confirm that this member
//!    never had any data, this possibility is recorded in the WAL directory before the log is created, and the member
//!    doesn't vote until it has caught up.

use std::io;
use std::rc::Rc;

use ringd_storage::ids::{ClusterId, Generation, MemberId};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::Identity;
use ringd_storage::log::recover::Recovered;
use ringd_storage::log::remedy;
use ringd_storage::payload::members::KnownMember;

use super::identity::{ClusterFacts, FirstStart, founding_identity, initial_members};
use super::rounds::Rounds;
use super::survey::{Response, Survey};
use super::{StartError, peer_urls, role};
use crate::api::v2::discovery::DiscoveryError;
use crate::config::ClusterState;
use crate::config::server::Config;
use crate::config::url;
use crate::core::cluster::bootstrap::{
    ClusterReport, Decision, WaitReason, append_alone, bootstrap_log, choose_archive, decide, decide_with_backup,
};
use crate::core::cluster::membership::Member;
use crate::core::raft::entries::Append;
use crate::core::raft::replica::LogPosition;
use crate::shell::host::random::random_u64;
use crate::shell::net::tls::files::TlsContext;

/// What `--ringd-restore-from` means for the founding of a cluster.
pub(super) enum Restoring {
    /// There is no such flag, or all founders restore the same file.
    Together,
    /// Each founder has its own archive, and this one ends with this entry.
    Archive(LogPosition),
    /// The flag can't be used for this reason, which only matters if no cluster exists.
    Failed(String),
}

impl Restoring {
    pub const fn archive_end(&self) -> Option<LogPosition> {
        if let Self::Archive(end) = self { Some(*end) } else { None }
    }
}

pub(super) enum Attempt {
    Start(FirstStart),
    /// Why this member waits and what to do, and details that may differ in each round.
    Wait(String, String),
}

/// Tries to determine the identity of this member from the answers of the others.
///
/// # Errors
/// [`StartError::Config`] with etcd's message, or [`StartError::Io`].
pub(super) async fn attempt(config: &Config, survey: &Survey, restoring: &Restoring) -> Result<Attempt, StartError> {
    let own = founding_identity(config).expect("`peer_urls::check` has found this member in the initial cluster");
    Ok(match (config.initial_cluster_state, restoring) {
        (_, Restoring::Failed(why)) if !survey.facts().any(|facts| facts.had_election && facts.etcd.is_none()) => {
            return Err(StartError::Config(why.clone()));
        }
        // The discovery service knows this member, but no cluster does.
        (ClusterState::Existing, _) if is_discovered(config) => {
            return Err(StartError::Config(role::explain(config, &DiscoveryError::DuplicateId)));
        }
        (ClusterState::Existing, _) => join(config, survey).await?,
        (ClusterState::New, Restoring::Together) => Attempt::Start(bootstrap(config, own, survey).await?),
        (_, Restoring::Together | Restoring::Archive(_)) if is_only_member(config) => {
            Attempt::Start(bootstrap_alone(config, own)?)
        }
        _ => decide_by_others(config, own, survey, restoring).await?,
    })
}

async fn bootstrap(config: &Config, identity: Identity, survey: &Survey) -> Result<FirstStart, StartError> {
    let of_cluster = || survey.facts().filter(|facts| facts.cluster == identity.cluster);
    for ClusterFacts { members, .. } in of_cluster() {
        if members.iter().any(|member| member.id == identity.member && !member.client_urls.is_empty()) {
            return Err(StartError::Config(already_bootstrapped(config, identity.member, members)));
        }
    }

    // etcd's first entries differ from ringd's, so this member gets them from the leader.
    if let Some(facts) = of_cluster().find(|facts| facts.etcd.is_some()) {
        return Ok(joining(identity, facts));
    }

    let may_have_forgotten = conclude(config, identity, survey.configured()).await != Decision::Bootstrap;
    Ok(founding(config, identity, may_have_forgotten))
}

fn founding(config: &Config, identity: Identity, may_have_forgotten: bool) -> FirstStart {
    let (members, generation) = (initial_members(config), Generation::default());
    FirstStart {
        identity,
        members,
        founds: true,
        may_have_forgotten,
        generation,
        is_rejoin: false,
        keeps_files: false,
        etcd: None,
    }
}

pub(super) fn joining(identity: Identity, facts: &ClusterFacts) -> FirstStart {
    let (members, generation) = (facts.members.clone(), facts.info.generation(identity.member));
    FirstStart {
        identity,
        members,
        founds: false,
        may_have_forgotten: true,
        generation,
        is_rejoin: false,
        keeps_files: false,
        etcd: facts.etcd,
    }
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

async fn join(config: &Config, survey: &Survey) -> Result<Attempt, StartError> {
    let Some(facts) = survey.newest_list() else {
        return Ok(Attempt::Wait(explain_silence(survey)?, String::new()));
    };

    // etcd demands the exact list of members.
    let is_strict = facts.etcd.is_some() || !config.rejoin;
    let member = match peer_urls::find_own(config, &facts.members).await.filter(|_| !is_strict) {
        Some(own) => own,
        None => peer_urls::match_members(&config.initial_cluster, &facts.members, &config.name)
            .await
            .map_err(StartError::Config)?,
    };
    Ok(Attempt::Start(joining(Identity { cluster: facts.cluster, member }, facts)))
}

/// Describes why no member has sent its list.
///
/// # Errors
/// There is no member to wait for.
fn explain_silence(survey: &Survey) -> Result<String, StartError> {
    if survey.configured().is_empty() {
        return Err(StartError::Config(
            "cannot fetch cluster info from peer urls: --initial-cluster names no other member, and \
             --initial-cluster-state is existing"
                .to_owned(),
        ));
    }

    let why = |Response { name, facts }: &Response| {
        facts.as_ref().err().cloned().unwrap_or_else(|| format!("{name}: it has no data"))
    };
    let reasons: Vec<String> = survey.configured().iter().map(why).collect();
    Ok(format!("could not get cluster response from {}; trying again", reasons.join(", or from ")))
}

/// Asks the other members of `--initial-cluster` until one with data answers.
pub(super) async fn find_cluster(config: &Config, tls: &Rc<TlsContext>) -> Result<ClusterFacts, StartError> {
    let mut rounds = Rounds::begin();
    loop {
        let survey = Survey::take(config, tls, Vec::new(), rounds.ask_limit()).await;
        if let Some(facts) = survey.newest_list() {
            return Ok(facts.clone());
        }

        rounds.warn(explain_silence(&survey)?, "");
        rounds.pause().await;
    }
}

/// Whether this member uses `--initial-cluster-state auto` without a discovery service, and `--initial-cluster` names
/// no other member.
#[must_use]
pub(super) fn is_only_member(config: &Config) -> bool {
    config.initial_cluster_state == ClusterState::Auto && config.initial_cluster.len() == 1 && !is_discovered(config)
}

const fn is_discovered(config: &Config) -> bool {
    config.joining.discovery.is_some() || config.joining.v3_discovery.is_some()
}

/// Bootstraps a cluster of one member with a random cluster ID. If this member has lost its data, other members of its
/// old cluster may still connect. They reject the new ID, instead of accepting entries with a different history.
///
/// # Errors
/// The system provides no random numbers.
fn bootstrap_alone(config: &Config, own: Identity) -> io::Result<FirstStart> {
    let identity = Identity { cluster: ClusterId::new(random_u64()?.max(1)), ..own };
    tracing::info!("bootstrapping cluster {}, because --initial-cluster names no other member", identity.cluster);
    Ok(founding(config, identity, false))
}

/// Bootstraps a cluster only if all other members have answered, and joins an existing one.
async fn decide_by_others(
    config: &Config,
    own: Identity,
    survey: &Survey,
    restoring: &Restoring,
) -> Result<Attempt, StartError> {
    let responses = survey.configured();
    Ok(match (conclude(config, own, responses).await, restoring) {
        (Decision::Wait(reason), _) => explain(config, reason, responses),
        (Decision::Join(identity), _) => {
            tracing::info!("joining the existing cluster {} as member {}", identity.cluster, identity.member);
            Attempt::Start(joining(identity, survey.list_with(identity)))
        }
        (Decision::Bootstrap, Restoring::Failed(why)) => return Err(StartError::Config(why.clone())),
        (Decision::Bootstrap, Restoring::Archive(end)) => restore_newest(config, own, *end, responses),
        (Decision::Bootstrap, Restoring::Together) => {
            tracing::info!("bootstrapping cluster {}: no other member knows of an existing one", own.cluster);
            Attempt::Start(founding(config, own, false))
        }
    })
}

/// Lets only one founder restore its archive. The others join with an empty log, and get its state.
fn restore_newest(config: &Config, own: Identity, end: LogPosition, responses: &[Response]) -> Attempt {
    let others = responses.iter().filter_map(|Response { name, facts }| Some((name.as_str(), facts.as_ref().ok()?)));
    if let Some((name, facts)) = others.clone().find(|(_, facts)| !facts.members.is_empty()) {
        tracing::info!("joining cluster {}, which {name} has restored from the newest archive", own.cluster);
        return Attempt::Start(joining(own, facts));
    }

    match choose_archive((&config.name, end), others.map(|(name, facts)| (name, facts.start.archive_end))) {
        name if name == config.name => Attempt::Start(founding(config, own, false)),
        name => {
            Attempt::Wait(format!("waiting until {name} has restored its archive, which is the newest"), String::new())
        }
    }
}

/// Evaluates the answers for a member that would bootstrap a cluster with the identity `founding`.
async fn conclude(config: &Config, founding: Identity, responses: &[Response]) -> Decision {
    let mut reports = Vec::with_capacity(responses.len());
    for response in responses {
        reports.push(match &response.facts {
            Err(_) => ClusterReport::Missing,
            Ok(facts) if facts.members.is_empty() => ClusterReport::NoLog(facts.cluster),
            Ok(facts) => ClusterReport::HasLog {
                cluster: facts.cluster,
                your_id: peer_urls::find_own(config, &facts.members).await,
                had_election: facts.had_election,
            },
        });
    }
    if config.restore_from.is_some() { decide_with_backup(founding, &reports) } else { decide(founding, &reports) }
}

/// Describes why this member waits and what to do.
fn explain(config: &Config, reason: WaitReason, responses: &[Response]) -> Attempt {
    match reason {
        WaitReason::NoResponse => {
            let silent =
                responses.iter().filter_map(|Response { name, facts }| Some((name.as_str(), facts.as_ref().err()?)));
            let (names, reasons): (Vec<&str>, Vec<&String>) = silent.unzip();
            let what = format!(
                "waiting for {}: a new cluster is bootstrapped only after all members of --initial-cluster have confirmed \
                 that they have no data. If these members have left the cluster, set --initial-cluster to its current \
                 members",
                names.join(", ")
            );
            Attempt::Wait(what, reasons.first().map_or_else(String::new, |reason| format!(" ({reason})")))
        }
        WaitReason::NotMember(cluster) => Attempt::Wait(explain_not_member(config, cluster), String::new()),
        WaitReason::Conflict => {
            let what = "the members of --initial-cluster do not agree on one cluster: --initial-cluster and \
                        --initial-cluster-token must be the same on all members. In a restore, each member needs the same \
                        snapshot file, or --ringd-restore-from with an archive of the same cluster. Decide which member has the \
                        right settings and data. Stop each member that differs from it, move its data directory aside, and \
                        correct its settings";
            let clusters =
                responses.iter().filter_map(|Response { name, facts }| Some((name, facts.as_ref().ok()?.cluster)));
            let clusters: Vec<String> = clusters.map(|(name, cluster)| format!("{name}: {cluster}")).collect();
            Attempt::Wait(what.to_owned(), format!(" ({})", clusters.join(", ")))
        }
    }
}

pub(super) fn explain_not_member(config: &Config, cluster: ClusterId) -> String {
    let urls = url::join(peer_urls::own(config));
    // The v2 API accepts one URL. `--peer-urls` makes `ringctl` use the v3 API, which accepts several.
    let argument = if urls.contains(',') { format!("--peer-urls={urls}") } else { urls.clone() };
    format!(
        "cluster {cluster} has no member with the peer URL {urls}: add this member with `ringctl member add {} {argument}`, and it \
         joins automatically",
        config.name
    )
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
