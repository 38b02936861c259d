//! The messages for [the decisions](crate::core::cluster::start) to wait or to refuse. Each one names the remedy.

use ringd_storage::ids::{ClusterId, MemberId};
use ringd_storage::log::format::Identity;
use ringd_storage::log::remedy::{self, quoted};
use ringd_storage::payload::members::KnownMember;

use super::identity::ClusterFacts;
use super::survey::Survey;
use super::{peer_urls, role};
use crate::api::v2::discovery::DiscoveryError;
use crate::config::server::Config;
use crate::config::url;
use crate::core::cluster::membership::Member;
use crate::core::cluster::restart::ForceRejection;
use crate::core::cluster::start::{InitialState, Log, Obstacle, Round, Settings, newest_archive};

/// The value of the label `reason` of `ringd_start_waiting`.
pub(super) const fn label(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::Listening | Obstacle::NoAnswer => "no_answer",
        Obstacle::Conflict => "conflict",
        Obstacle::NewerArchive => "newer_archive",
        Obstacle::NotMember(_) => "not_member",
        Obstacle::NoMajority => "no_majority",
        Obstacle::SecondCluster => "second_cluster",
    }
}

/// What is wrong with a log that peers object to.
pub(super) fn dispute(log: &Log, round: &Round) -> &'static str {
    let reports = || round.answers.iter().flat_map(|answer| &answer.report).filter(|it| it.cluster == log.own.cluster);
    if log.is_tentative() {
        "lacks the log with which this member has run before"
    } else if reports().any(|report| report.you.is_some_and(|you| you.id != log.own.member)) {
        "belongs to a member that was removed"
    } else {
        "is outdated, because this member has since run with another directory or disk"
    }
}

/// Returns why this member waits, and details that may differ in each round.
pub(super) fn obstacle(
    config: &Config,
    settings: &Settings,
    (survey, round): (&Survey, &Round),
    obstacle: Obstacle,
) -> (String, String) {
    let what = match obstacle {
        Obstacle::Listening | Obstacle::NoAnswer => return no_answer(settings, survey),
        Obstacle::Conflict => {
            let what = "the members of --initial-cluster do not agree on one cluster: --initial-cluster and \
                        --initial-cluster-token must be the same on all members. In a restore, each member needs the same \
                        snapshot file, or --ringd-restore-from with an archive of the same cluster. Decide which member has the \
                        right settings and data. Stop each member that differs from it, move its data directory aside, and \
                        correct its settings";
            let clusters = survey
                .configured()
                .filter_map(|(target, facts)| Some(format!("{}: {}", target.shown(), facts.as_ref().ok()?.cluster)));
            return (what.to_owned(), format!(" ({})", clusters.collect::<Vec<_>>().join(", ")));
        }
        Obstacle::NewerArchive => {
            format!("waiting until {} has restored its archive, which is the newest", newest_archive(settings, round))
        }
        Obstacle::NotMember(cluster) => not_member(config, cluster),
        Obstacle::NoMajority => no_majority(settings, survey, round),
        Obstacle::SecondCluster => format!(
            "{} has a second cluster beside an existing one, because this member has started without its data while the other \
             members couldn't reach it. To return to the other members, move the directory aside, and keep it for the writes that \
             they lack. To continue with this data instead, stop the other members. A new cluster beside them needs another \
             --initial-cluster-token",
            config.data_dir.display()
        ),
    };
    (what, String::new())
}

/// The names of the processes whose answers match `is_wanted`, which gets `None` for a missing answer.
fn names(survey: &Survey, is_wanted: impl Fn(Option<&ClusterFacts>) -> bool) -> String {
    let wanted = survey.responses.iter().filter(|(_, facts)| is_wanted(facts.as_ref().ok()));
    wanted.map(|(target, _)| target.shown()).collect::<Vec<_>>().join(", ")
}

/// Why no other member of `--initial-cluster` has sent its list.
pub(super) fn no_list(survey: &Survey) -> String {
    let reasons = survey.configured().map(|(target, facts)| {
        facts.as_ref().err().map_or_else(|| format!("{}: it has no data", target.shown()), ToString::to_string)
    });
    format!("could not get cluster response from {}; trying again", reasons.collect::<Vec<_>>().join(", or from "))
}

fn no_answer(settings: &Settings, survey: &Survey) -> (String, String) {
    if settings.state == InitialState::Existing {
        return (no_list(survey), String::new());
    }

    let errors = || survey.responses.iter().filter_map(|(target, facts)| Some((target, facts.as_ref().err()?)));
    if let Some((target, error)) = errors().find(|(_, error)| error.is_silent) {
        let what = format!(
            "waiting for {}, which accepts connections but doesn't answer: it may still be reading the data of this cluster, so \
             this member founds no new one yet",
            target.shown()
        );
        return (what, format!(" ({error})"));
    }

    let silent: Vec<_> =
        survey.configured().filter(|(_, facts)| facts.is_err()).map(|(target, _)| target.shown()).collect();
    let what = format!(
        "waiting for {}: a new cluster is bootstrapped only after all members of --initial-cluster have confirmed \
         that they have no data. If these members have left the cluster, set --initial-cluster to its current \
         members",
        silent.join(", ")
    );
    (what, errors().next().map_or_else(String::new, |(_, error)| format!(" ({error})")))
}

