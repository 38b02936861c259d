//! The start of a member without a usable log: asks the other members until [the rule](crate::core::cluster::rejoin) has decided,
//! and creates the new log.

use std::rc::Rc;

use ringd_storage::dir::datadir::DataDir;
use ringd_storage::dir::replaced::{self, REMOVED_PREFIX, REPLACED_PREFIX};
use ringd_storage::ids::{Generation, UnixNanos};
use ringd_storage::log::format::Identity;
use ringd_storage::log::recover::note_empty_start;
use ringd_storage::log::rejoin_notes::{self, Generations, Loss};
use ringd_storage::log::wal::{Wal, WalOptions};

use super::bootstrap::{self, Attempt, Restoring};
use super::identity::{FirstStart, founding_identity};
use super::rounds::{LATE_ASK_LIMIT, Rounds};
use super::survey::Survey;
use super::unusable::{Unusable, may_have_peers};
use super::{StartError, peer_urls};
use crate::config::ClusterState;
use crate::config::server::Config;
use crate::config::url::Url;
use crate::core::cluster::rejoin::{Applicant, Obstacle, Refusal, Verdict};
use crate::shell::host::clock;
use crate::shell::net::callers::Callers;
use crate::shell::net::tls::files::TlsContext;
use crate::wire::peer_headers::StartHeaders;

/// Determines the identity of this member. `files` is `None` if the directory is empty. Changes no file.
///
/// # Errors
/// The settings or the files don't allow a start.
pub(super) async fn decide(
    config: &Config,
    (tls, callers): (&Rc<TlsContext>, &Callers),
    files: Option<Unusable>,
    repaired_at: Option<UnixNanos>,
    restoring: Restoring,
) -> Result<FirstStart, StartError> {
    let (former_peers, peers): (Vec<_>, Vec<_>) = files.iter().flat_map(|files| files.peers.clone()).unzip();
    let mut applicant = Applicant {
        loss: files.as_ref().map(|files| files.loss),
        owner: files.as_ref().and_then(|files| files.owner),
        former_peers,
        founding: founding_identity(config),
        joins_any: config.initial_cluster_state != ClusterState::New && !bootstrap::is_only_member(config),
        founds_alone: config.initial_cluster.len() == 1,
        has_peers: files.as_ref().is_some_and(|files| files.has_peers),
        repaired_at,
    };
    let announce = |applicant: &Applicant| {
        let (token, archive_end) = (Some(callers.token), restoring.archive_end());
        let headers = StartHeaders { token, has_peers: applicant.has_peers || applicant.loss.is_some(), archive_end };
        callers.answer.set(applicant.owner.or(applicant.founding).map(|own| (own.cluster, headers)));
    };

    announce(&applicant);
    let finding = match &files {
        Some(files) => files.finding.clone(),
        None => {
            peer_urls::check(config).await.map_err(StartError::Config)?;
            format!("{} contains no log", config.data_dir.display())
        }
    };

    let mut rounds = Rounds::begin();
    let first_start = loop {
        let has_listened = rounds.has_listened() || !may_have_peers(config);
        let (calls, urls) = if config.rejoin { callers.recent() } else { Default::default() };
        let survey = Survey::take(config, tls, [urls, peers.clone()].concat(), rounds.ask_limit()).await;

        let mut verdict = Verdict::FirstStart;
        if config.rejoin {
            let answers = survey.answers(config, applicant.owner, callers.token).await;
            verdict = applicant.decide(&answers, &calls, has_listened, clock::now());
            announce(&applicant);
        }

        let joining = |identity| FirstStart {
            keeps_files: applicant.may_have_only_copy(identity, &calls),
            ..bootstrap::joining(identity, survey.list_with(identity))
        };
        match verdict {
            Verdict::FirstStart => match bootstrap::attempt(config, &survey, &restoring).await? {
                Attempt::Start(first_start) => break first_start,
                Attempt::Wait(what, details) => rounds.warn(what, &details),
            },
            Verdict::Join(identity @ Identity { cluster, member }) => {
                tracing::warn!("{finding}; joining the existing cluster {cluster} as the new member {member}");
                let mut joining = joining(identity);
                if files.is_some() {
                    // The metrics report the generation.
                    joining.generation = joining.generation.next(clock::now());
                }
                break joining;
            }
            Verdict::Rejoin(identity @ Identity { cluster, member }, generation) => {
                tracing::warn!(
                    "{finding}; rejoining the existing cluster {cluster} as member {member}, without a vote until it has caught \
                     up. A new cluster beside that one needs another --initial-cluster-token"
                );
                break FirstStart { generation, is_rejoin: true, ..joining(identity) };
            }
            Verdict::Wait(Obstacle::Listening) => {}
            Verdict::Wait(obstacle) => rounds.warn(format!("{finding}; {}", explain(config, obstacle, &survey)), ""),
            Verdict::Refuse(refusal) => {
                if refusal == Refusal::RepeatedDamage {
                    tracing::error!(
                        "this member has already replaced damaged files within the last day: check its disk"
                    );
                }
                return Err(files.expect("the rule only refuses files").error);
            }
        }
        rounds.pause().await;
    };

    callers.answer.set(None);
    Ok(first_start)
}

