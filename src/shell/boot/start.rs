//! The loop of the start: looks at the disk, asks the peers, and repeats both until [the decision](crate::core::cluster::start) is to
//! act or to refuse. Changes no file.

use std::mem::discriminant;
use std::rc::Rc;

use ringd_storage::log::format::Identity;

use super::disk::Findings;
use super::load::LoadProgress;
use super::open::Resources;
use super::restore::{self, Restore};
use super::rounds::{LATE_ASK_LIMIT, Rounds};
use super::survey::{self, Survey, Target};
use super::{StartError, explain, peer_urls};
use crate::config::server::Config;
use crate::core::cluster::logged_members::LoggedMembers;
use crate::core::cluster::start::{self, Backup, Decision, Disk, Log, Obstacle, Refusal, Round, Settings};
use crate::shell::host::ending::restart;
use crate::shell::host::supervisor;
use crate::shell::net::callers::{Callers, Wait};
use crate::shell::net::tls::files::TlsContext;
use crate::wire::peer_headers::StartHeaders;

/// A decision to act, with what it was based on.
pub(super) struct Plan {
    pub decision: Decision,
    pub found: Findings,
    pub survey: Survey,
    pub round: Round,
    pub restore: Option<Restore>,
}

/// # Errors
/// The settings or the files don't allow a start.
pub(super) async fn decide(
    config: &Config,
    resources: &Resources,
    (tls, callers): (&Rc<TlsContext>, &Callers),
    on_progress: impl Fn(LoadProgress),
) -> Result<Plan, StartError> {
    let mut found = Findings::new(config, resources, &on_progress).await?;
    let may_be_new = match &found.disk {
        Disk::Empty => true,
        Disk::Log(log) => log.yields_to_restore(),
        Disk::Unusable(_) => false,
    };
    let restore = restore::open(config, may_be_new).await;
    let settings = survey::settings(config, restore.as_ref());

    if matches!(found.disk, Disk::Empty) {
        resources.too_small(config).map_or(Ok(()), |why| Err(StartError::Config(why)))?;
        announce(&found.disk, &settings, callers);
        peer_urls::check(config).await.map_err(StartError::Config)?;
    }

    let mut rounds = Rounds::begin();
    let (decision, survey, round) = loop {
        let (survey, round) = match start::needs_round(&found.disk, &settings) {
            true => {
                let archived = restore
                    .iter()
                    .flatten()
                    .flat_map(Restore::members)
                    .map(|member| Target::new(None, Target::of(member).urls));
                let known = found.peers.iter().map(Target::of).chain(archived);
                ask(config, &settings, &found.disk, (tls, callers), known, &rounds).await?
            }
            false => Default::default(),
        };
        if !resources.directory.is_at_path()? {
            restart(&format!("{} leads to another directory now; the process restarts", config.data_dir.display()));
        }

        match start::decide(&found.disk, &settings, &round) {
            Decision::Wait(Obstacle::Listening) => {}
            Decision::Wait(obstacle) => {
                let (what, details) = explain::obstacle(config, &settings, (&survey, &round), obstacle);
                let about_files = matches!(obstacle, Obstacle::NoMajority | Obstacle::NotMember(_));
                let finding =
                    if about_files { format!("{}; ", describe(config, &found, &round)) } else { String::new() };
                rounds.warn(format!("{finding}{what}"), &details);
                callers.wait.replace(rounds.is_late().then(|| Wait { reason: explain::label(obstacle), text: what }));
            }
            Decision::Refuse(Refusal::UnreadableBackup) => {
                return Err(StartError::Config(
                    restore.and_then(Result::err).expect("the settings describe `restore`"),
                ));
            }
            Decision::Refuse(refusal @ (Refusal::Unusable | Refusal::RepeatedDamage)) => {
                if refusal == Refusal::RepeatedDamage {
                    tracing::error!(
                        "this member has already replaced damaged files within the last day: check its disk"
                    );
                }
                let remedy = "Start this member with its current directory, or with --ringd-rejoin to get the data from the other members";
                let outdated = StartError::Config(format!("{}. {remedy}", describe(config, &found, &round)));
                return Err(found.fault.map_or(outdated, |(_, error)| error));
            }
            Decision::Refuse(refusal) => return Err(refuse(config, &settings, &found.disk, &survey, refusal).await),
            decision => break (decision, survey, round),
        }

        rounds.pause().await;
        if found.is_stale() && resources.directory.is_at_path()? {
            let before = discriminant(&found.disk);
            found = rounds.apart(Findings::new(config, resources, &on_progress)).await?;
            // The backup and the checks above depend on the kind of files.
            if discriminant(&found.disk) != before {
                restart(&format!("the files in {} have changed; the process restarts", config.data_dir.display()));
            }
        }
    };

    callers.answer.set(None);
    callers.wait.take();
    let restore = restore::keep_if_used(restore, decision);
    Ok(Plan { decision, found, survey, round, restore })
}

