//! Log messages while there is no leader: the reason, the missing members, and what to do. Each message is logged once
//! until it changes.

use std::fmt::Write as _;
use std::time::Duration;

use glommio::timer::Timer;

use super::driver::LocalMember;
use crate::shell::host::clock;

/// How often the member checks whether there is a leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Number of election timeouts without a leader before a message is logged.
const TIMEOUTS_MIN: u32 = 3;

/// The reason why there is no leader, as far as this member knows.
#[must_use]
pub fn why_nobody_leads(member: &LocalMember) -> String {
    let node = member.node.borrow();
    let voters = node.known_voters();
    let missing: Vec<_> = member.peers.missing().into_iter().filter(|id| voters.contains(id)).collect();
    let (connected, needed) = (voters.len() - missing.len(), voters.len() / 2 + 1);
    if voters.is_empty() {
        return "this member has not received a list of members yet".to_owned();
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
    why
}

/// Logs a message when there is no leader, while the member serves clients.
pub async fn watch(member: &LocalMember, serves: impl Fn() -> bool) {
    let (mut since, mut logged) = (None, String::new());
    while serves() {
        Timer::new(CHECK_INTERVAL).await;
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
        let why = why_nobody_leads(member);
        if why != logged {
            tracing::warn!(
                "no leader: {why}. Writes and linearizable reads fail until there is a leader, and other reads may return \
                 old data. Start the missing members; if some of them are lost for good, see operating.md in the manual"
            );
            logged = why;
        }
    }
}
