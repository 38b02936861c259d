//! Collects the inputs of [the decision](crate::core::cluster::start) other than the disk: the settings, and one round of questions to
//! all processes that may be peers.

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use ringd_storage::ids::{ClusterId, MemberId};
use ringd_storage::log::format::Identity;

use super::etcd::join::ask_cluster;
use super::identity::{AskError, ClusterFacts, founding_identity, token_hash};
use super::restore::Restore;
use super::{disk, peer_urls};
use crate::config::ClusterState;
use crate::config::flags::DEFAULT_TOKEN;
use crate::config::server::Config;
use crate::config::url::{self, Url};
use crate::core::cluster::membership::Member;
use crate::core::cluster::start::{Answer, Backup, Call, InitialState, Listed, NoReport, Report, Round, Settings};
use crate::shell::host::clock;
use crate::shell::host::random::random_u64;
use crate::shell::net::tls::files::TlsContext;

/// Maximum number of processes that are asked, which is above any cluster size.
const ASKED_MAX: usize = 64;

/// `restore` is `None` unless the backup may be needed.
pub fn settings(config: &Config, restore: Option<&Result<Restore, String>>) -> Settings {
    let (joining, usual) = (&config.joining, founding_identity(config));
    let is_registered = joining.discovery.is_some() || joining.v3_discovery.is_some();
    Settings {
        name: config.name.clone(),
        peer_urls: config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect(),
        state: match config.initial_cluster_state {
            ClusterState::New => InitialState::New,
            ClusterState::Existing => InitialState::Existing,
            ClusterState::Auto => InitialState::Auto,
        },
        founding: if let Some(Ok(restore)) = restore { founding_identity(&restore.config) } else { usual },
        usual_id: usual.map(|own| own.member),
        names_others: config.initial_cluster.len() > 1,
        is_discovered: is_registered || joining.srv.is_some(),
        is_registered,
        may_have_peers: disk::may_have_peers(config),
        may_rejoin: config.rejoin,
        is_forced: config.force_new_cluster,
        backup: restore.map(|restore| restore.as_ref().map_or(Backup::Unreadable, Restore::backup)),
    }
}

/// A process to ask.
#[derive(Clone)]
pub struct Target {
    /// The name in `--initial-cluster`.
    name: Option<String>,
    member: Option<MemberId>,
    pub(super) urls: Vec<Url>,
}

impl Target {
    pub const fn new(member: Option<MemberId>, urls: Vec<Url>) -> Self {
        Self { name: None, member, urls }
    }

    pub fn of(member: &Member) -> Self {
        Self::new(Some(member.id), member.peer_urls.iter().filter_map(|url| Url::parse(url).ok()).collect())
    }

    pub fn shown(&self) -> String {
        self.name.clone().unwrap_or_else(|| url::join(&self.urls))
    }
}

#[derive(Default)]
pub struct Survey {
    pub(super) responses: Vec<(Target, Result<ClusterFacts, AskError>)>,
}

impl Survey {
    /// Asks the other members of `--initial-cluster` and the `further` processes at the same time. Each URL is tried for up to `limit`,
    /// until one answers.
    pub async fn take(config: &Config, tls: &Rc<TlsContext>, further: Vec<Target>, limit: Duration) -> Self {
        // Without its name in the list, this member can't tell which URLs lead to itself.
        let is_listed = config.initial_cluster.contains_key(&config.name);
        let others = config.initial_cluster.iter().filter(|(name, _)| **name != config.name);
        let configured = others.map(|(name, urls)| Target {
            name: is_listed.then(|| name.clone()),
            member: None,
            urls: urls.clone(),
        });

        let mut survey = Self::default();
        survey.add(tls, configured.chain(further).collect(), limit).await;
        survey
    }

    /// Also asks the members of `own`'s cluster that the answers name, because the members may have changed since the end of its log.
    pub async fn follow_lists(&mut self, tls: &Rc<TlsContext>, own: Identity, limit: Duration) {
        let mut asked = BTreeSet::from([own.member]);
        loop {
            let lists = self.facts().filter(|facts| facts.cluster == own.cluster).flat_map(|facts| &facts.members);
            let new: Vec<_> =
                lists.filter(|member| asked.len() < ASKED_MAX && asked.insert(member.id)).map(Target::of).collect();
            if new.is_empty() {
                return;
            }
            self.add(tls, new, limit).await;
        }
    }

    async fn add(&mut self, tls: &Rc<TlsContext>, targets: Vec<Target>, limit: Duration) {
        let mut new: Vec<Target> = Vec::new();
        for target in targets {
            // A URL may have had several members, and each one counts for the lists that name it.
            let is_same = |known: &&mut Target| {
                Url::are_same_places(&known.urls, &target.urls)
                    && known.member.zip(target.member).is_none_or(|(one, other)| one == other)
            };
            match self.responses.iter_mut().map(|(known, _)| known).chain(&mut new).find(is_same) {
                Some(known) => known.member = known.member.or(target.member),
                None => new.push(target),
            }
        }

        let tasks: Vec<_> =
            new.iter().map(|target| glommio::spawn_local(ask(Rc::clone(tls), target.urls.clone(), limit))).collect();
        for (target, task) in new.into_iter().zip(tasks) {
            self.responses.push((target, task.await));
        }
    }