fn no_majority(settings: &Settings, survey: &Survey, round: &Round) -> String {
    let has_list = |facts: Option<&ClusterFacts>| facts.is_some_and(|facts| !facts.members.is_empty());
    if round.calls.is_empty() && !names(survey, has_list).is_empty() {
        return "this member waits, because its cluster knows it, but no other member connects to this process. If this host is a \
                copy of a running member, stop it. Otherwise check that the peer URL leads here, and the certificates or the secret \
                of the peers"
            .to_owned();
    }

    let missing = names(survey, |facts| !has_list(facts));
    let missing = if missing.is_empty() { missing } else { format!(" (down or without data: {missing})") };
    let mut what = format!(
        "this member changes nothing until a majority of the other voters runs with its data{missing}. If they are lost for good, \
         see quorum.md in the manual. A new cluster needs another --initial-cluster-token"
    );

    if settings.backup.is_some() {
        let holders = names(survey, |facts| has_list(facts) || facts.is_some_and(|facts| facts.start.has_run));
        what += &format!(
            ". --ringd-restore-from restores nothing while a member of this cluster runs with files of its own ({holders}): for a \
             restore, stop these members, and move their data directories aside"
        );
    }
    what
}

fn not_member(config: &Config, cluster: ClusterId) -> String {
    let urls = url::join(peer_urls::own(config));
    // The v2 API accepts one URL. `--peer-urls` makes `ringctl` use the v3 API, which accepts several.
    let argument = if urls.contains(',') { format!("--peer-urls={urls}") } else { urls.clone() };
    format!(
        "cluster {cluster} has no member with the peer URL {urls}: add this member with `ringctl member add {} {argument}`, and it \
         joins automatically",
        config.name
    )
}

pub(super) fn already_started(config: &Config, settings: &Settings, survey: &Survey) -> String {
    if settings.is_registered && settings.state == InitialState::Existing {
        return role::explain(config, &DiscoveryError::DuplicateId);
    }

    let own = settings.founding.expect("only a founder is refused");
    already_bootstrapped(config, own.member, &survey.list_for(own).members)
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

/// etcd's message for `--initial-cluster-state existing`.
pub(super) async fn no_cluster(config: &Config, survey: &Survey) -> String {
    let Some(facts) = survey.newest_list() else {
        return "cannot fetch cluster info from peer urls: --initial-cluster names no other member, and --initial-cluster-state is \
                existing"
            .to_owned();
    };
    let mismatch = peer_urls::match_members(&config.initial_cluster, &facts.members, &config.name).await;
    mismatch.err().unwrap_or_else(|| not_member(config, facts.cluster))
}

pub(super) fn force(
    config: &Config,
    Identity { cluster, member: own }: Identity,
    survey: &Survey,
    rejection: ForceRejection,
) -> String {
    let copy = backup_command(config);
    let is_running = |facts: &ClusterFacts| facts.cluster == cluster && !facts.members.is_empty();
    let running = survey.responses.iter().filter(|(_, facts)| facts.as_ref().is_ok_and(is_running));
    let urls: Vec<_> = running.map(|(target, _)| url::join(&target.urls)).collect();

    let why = match rejection {
        ForceRejection::QuorumRuns => format!(
            "cluster {cluster} has not lost its quorum: its members at {} are running, and may have writes that this \
             member lacks. Start this member without --force-new-cluster (or ETCD_FORCE_NEW_CLUSTER). To give up the \
             other members, stop them first. For a separate cluster with this data, start the copy that `{copy}` makes",
            urls.join(", ")
        ),
        ForceRejection::Removed => format!(
            "member {own} was removed from cluster {cluster}, and its ID can't be used again. Use the flag on a remaining \
             member, which has newer data. If none is left, start the copy that `{copy}` makes"
        ),
        ForceRejection::NotAdded => format!(
            "member {own} was stopped while it joined cluster {cluster}, and has only the beginning of the log. Use the \
             flag on another member. If none is left, restore a backup, or start the copy that `{copy}` makes"
        ),
    };
    format!("--force-new-cluster is rejected: {why}")
}

pub(super) fn copy(config: &Config, settings: &Settings, cluster: ClusterId, survey: &Survey) -> String {
    let data_dir = config.data_dir.display();
    let procedure = "Start only one member with this data, with --force-new-cluster or with only itself in \
                     --initial-cluster. Move the copies on the other members aside, add these members one at a time with \
                     `ringctl member add`, and start them with --initial-cluster-state existing. To start all members at \
                     once, run `ringctl snapshot restore` on each of them with the same snapshot and with its --name, \
                     --initial-cluster and --initial-advertise-peer-urls";

    let twin = survey.configured().find(|(_, facts)| facts.as_ref().is_ok_and(|facts| facts.cluster == cluster));
    let why = match twin {
        Some((twin, _)) => format!(
            "and {} at {} was started with the same one: they would be separate clusters",
            twin.shown(),
            url::join(&twin.urls)
        ),
        None => {
            let setting = if settings.is_discovered {
                "discovery is configured"
            } else {
                "--initial-cluster names several members"
            };
            format!("but {setting}: each member with this data would be a separate cluster")
        }
    };
    format!("{data_dir} contains a backup or copy that starts a cluster with one member, {why}. {procedure}")
}

/// The command that copies the data for a new cluster.
fn backup_command(config: &Config) -> String {
    let data_dir = config.data_dir.components().as_path().display().to_string();
    let wal_dir = config.wal_dir.as_ref().map(|dir| format!(" --wal-dir {}", quoted(&dir.display().to_string())));
    let target = format!("{data_dir}.new");
    format!(
        "ringctl backup --data-dir {}{} --backup-dir {}",
        quoted(&data_dir),
        wal_dir.unwrap_or_default(),
        quoted(&target)
    )
}