/// Checks the start on etcd's files, which have these members.
///
/// # Errors
/// [`StartError::Config`] with the remedy.
pub(super) async fn check_log(
    config: &Config,
    tls: &Rc<TlsContext>,
    own: Identity,
    logged: &LoggedMembers,
) -> Result<(), StartError> {
    let log = Log::complete(own, logged.clone());
    let (settings, disk) = (survey::settings(config, None), Disk::Log(log.clone()));
    let peers = logged.members.iter().filter(|member| member.id != own.member).map(Target::of);
    let (survey, round) = match start::needs_round(&disk, &settings) {
        true => ask(config, &settings, &disk, (tls, &Callers::default()), peers, &Rounds::begin()).await?,
        false => Default::default(),
    };

    match start::decide(&disk, &settings, &round) {
        Decision::Refuse(refusal) => Err(refuse(config, &settings, &disk, &survey, refusal).await),
        _ => {
            warn_of_copy(config, &log);
            Ok(())
        }
    }
}

/// Warns if the decision has accepted a copy of a cluster of one only because of `--force-new-cluster`.
pub(super) fn warn_of_copy(config: &Config, log: &Log) {
    if start::is_copy(log, &survey::settings(config, None)) {
        tracing::warn!(
            "{} starts a cluster with only this member: don't start the other members with copies of it, but add them with \
             `ringctl member add`",
            config.data_dir.display()
        );
    }
}

/// Makes this process answer the questions of other starting members.
fn announce(disk: &Disk, settings: &Settings, callers: &Callers) {
    let (has_run, token) = (start::has_run(disk, settings), Some(callers.token));
    let archive_end = if let Some(Backup::Archive(end)) = settings.backup { Some(end) } else { None };
    let own = owner(disk).filter(|_| has_run || settings.backup.is_none()).or(settings.founding);
    callers.answer.set(own.map(|own| (own.cluster, StartHeaders { token, has_run, archive_end })));
}

const fn owner(disk: &Disk) -> Option<Identity> {
    match disk {
        Disk::Empty => None,
        Disk::Log(log) => Some(log.own),
        Disk::Unusable(files) => files.owner,
    }
}

/// Asks the processes that the settings name, the `known` ones, and those that have called.
async fn ask(
    config: &Config,
    settings: &Settings,
    disk: &Disk,
    (tls, callers): (&Rc<TlsContext>, &Callers),
    known: impl Iterator<Item = Target>,
    rounds: &Rounds,
) -> Result<(Survey, Round), StartError> {
    announce(disk, settings, callers);
    let (listened, forced) = (rounds.listened(), owner(disk).filter(|_| settings.is_forced));
    let (calls, urls) = if config.rejoin { callers.recent() } else { Default::default() };
    let further = known.chain(urls.into_iter().map(|urls| Target::new(None, urls))).collect();

    // A forced start asks only once.
    let limit = if forced.is_some() { LATE_ASK_LIMIT } else { rounds.ask_limit() };
    let mut survey = Survey::take(config, tls, further, limit).await;
    if let Some(own) = forced {
        supervisor::waiting().await;
        survey.follow_lists(tls, own, limit).await;
    }

    let round = survey.round(config, owner(disk), calls, listened).await?;
    Ok((survey, round))
}

/// What is wrong with the files, for the log.
pub(super) fn describe(config: &Config, found: &Findings, round: &Round) -> String {
    let data_dir = config.data_dir.display();
    match (&found.fault, &found.disk) {
        (Some((finding, _)), _) => finding.clone(),
        (None, Disk::Log(log)) if log.is_disputed => format!("{data_dir} {}", explain::dispute(log, round)),
        (None, Disk::Log(_)) => format!("{data_dir} contains an incomplete log"),
        (None, _) => format!("{data_dir} contains no log"),
    }
}

async fn refuse(config: &Config, settings: &Settings, disk: &Disk, survey: &Survey, refusal: Refusal) -> StartError {
    StartError::Config(match (refusal, owner(disk)) {
        (Refusal::AlreadyStarted, _) => explain::already_started(config, settings, survey),
        (Refusal::NoCluster, _) => explain::no_cluster(config, survey).await,
        (Refusal::Copy, Some(own)) => explain::copy(config, settings, own.cluster, survey),
        (Refusal::Force(rejection), Some(own)) => explain::force(config, own, survey, rejection),
        _ => unreachable!("the caller has the error for {refusal:?}"),
    })
}