    pub(super) fn facts(&self) -> impl Iterator<Item = &ClusterFacts> {
        self.responses.iter().filter_map(|(_, facts)| facts.as_ref().ok())
    }

    /// The responses of the other members of `--initial-cluster`.
    pub(super) fn configured(&self) -> impl Iterator<Item = &(Target, Result<ClusterFacts, AskError>)> {
        self.responses.iter().filter(|(target, _)| target.name.is_some())
    }

    /// The newest list of members among those of `--initial-cluster`.
    pub(super) fn newest_list(&self) -> Option<&ClusterFacts> {
        let all = self.configured().filter_map(|(_, facts)| facts.as_ref().ok());
        all.filter(|facts| !facts.members.is_empty()).max_by_key(|facts| facts.index)
    }

    /// The newest list of the cluster that this member joins.
    pub(super) fn list_for(&self, Identity { cluster, member }: Identity) -> &ClusterFacts {
        let rank = |facts: &&ClusterFacts| {
            (facts.members.iter().any(|it| it.id == member), facts.members.len().min(1), facts.index)
        };
        self.facts()
            .filter(|facts| facts.cluster == cluster)
            .max_by_key(rank)
            .expect("the identity was taken from a list")
    }

    /// Whether each other voter runs with its data.
    pub fn have_data(&self, cluster: ClusterId, voters: &[MemberId]) -> Vec<bool> {
        let has_data =
            |facts: &ClusterFacts| facts.cluster == cluster && !facts.members.is_empty() && !facts.info.is_rejoining;
        let responses_of = |voter| self.responses.iter().filter(move |(target, _)| target.member == Some(voter));
        voters.iter().map(|voter| responses_of(*voter).any(|(_, facts)| facts.as_ref().is_ok_and(has_data))).collect()
    }

    /// `owner` is the member to which the files belong.
    ///
    /// # Errors
    /// The system provides no random numbers.
    pub async fn round(
        &self,
        config: &Config,
        owner: Option<Identity>,
        calls: Vec<Call>,
        listened: Duration,
    ) -> io::Result<Round> {
        let mut answers = Vec::new();
        for (Target { name, member, .. }, facts) in &self.responses {
            let report = match facts {
                Ok(facts) => Ok(report(config, owner, facts).await),
                Err(error) => Err(if error.is_silent { NoReport::Loading } else { NoReport::Unreachable }),
            };
            answers.push(Answer { name: name.clone(), member: *member, report });
        }
        Ok(Round { answers, calls, listened, now: clock::now(), random: ClusterId::new(random_u64()?.max(1)) })
    }
}

async fn report(config: &Config, owner: Option<Identity>, facts: &ClusterFacts) -> Report {
    let members = &facts.members;
    let find = |id| members.iter().find(|member| member.id == id);
    // etcd demands the exact list of members.
    let is_strict = config.initial_cluster_state == ClusterState::Existing && (facts.etcd.is_some() || !config.rejoin);
    let own = match owner.and_then(|owner| find(owner.member)) {
        None if members.is_empty() => None,
        None if is_strict => {
            peer_urls::match_members(&config.initial_cluster, members, &config.name).await.ok().and_then(find)
        }
        None => peer_urls::find_own(config, members).await.and_then(find),
        found => found,
    };

    // 0.4.0 sends no token. An operator who wants a new cluster beside it has changed the default.
    let token = facts.start.token.unwrap_or_else(|| token_hash(DEFAULT_TOKEN));
    // etcd names its founders before they have started.
    let has_started = |own: &Member| if facts.lacks_term { !own.client_urls.is_empty() } else { !own.name.is_empty() };
    Report {
        cluster: facts.cluster,
        has_same_token: token == token_hash(&config.initial_cluster_token),
        members: members.iter().map(|member| member.id).collect(),
        index: facts.index,
        you: own.map(|own| Listed { id: own.id, has_started: has_started(own) }),
        had_election: facts.had_election,
        is_etcd: facts.etcd.is_some(),
        has_run: facts.start.has_run,
        archive_end: facts.start.archive_end,
        generations: facts.info.generations.clone(),
    }
}

async fn ask(tls: Rc<TlsContext>, urls: Vec<Url>, limit: Duration) -> Result<ClusterFacts, AskError> {
    let mut failure = AskError::from("it has no URL".to_owned());
    for url in &urls {
        match ask_cluster(&tls, url, limit).await {
            Ok(facts) => return Ok(facts),
            Err(AskError { why, is_silent }) => {
                failure = AskError { why: format!("{url}: {why}"), is_silent: is_silent || failure.is_silent };
            }
        }
    }
    Err(failure)
}
