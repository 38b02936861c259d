//! Asks the other members for their release of etcd. The effect of some entries depends on it, and etcd's files don't contain it.

use std::time::Duration;

use ringd_storage::etcd::notes::EtcdRelease;
use ringd_storage::ids::ClusterId;
use serde_json::Value;

use super::survey::Survey;
use crate::config::url::Url;
use crate::shell::net::tls::files::TlsContext;
use crate::shell::net::{http_client, transfer};
use crate::wire::etcd::http::KNOWN_RELEASE;

/// Time limit for each question. For members that don't answer, the comparison of hashes remains.
const ASK_LIMIT: Duration = Duration::from_secs(2);

/// The lowest releases.
#[derive(Clone, Copy, Debug, Default)]
pub struct Releases {
    /// Among the members that run etcd.
    pub running: Option<EtcdRelease>,
    /// Among those that the ringd members know from earlier.
    pub remembered: Option<EtcdRelease>,
}

pub async fn ask(tls: &TlsContext, cluster: ClusterId, survey: &Survey) -> Releases {
    let (mut running, mut remembered) = (Vec::new(), Vec::new());
    let others = survey.logged.members.iter().filter(|member| member.id != survey.own);
    for url in others.filter_map(|member| Url::parse(member.peer_urls.first()?).ok()) {
        let ask = async |method, path| {
            transfer::limited(ASK_LIMIT, http_client::request(tls, &url, method, path, cluster, &[])).await
        };
        let answer: Option<Value> =
            ask("GET", "/version").await.ok().and_then(|answer| serde_json::from_slice(&answer.body).ok());
        let release = |field| EtcdRelease::parse(answer.as_ref()?[field].as_str()?);

        // ringd also reports a version of etcd, but has no page for hashes. etcd refuses the method without logging that.
        if let Some(known) = release(KNOWN_RELEASE) {
            remembered.push(known);
        } else if let Some(found) = release("etcdserver")
            && ask("POST", "/members/hashkv").await.is_ok_and(|answer| answer.head.status == 405)
        {
            running.push(found);
        }
    }
    Releases { running: running.into_iter().min(), remembered: remembered.into_iter().min() }
}
