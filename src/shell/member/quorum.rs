//! Log messages while there is no leader: the reason, the missing members, and what to do. Each message is logged once
//! until it changes.

use std::fmt::Write as _;
use std::time::Duration;

use ringd_storage::log::remedy::quoted;

use super::driver::LocalMember;
use crate::config::url::{self, Url};
use crate::core::cluster::membership::Member;
use crate::core::node::Node;
use crate::shell::host::{clock, interval};

/// How often the member checks whether there is a leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Number of election timeouts without a leader before a message is logged.
const TIMEOUTS_MIN: u32 = 3;

/// The reason why there is no leader, as far as this member knows. `advertised` is the value of
/// `--initial-advertise-peer-urls`, or empty if it isn't set.
#[must_use]
pub fn why_nobody_leads(member: &LocalMember, advertised: &[Url]) -> String {
    let node = member.node.borrow();
    let voters = node.known_voters();
    let missing: Vec<_> = member.peers.missing().into_iter().filter(|id| voters.contains(id)).collect();
    let (connected, needed) = (voters.len() - missing.len(), voters.len() / 2 + 1);
    if voters.is_empty() {
        return "this member has not received a list of members yet".to_owned();
    }

    // Responses arrive on the streams that the other members open, so a member that they can't reach hears nothing.
    let unreached = node.known_members().get(node.config().id).filter(|_| !member.peers.can_receive());
    if let Some(own) = unreached.filter(|_| member.peers.reached().0 > 0) {
        return format!(
            "this member reaches other members, but none of them connects to its peer URL {}. If its address has changed, \
             run `{}`; otherwise check --listen-peer-urls and the network",
            own.peer_urls.join(","),
            update_command(&node, own, advertised)
        );
    }

    let mut why = format!("{connected} of {} voters are connected, {needed} are needed", voters.len());
    if connected >= needed {
        why.push_str(", and no leader has been elected yet");
    }
    for (position, id) in missing.iter().enumerate() {
        why.push_str(if position == 0 { "; missing: " } else { ", " });
        let member = node.known_members().get(*id);
        let name = member.map(|member| member.name.as_str()).filter(|name| !name.is_empty());
        let urls = member.map(|member| member.peer_urls.join(" ")).unwrap_or_default();
        // Writing to a string never fails.
        let _ = write!(why, "{} ({urls})", name.unwrap_or(&id.to_string()));
    }
    if let Some(own) = unreached.filter(|own| has_moved(own, advertised)) {
        let _ = write!(
            why,
            "; the cluster has the peer URL {} for this member, and --initial-advertise-peer-urls doesn't change it: \
             that needs `ringctl member update` while there is a quorum",
            own.peer_urls.join(",")
        );
    }
    why
}

/// Whether the settings have other peer URLs for this member than the cluster.
fn has_moved(own: &Member, advertised: &[Url]) -> bool {
    let known: Vec<Url> = own.peer_urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    !advertised.is_empty() && !Url::are_same_places(&known, advertised)
}

/// The command that tells the cluster the new peer URLs of this member.
fn update_command(node: &Node, own: &Member, advertised: &[Url]) -> String {
    let urls = if has_moved(own, advertised) { url::join(advertised) } else { "URL".to_owned() };
    let others = node.known_members().iter().filter(|other| other.id != own.id);
    let mut endpoints: Vec<&str> = others.flat_map(|other| &other.client_urls).map(String::as_str).collect();
    if endpoints.is_empty() {
        endpoints.extend(node.config().client_urls.iter().map(String::as_str));
    }
    format!(
        "ETCDCTL_API=3 ringctl --endpoints {} member update {} --peer-urls={}",
        quoted(&endpoints.join(",")),
        own.id,
        quoted(&urls)
    )
}

/// Warns if the only member of a cluster has a new address. It works, but members that join later can't reach it.
pub fn warn_if_moved_alone(member: &LocalMember, advertised: &[Url]) {
    let node = member.node.borrow();
    let alone = node.members().get(node.config().id).filter(|_| node.members().len() == 1);
    if let Some(own) = alone.filter(|own| has_moved(own, advertised)) {
        tracing::warn!(
            "the cluster has the peer URL {} for this member, and --initial-advertise-peer-urls doesn't change it. If the \
             address has changed, run `{}` before you add members",
            own.peer_urls.join(","),
            update_command(&node, own, advertised)
        );
    }
}

/// Logs a message when there is no leader, while the member serves clients.
pub async fn watch(member: &LocalMember, advertised: &[Url], serves: impl Fn() -> bool) {
    let (mut since, mut logged) = (None, String::new());
    while serves() {
        interval::next(CHECK_INTERVAL).await;
        let leader = member.node.borrow().leader();
        if member.node.borrow().has_leader() {
            if !std::mem::take(&mut logged).is_empty() {
                tracing::info!("there is a quorum again: {leader} is the leader, and writes are accepted");
            }
            since = None;
            continue;
        }
        let begun = *since.get_or_insert_with(clock::monotonic);
        if begun.elapsed() < TIMEOUTS_MIN * member.leadership.election_timeout {
            continue;
        }
        let why = why_nobody_leads(member, advertised);
        if why != logged {
            tracing::warn!(
                "no leader: {why}. Writes and linearizable reads fail until there is a leader, and other reads may return \
                 old data. Start the missing members; if some of them are lost for good, see quorum.md in the manual"
            );
            logged = why;
        }
    }
}
