//! One round of questions to all processes that may be peers of a member without a usable log.

use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

use ringd_storage::log::format::Identity;

use super::etcd::join::ask_cluster;
use super::identity::{ClusterFacts, token_hash};
use super::peer_urls;
use crate::config::flags::DEFAULT_TOKEN;
use crate::config::server::Config;
use crate::config::url::{self, Url};
use crate::core::cluster::rejoin::{Answer, AnswerKind, Listed};
use crate::shell::net::tls::files::TlsContext;

/// The answer of a process, or the reason why there is none.
pub(super) struct Response {
    /// Its name in `--initial-cluster`, or else its URLs.
    pub name: String,
    pub facts: Result<ClusterFacts, String>,
}

pub(super) struct Survey {
    /// The other members of `--initial-cluster` come first.
    responses: Vec<Response>,
    configured: usize,
}

impl Survey {
    /// Asks the other members of `--initial-cluster` and those with the `further` URLs at the same time. Each URL of a member is
    /// tried for up to `limit`, until one answers.
    pub async fn take(config: &Config, tls: &Rc<TlsContext>, further: Vec<Vec<Url>>, limit: Duration) -> Self {
        let mut targets: Vec<_> = config.initial_cluster.clone().into_iter().collect();
        targets.retain(|(name, _)| *name != config.name);
        let configured = targets.len();
        for urls in further {
            if !targets.iter().any(|(_, known)| Url::are_same_places(known, &urls)) {
                targets.push((url::join(&urls), urls));
            }
        }

        let start = |(name, urls)| glommio::spawn_local(ask(Rc::clone(tls), name, urls, limit));
        let tasks: Vec<_> = targets.into_iter().map(start).collect();
        let mut responses = Vec::with_capacity(tasks.len());
        for task in tasks {
            responses.push(task.await);
        }
        Self { responses, configured }
    }

    /// The responses of the other members of `--initial-cluster`.
    pub fn configured(&self) -> &[Response] {
        &self.responses[..self.configured]
    }

    pub fn facts(&self) -> impl Iterator<Item = &ClusterFacts> {
        self.responses.iter().filter_map(|response| response.facts.as_ref().ok())
    }

    /// The newest list of members among those of `--initial-cluster`.
    pub fn newest_list(&self) -> Option<&ClusterFacts> {
        let all = self.configured().iter().filter_map(|response| response.facts.as_ref().ok());
        all.filter(|facts| !facts.members.is_empty()).min_by_key(|facts| Reverse(facts.index))
    }

    /// The newest list of members that has this one.
    pub fn list_with(&self, Identity { cluster, member }: Identity) -> &ClusterFacts {
        let has_it = |facts: &&ClusterFacts| facts.cluster == cluster && facts.members.iter().any(|it| it.id == member);
        self.facts().filter(has_it).max_by_key(|facts| facts.index).expect("the identity was taken from a list")
    }

    /// The names of the processes that haven't answered with a list of members.
    pub fn without_data(&self) -> Vec<&str> {
        let lacks_data = |response: &&Response| !response.facts.as_ref().is_ok_and(|facts| !facts.members.is_empty());
        self.responses.iter().filter(lacks_data).map(|response| response.name.as_str()).collect()
    }

    /// The answers for the rule. `owner` is the member to which the files belong, and `token` the hash of this member's token.
    pub async fn answers(&self, config: &Config, owner: Option<Identity>, token: u64) -> Vec<Answer> {
        let mut answers = Vec::new();
        for facts in self.facts() {
            let kind = if facts.etcd.is_some() {
                AnswerKind::Etcd
            } else if facts.members.is_empty() {
                AnswerKind::NoLog { has_peers: facts.start.has_peers }
            } else {
                let find = |id| facts.members.iter().find(|member| member.id == id);
                let own = match owner.and_then(|owner| find(owner.member)) {
                    None => peer_urls::find_own(config, &facts.members).await.and_then(find),
                    found => found,
                };
                let you = own.map(|own| Listed { id: own.id, has_started: !own.name.is_empty() });
                AnswerKind::Members { index: facts.index, you }
            };

            // 0.4.0 sends no token. An operator who wants a new cluster beside it has changed the default.
            let has_same_token = facts.start.token.unwrap_or_else(|| token_hash(DEFAULT_TOKEN)) == token;
            answers.push(Answer { cluster: facts.cluster, has_same_token, kind });
        }
        answers
    }
}

async fn ask(tls: Rc<TlsContext>, name: String, urls: Vec<Url>, limit: Duration) -> Response {
    let mut facts = Err("it has no URL".to_owned());
    for url in &urls {
        facts = ask_cluster(&tls, url, limit).await.map_err(|error| format!("{url}: {error}"));
        if facts.is_ok() {
            break;
        }
    }
    Response { name, facts }
}
