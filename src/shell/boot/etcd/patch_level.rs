//! Refuses a trial with auth beside an etcd that has other rules for permissions.
//!
//! Each member checks permissions when it applies an entry. Older patch levels omit some checks in transactions, so they apply
//! writes that ringd refuses. etcd's files don't contain the patch level.

use std::time::Duration;

use ringd_storage::ids::ClusterId;
use serde_json::Value;

use super::survey::Survey;
use crate::config::Config;
use crate::config::url::Url;
use crate::shell::net::tls::files::TlsContext;
use crate::shell::net::{http_client, transfer};

/// Time limit for each question. For members that don't answer, the comparison of hashes remains.
const ASK_LIMIT: Duration = Duration::from_secs(2);
/// The first patch level of each version that has ringd's rules.
const PATCH_LEVELS_MIN: [(&str, u32); 3] = [("3.4", 44), ("3.5", 30), ("3.6", 11)];

/// Asks the other members for their versions, and returns the reason against a start.
pub async fn refusal(config: &Config, tls: &TlsContext, cluster: ClusterId, survey: &Survey) -> Option<String> {
    if !survey.has_auth || config.allow_old_etcd || super::refusals::takes_over(config, survey) {
        return None;
    }

    let others = survey.logged.members.iter().filter(|member| member.id != survey.own);
    for url in others.filter_map(|member| Url::parse(member.peer_urls.first()?).ok()) {
        let get =
            async |path| transfer::limited(ASK_LIMIT, http_client::request(tls, &url, "GET", path, cluster, &[])).await;

        // ringd also reports a version of etcd, but has no page for hashes. etcd refuses the request because it has no body.
        if let Some((found, needed)) = get("/version").await.ok().and_then(|answer| needed_version(&answer.body))
            && get("/members/hashkv").await.is_ok_and(|answer| answer.head.status == 400)
        {
            return Some(format!(
                "the cluster has auth, and the member at {url} runs etcd {found}, which applies some transactions without the \
                 permissions that ringd requires: upgrade all members to etcd {needed} or later, or give \
                 --ringd-allow-old-etcd if no client depends on that"
            ));
        }
    }
    None
}

/// The version in an answer to `/version` and the one that is needed instead, if it is too old.
fn needed_version(body: &[u8]) -> Option<(String, String)> {
    let answer: Value = serde_json::from_slice(body).ok()?;
    let found = answer["etcdserver"].as_str()?;
    let (version, patch) = found.rsplit_once('.')?;
    let (_, min) = PATCH_LEVELS_MIN.into_iter().find(|(known, _)| *known == version)?;
    (patch.parse::<u32>().ok()? < min).then(|| (found.to_owned(), format!("{version}.{min}")))
}

#[test]
fn only_old_patch_levels_of_etcd_are_refused() {
    let needed =
        |version| needed_version(format!(r#"{{"etcdserver":"{version}"}}"#).as_bytes()).map(|(_, needed)| needed);
    assert_eq!(["3.4.9", "3.5.29", "3.6.0"].map(needed).map(Option::unwrap), ["3.4.44", "3.5.30", "3.6.11"]);
    assert_eq!(["3.4.44", "3.5.100", "3.7.0", ""].map(needed), [None, None, None, None]);
}
