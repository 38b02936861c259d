//! Checks the peer URLs of `--initial-cluster` at the first start: against the advertised URLs of this member, and against the
//! members of a running cluster. [`ringd_dns::find_urls`] decides which URLs are equal.

use std::collections::BTreeMap;
use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::ids::MemberId;

use crate::config::ClusterState;
use crate::config::server::Config;
use crate::config::url::{self, Url};
use crate::core::cluster::membership::Member;
use crate::shell::host::{clock, supervisor};
use crate::shell::net::resolve;

/// Time for which failed lookups are repeated, as in etcd. The name of a new container often appears with a delay.
const LOOKUP_PATIENCE: Duration = Duration::from_secs(30);
/// Pause between these lookups.
const LOOKUP_PAUSE: Duration = Duration::from_secs(1);

/// Checks that `--initial-cluster` is valid, and lists this member with the URLs that it advertises.
///
/// # Errors
/// etcd's message.
pub async fn check(config: &Config) -> Result<(), String> {
    let Some(mismatch) = find_mismatch(config)? else { return Ok(()) };
    let found = find_patiently(&mismatch.advertised, std::slice::from_ref(&mismatch.listed)).await;
    mismatch.unless(found.map(|found| found.is_some()))
}

/// Like [`check`], but blocks the thread, and doesn't repeat lookups.
///
/// # Errors
/// etcd's message.
pub fn check_once(config: &Config) -> Result<(), String> {
    let Some(mismatch) = find_mismatch(config)? else { return Ok(()) };
    let are_same = ringd_dns::same_urls(&mismatch.advertised, &mismatch.listed);
    mismatch.unless(are_same.map_err(|error| error.to_string()))
}

/// Advertised URLs that are written differently in `--initial-cluster`.
struct Mismatch {
    advertised: Vec<String>,
    listed: Vec<String>,
    message: String,
}

impl Mismatch {
    /// Fails unless lookups have shown that the URLs are the same.
    fn unless(self, are_same: Result<bool, String>) -> Result<(), String> {
        match are_same {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.message),
            Err(why) => Err(format!("{} ({why})", self.message)),
        }
    }
}

fn find_mismatch(config: &Config) -> Result<Option<Mismatch>, String> {
    let listed = config.listed_peer_urls().map_err(|error| error.to_string())?;
    // The cluster already knows the URLs of a member that joins it.
    if config.initial_cluster_state == ClusterState::Existing {
        return Ok(None);
    }

    Ok(config.check_bootstrap().err().map(|error| Mismatch {
        advertised: texts(&config.initial_advertise_peer_urls),
        listed: texts(listed),
        message: error.to_string(),
    }))
}

/// Finds each configured member by its peer URLs in the member list of a running cluster. Returns the ID of the member
/// `name`.
///
/// # Errors
/// etcd's message.
pub async fn match_members(
    configured: &BTreeMap<String, Vec<Url>>,
    members: &[Member],
    name: &str,
) -> Result<MemberId, String> {
    let fail = |why: String| Err(format!("error validating peerURLs: {why}"));
    if configured.len() != members.len() {
        return fail(format!(
            "member count is unequal: --initial-cluster names {}, the cluster has {}",
            configured.len(),
            members.len()
        ));
    }

    let candidates: Vec<_> = members.iter().map(|member| member.peer_urls.clone()).collect();
    let mut names = vec![None; members.len()];
    for (configured_name, urls) in configured {
        let unmatched = format!("unmatched member while checking PeerURLs ({configured_name}={})", url::join(urls));
        match find_patiently(&texts(urls), &candidates).await {
            Ok(Some(index)) if names[index].is_none() => names[index] = Some(configured_name.as_str()),
            Ok(_) => return fail(unmatched),
            Err(why) => return fail(format!("{unmatched}: {why}")),
        }
    }

    let own = names.iter().position(|found| *found == Some(name)).map(|index| members[index].id);
    own.ok_or_else(|| format!("couldn't find local name {name:?} in the initial cluster configuration"))
}

/// The peer URLs of this member. One that had data needs no `--initial-cluster`.
pub fn own(config: &Config) -> &[Url] {
    config.initial_cluster.get(&config.name).unwrap_or(&config.initial_advertise_peer_urls)
}

/// Finds this member in the member list of a running cluster, which can differ from `--initial-cluster`.
pub async fn find_own(config: &Config, members: &[Member]) -> Option<MemberId> {
    let own_urls = own(config);
    let has_own_urls = |member: &&Member| {
        let urls: Vec<Url> = member.peer_urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
        Url::are_same_places(own_urls, &urls)
    };
    if let Some(own) = members.iter().find(has_own_urls) {
        return Some(own.id);
    }

    // An outdated DNS record of another member can point to the address that this member has now.
    let members: Vec<_> =
        members.iter().filter(|member| member.name.is_empty() || member.name == config.name).collect();
    let candidates = members.iter().map(|member| member.peer_urls.clone()).collect();
    Some(members[resolve::find_urls(texts(own_urls), candidates).await.ok()??].id)
}

async fn find_patiently(wanted: &[String], candidates: &[Vec<String>]) -> Result<Option<usize>, String> {
    let (begun, mut is_logged) = (clock::monotonic(), false);
    loop {
        match resolve::find_urls(wanted.to_vec(), candidates.to_vec()).await {
            Err(error) if begun.elapsed() < LOOKUP_PATIENCE => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::warn!("failed to resolve a peer URL ({error}); retrying for {LOOKUP_PATIENCE:?}");
                }
                supervisor::waiting().await;
                Timer::new(LOOKUP_PAUSE).await;
            }
            found => return found.map_err(|error| error.to_string()),
        }
    }
}

fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::joining::parse_cluster;

    fn member(id: u64, urls: &[&str]) -> Member {
        let peer_urls = urls.iter().map(|&url| url.to_owned()).collect();
        Member { id: MemberId::new(id), name: String::new(), peer_urls, client_urls: Vec::new() }
    }

    #[test]
    fn members_are_matched_by_their_urls() {
        let executor = glommio::LocalExecutorBuilder::default().make().unwrap();
        let find = |configured: &str, members: &[Member], name: &str| {
            executor.run(match_members(&parse_cluster(configured).unwrap(), members, name))
        };

        let configured = "a=http://10.0.0.1:1,a=http://10.0.0.1:2,b=http://localhost:3";
        let running = [member(7, &["http://127.0.0.1:3"]), member(8, &["http://10.0.0.1:2", "http://10.0.0.1:1"])];
        assert_eq!(find(configured, &running, "b"), Ok(MemberId::new(7)));
        assert_eq!(find(configured, &running, "a"), Ok(MemberId::new(8)));
        assert!(find(configured, &running[..1], "a").unwrap_err().contains("member count is unequal"));

        let other = [member(7, &["http://127.0.0.1:3"]), member(8, &["http://10.0.0.1:2"])];
        assert!(find(configured, &other, "a").unwrap_err().contains("unmatched member"));
        let twice = "a=http://127.0.0.1:3,b=http://localhost:3";
        assert!(find(twice, &other, "b").unwrap_err().contains("unmatched member"));
    }
}
