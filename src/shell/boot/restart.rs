//! Checks a start with existing data before the log is changed: asks the other members, and explains the decisions of
//! [`crate::core::cluster::restart`].

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ringd_storage::ids::{ClusterId, MemberId};
use ringd_storage::log::format::Identity;
use ringd_storage::log::remedy::quoted;

use super::StartError;
use super::identity::{ClusterFacts, ask};
use crate::config::server::Config;
use crate::config::url::Url;
use crate::core::cluster::logged_members::LoggedMembers;
use crate::core::cluster::membership::Member;
use crate::core::cluster::restart::{ForceRejection, MemberLists, check_force, is_single_copy};
use crate::shell::host::supervisor;
use crate::shell::net::tls::files::TlsContext;

/// Time limit for the response from one URL. A member that doesn't respond counts as lost.
const ASK_LIMIT: Duration = Duration::from_secs(5);
/// Maximum number of members that are asked, which is above any cluster size.
const ASKED_MAX: usize = 64;

/// Rejects `--force-new-cluster` if the cluster still works, or if this member can't continue alone.
///
/// # Errors
/// [`StartError::Config`] with the remedy.
pub async fn check_forced_start(
    config: &Config,
    tls: &Rc<TlsContext>,
    Identity { cluster, member: own }: Identity,
    logged: &LoggedMembers,
) -> Result<(), StartError> {
    let (running, urls) = find_running(tls, cluster, own, logged.members.iter().cloned().collect()).await;
    let Err(rejection) = check_force(own, logged, &running) else { return Ok(()) };

    let copy = backup_command(config);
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
    Err(StartError::Config(format!("--force-new-cluster is rejected: {why}")))
}

/// Asks `members`, and the further members that they name. Also returns the URLs that have responded.
async fn find_running(
    tls: &Rc<TlsContext>,
    cluster: ClusterId,
    own: MemberId,
    mut members: Vec<Member>,
) -> (MemberLists, Vec<String>) {
    let (mut running, mut urls, mut asked) = (MemberLists::new(), Vec::new(), BTreeSet::from([own]));
    while !members.is_empty() {
        let new = members.drain(..).filter(|member| asked.len() < ASKED_MAX && asked.insert(member.id));
        let parse = |urls: &[String]| urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
        let targets = new.map(|member| (member.id, parse(&member.peer_urls))).collect();
        for (id, url, facts) in ask_all(tls, cluster, targets).await {
            // A member without a log has nothing to lose, and doesn't vote.
            if !facts.members.is_empty() {
                running.insert(id, facts.members.iter().map(|member| member.id).collect());
                urls.push(url.to_string());
                members.extend(facts.members);
            }
        }
    }
    (running, urls)
}

/// Asks all `targets` at the same time. Returns the responses of those that belong to `cluster`.
async fn ask_all<K>(
    tls: &Rc<TlsContext>,
    cluster: ClusterId,
    targets: BTreeMap<K, Vec<Url>>,
) -> Vec<(K, Url, ClusterFacts)> {
    let start = |url: Url| {
        let tls = Rc::clone(tls);
        glommio::spawn_local(async move { ask(&tls, &url, ASK_LIMIT).await.ok().map(|facts| (url, facts)) })
    };
    let requests: Vec<(K, Vec<_>)> =
        targets.into_iter().map(|(key, urls)| (key, urls.into_iter().map(start).collect())).collect();
    if !requests.is_empty() {
        supervisor::waiting().await;
    }

    let mut responses = Vec::new();
    for (key, tasks) in requests {
        for task in tasks {
            if let Some((url, facts)) = task.await.filter(|(_, facts)| facts.cluster == cluster) {
                responses.push((key, url, facts));
                break;
            }
        }
    }
    responses
}

/// Rejects a copy of a cluster of one if the settings are those of a larger cluster: each member with such a copy would
/// lead a cluster of its own, and all would have the same IDs.
///
/// `--force-new-cluster` says that one member is intended, so the start is then only rejected if another member already
/// has the copy. `announce` makes this process respond with its cluster, so that simultaneous starts notice each other.
///
/// # Errors
/// [`StartError::Config`] with the remedy.
pub async fn check_copy(
    config: &Config,
    tls: &Rc<TlsContext>,
    Identity { cluster, member: own }: Identity,
    logged: &LoggedMembers,
    announce: impl Fn(ClusterId),
) -> Result<(), StartError> {
    let joining = &config.joining;
    let is_discovered = joining.discovery.is_some() || joining.v3_discovery.is_some() || joining.srv.is_some();
    let peer_urls: Vec<String> = config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
    if !(is_discovered || config.initial_cluster.len() > 1) || !is_single_copy(own, logged, &config.name, &peer_urls) {
        return Ok(());
    }

    let data_dir = config.data_dir.display();
    let procedure = "Start only one member with this data, with --force-new-cluster or with only itself in \
                     --initial-cluster. Move the copies on the other members aside, add these members one at a time with \
                     `ringctl member add`, and start them with --initial-cluster-state existing. To start all members at \
                     once, run `ringctl snapshot restore` on each of them with the same snapshot and with its --name, \
                     --initial-cluster and --initial-advertise-peer-urls";
    if !config.force_new_cluster {
        let setting = if is_discovered { "discovery is configured" } else { "--initial-cluster names several members" };
        return Err(StartError::Config(format!(
            "{data_dir} contains a backup or copy that starts a cluster with one member, but {setting}: each member with \
             this data would be a separate cluster. {procedure}"
        )));
    }

    announce(cluster);
    // Without its name in the list, this member can't tell which URLs lead to itself.
    let mut others = config.initial_cluster.clone();
    if others.remove(&config.name).is_some()
        && let Some((name, url, _)) = ask_all(tls, cluster, others).await.first()
    {
        return Err(StartError::Config(format!(
            "{data_dir} contains a backup or copy that starts a cluster with one member, and {name} at {url} was started \
             with the same one: they would be separate clusters. {procedure}"
        )));
    }
    tracing::warn!(
        "{data_dir} starts a cluster with only this member: don't start the other members with copies of it, but add them \
         with `ringctl member add`"
    );
    Ok(())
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