fn explain(config: &Config, obstacle: Obstacle, survey: &Survey) -> String {
    match obstacle {
        Obstacle::NotCalled => "this member waits, because its cluster knows it, but no other member connects to this process. If \
                                this host is a copy of a running member, stop it. Otherwise check that the peer URL leads here, \
                                and the certificates or the secret of the peers"
            .to_owned(),
        Obstacle::Listening | Obstacle::TooFewWitnesses => {
            let names = survey.without_data().join(", ");
            let missing = if names.is_empty() { names } else { format!(" (down or without data: {names})") };
            format!(
                "this member changes nothing until a majority of the other voters runs with its data{missing}. If they are lost \
                 for good, see quorum.md in the manual. A new cluster needs another --initial-cluster-token"
            )
        }
        Obstacle::NotMember(cluster) => bootstrap::explain_not_member(config, cluster),
        Obstacle::NeverStarted(cluster) => format!(
            "this member has never run in the cluster {cluster} that the others have, so its files may be the only copy of their \
             data. To join that cluster, move the data directory aside, and keep it"
        ),
    }
}

/// Creates the log, and moves the files aside that are unusable because of `loss`. Blocks the thread.
///
/// # Errors
/// The directory can't be changed. The next start repeats the decision.
pub(super) fn create_log(
    directory: &DataDir,
    first_start: &FirstStart,
    loss: Option<Loss>,
    options: WalOptions,
) -> Result<(), StartError> {
    let FirstStart { identity, generation, is_rejoin, keeps_files, .. } = *first_start;
    let wal_dir = directory.wal();

    // A directory without a log may still have snapshots.
    if loss.is_some() || is_rejoin {
        let lasting = loss.filter(|loss| *loss != Loss::Removed);
        rejoin_notes::mark_unusable(wal_dir, lasting.unwrap_or(Loss::Missing))?;

        let (prefix, fate) = match keeps_files {
            true => {
                (REMOVED_PREFIX, "they stay until you move them, because they may have writes that the cluster lacks")
            }
            false => (REPLACED_PREFIX, "after this member has caught up, they are deleted when their space is needed"),
        };
        for target in replaced::move_aside(wal_dir, directory.snap(), prefix)? {
            tracing::warn!("moved the old files to {}; {fate}", target.display());
        }
    }

    if is_rejoin {
        rejoin_notes::begin_rejoin(wal_dir, identity.member, generation)?;
    } else if first_start.members.len() > 1 && first_start.may_have_forgotten {
        note_empty_start(wal_dir)?;
        if generation != Generation::default() {
            rejoin_notes::store_generations(wal_dir, &Generations::from([(identity.member, generation)]))?;
        }
    }

    Wal::create(wal_dir.clone(), identity, options)?;
    rejoin_notes::mark_usable(wal_dir)?;
    if loss == Some(Loss::Damaged) {
        rejoin_notes::note_repair(wal_dir, clock::now())?;
    }
    Ok(())
}

/// Whether the cluster from which `own` was removed has another member with its peer URL. `peers` are the URLs of its members.
pub async fn has_successor(config: &Config, tls: &Rc<TlsContext>, own: Identity, peers: Vec<Vec<Url>>) -> bool {
    let answers = Survey::take(config, tls, peers, LATE_ASK_LIMIT).await.answers(config, Some(own), 0).await;
    let mut applicant = Applicant { loss: Some(Loss::Removed), owner: Some(own), ..Applicant::default() };
    applicant.decide(&answers, &[], true, clock::now()) != Verdict::Refuse(Refusal::NoSuccessor)
}
