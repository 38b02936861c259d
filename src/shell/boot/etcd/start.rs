//! Creates the node from etcd's data directory.
//!
//! 1. The directory is locked, read and checked before anything is written.
//! 2. etcd can start on it after any error. Only `--force-new-cluster` exchanges the files here, as the last step.

use std::rc::Rc;

use ringd_storage::dir::datadir::DataDir;
use ringd_storage::dir::usage::Usage;
use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::etcd::notes::TrialNotes;
use ringd_storage::etcd::trial_files::TrialFiles;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::{HardState, Identity, TAIL_CUT_NAME};
use ringd_storage::log::recover::{Recovered, TORN_END, note_lost_end};
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::origin::OriginRecord;

use super::estimate::{DataSize, measure_space, mib};
use super::releases::{self, Releases};
use super::survey::Survey;
use super::{copy, join, progress, refusals};
use crate::config::server::Config;
use crate::core::cluster::bootstrap::append_alone;
use crate::core::input::Input;
use crate::core::node::Node;
use crate::shell::boot::identity::ClusterFacts;
use crate::shell::boot::load::LoadProgress;
use crate::shell::boot::open::{Opened, Resources};
use crate::shell::boot::{StartError, role, start};
use crate::shell::host::clock;
use crate::shell::memory::budget::MemoryBudget;
use crate::shell::net::tls::files::TlsContext;

/// Starts on etcd's directory. For a new member, `joining` has the answer of its cluster, and the directory is created.
///
/// # Errors
/// The directory is in use or damaged, or ringd can't replace this member safely.
pub async fn open_node(
    config: &Config,
    tls: &Rc<TlsContext>,
    joining: Option<(Identity, ClusterFacts)>,
    on_progress: impl Fn(LoadProgress),
) -> Result<Opened, StartError> {
    joining.iter().try_for_each(|(own, facts)| join::check(config, own.member, facts))?;
    let (mut etcd, mut survey) = read(config, joining.as_ref().map(|(own, _)| *own), &on_progress).await?;
    let releases = releases::ask(tls, etcd.identity.cluster, &survey).await;
    check(config, tls, &etcd, &survey, releases).await?;

    let (initial_members, cluster) = match joining {
        Some((_, facts)) => (facts.members, facts.etcd),
        None => {
            join::resume(config, tls, &etcd, &survey).await.map(|facts| (facts.members, facts.etcd)).unwrap_or_default()
        }
    };
    survey.version = cluster.map_or(survey.version, |cluster| cluster.version);

    // A member that is alone can't get lost entries from anybody.
    let tail_cut_reason = lost_end(&etcd).filter(|_| !config.force_new_cluster && !survey.is_only_voter());
    let (directory, files) = etcd.begin_trial()?;
    tail_cut_reason.iter().try_for_each(|reason| note_lost_end(directory.wal(), reason))?;

    // etcd needs the space if the import has filled the disk.
    let mut opened = match build(config, etcd, &survey, directory, on_progress).await {
        Ok(opened) => opened,
        Err(error) => {
            files.abandon().unwrap_or_else(|failure| tracing::warn!("{failure}"));
            return Err(error);
        }
    };

    restore_notes(config, &survey, releases, &files, &mut opened.node);
    let trial = enter_stage(config, refusals::takes_over(config, &survey), files).await?;
    Ok(Opened { initial_members, tail_cut_reason: tail_cut_reason.unwrap_or_default(), trial, ..opened })
}

/// Writes ringd's files into the empty `directory`, and recovers the node from them.
async fn build(
    config: &Config,
    etcd: EtcdDir,
    survey: &Survey,
    directory: DataDir,
    on_progress: impl Fn(LoadProgress),
) -> Result<Opened, StartError> {
    let mut resources = Resources::new(config, directory)?;
    match resources.too_small(config) {
        Some(reason) if survey.is_restart => tracing::warn!("{reason}"),
        reason => refusals::check(reason)?,
    }
    import(etcd, survey.size, &resources, &on_progress).await?;
    resources.usage = Usage::measure(resources.directory.wal(), resources.directory.snap())?;

    let (mut recovered, mut state, values) = resources.recover(&on_progress).await?;
    if recovered.snapshot.is_none() {
        state.origin = Some(OriginRecord { version: survey.version, ..OriginRecord::default() });
        state.format_level = FormatLevel::LEVEL_5;
    }
    if config.force_new_cluster {
        remove_others(survey, &mut recovered)?;
    }

    let opened = resources.into_opened(config, (recovered, state, values), false)?;
    refusals::check(refusals::of_facts(config, survey, &opened.node.facts()))?;
    Ok(opened)
}

/// Locks and reads the directory, after creating it for the member `new`.
async fn read(
    config: &Config,
    new: Option<Identity>,
    on_progress: impl Fn(LoadProgress),
) -> Result<(EtcdDir, Survey), StartError> {
    let (data_dir, wal_dir) = (config.data_dir.clone(), config.wal_dir.clone());
    let reading = progress::run("checking etcd's files", on_progress, move |progress| {
        let etcd = match new {
            Some(identity) => EtcdDir::create(&data_dir, wal_dir.as_deref(), identity)?,
            None => EtcdDir::open(&data_dir, wal_dir.as_deref())?,
        };
        Survey::read(&etcd, TrialNotes::read(&data_dir), progress).map(|survey| (etcd, survey))
    });
    reading.await
}

async fn check(
    config: &Config,
    tls: &Rc<TlsContext>,
    etcd: &EtcdDir,
    survey: &Survey,
    releases: Releases,
) -> Result<(), StartError> {
    let space = measure_space(etcd, &config.data_dir, &role::wal_dir(config))?;
    let facts = refusals::facts(config, survey, &space, MemoryBudget::size_of(config), releases.running);
    refusals::check([refusals::of_directory(config, survey), refusals::of_facts(config, survey, &facts)].concat())?;

    start::check_log(config, tls, etcd.identity, &survey.logged).await
}

/// Tells the node what this member has found out before its restart, and updates these notes.
fn restore_notes(config: &Config, survey: &Survey, releases: Releases, files: &TrialFiles, node: &mut Node) {
    let updated = files.update_notes(|notes, in_database| {
        let remembered =
            [notes.release, releases.remembered].into_iter().flatten().find(|old| old.version >= survey.version);
        (notes.version, notes.release) = (Some(survey.version), releases.running.or(remembered));
        notes.imported = Some(in_database);
        node.handle_input(Input::EtcdRelease(notes.release), clock::now());

        notes.equal_at.inspect(|at| node.handle_input(Input::EtcdHashEqual(*at), clock::now()));
        for (note, input) in [
            (&mut notes.differs_at, Input::EtcdHashDiffers),
            (&mut notes.learner_differs_at, Input::EtcdLearnerDiffers),
        ] {
            note.take_if(|index| *index != in_database || config.force_new_cluster);
            if note.is_some() {
                node.handle_input(input, clock::now());
            }
        }
    });
    updated.unwrap_or_else(|error| tracing::warn!("{error}"));
}

/// Why the log may lack its last entries. The reason of an earlier start counts until the member has caught up.
fn lost_end(etcd: &EtcdDir) -> Option<String> {
    let Some(place) = &etcd.torn_end else {
        let [wal, _] = etcd.own_directories();
        return std::fs::read_to_string(wal?.join(TAIL_CUT_NAME)).ok();
    };

    tracing::warn!("removing an incomplete write from the end of etcd's log, in {place}: {TORN_END}");
    Some(format!("its end was torn: {place}"))
}

async fn import(
    etcd: EtcdDir,
    size: DataSize,
    resources: &Resources,
    on_progress: impl Fn(LoadProgress),
) -> Result<(), StartError> {
    let total_bytes = size.state_bytes + size.entries_bytes;
    tracing::info!(
        versions = size.versions,
        entries = size.entries,
        "importing {} MiB of etcd's data, which takes about {} s",
        mib(total_bytes),
        size.seconds()
    );

    let (wal, snap) = (resources.directory.wal().clone(), resources.directory.snap().clone());
    let log_options = (resources.wal_options, size.entries_bytes);
    let copying = progress::run("importing etcd's data", on_progress, move |progress| {
        progress.set_total(total_bytes);
        let summary = copy::write_snapshot(&etcd, snap, progress)?;
        copy::write_log(&etcd, wal, log_options, progress).map(|()| summary)
    });

    let lost_leases = copying.await?.lost_leases;
    if lost_leases > 0 {
        tracing::warn!(
            "etcd's database lacks {lost_leases} leases to which keys are attached: they were created again with the maximum TTL"
        );
    }
    Ok(())
}

/// Commits the whole log, and makes this member the only one. etcd's log also has membership changes that etcd has refused, so the
/// members come from the survey.
fn remove_others(survey: &Survey, recovered: &mut Recovered<FsMedium>) -> Result<(), StartError> {
    let Identity { cluster, member } = recovered.identity;
    let last = recovered.wal.last_raft_index();
    tracing::warn!("forcing restart of member {member} in cluster {cluster} at commit index {last}");

    let ids = survey.logged.members.iter().map(|member| member.id);
    let (voters, learners): (Vec<_>, Vec<_>) = ids.partition(|id| survey.logged.voters.contains(id));
    let state = HardState { commit: last, ..recovered.hard_state };
    let append = append_alone(member, &voters, &learners, &[], &state).map_err(StartError::Bootstrap)?;
    recovered.write(append.records()).map_err(|error| StartError::Bootstrap(error.to_string()))
}

/// Logs the stage. Returns the files for the mirror, unless the log already has entries that etcd can't read.
async fn enter_stage(
    config: &Config,
    takes_over: bool,
    mut files: TrialFiles,
) -> Result<Option<TrialFiles>, StartError> {
    if config.force_new_cluster {
        for kept in glommio::executor().spawn_blocking(move || files.exchange()).await? {
            tracing::info!("the way back is closed: etcd's files are kept in {}", kept.display());
        }
        return Ok(None);
    }

    match takes_over {
        true => tracing::info!("this member is the only voter, so ringd takes over from etcd if the checks pass"),
        false => tracing::info!(
            "this member is in a trial, and the way back is open: until the takeover, etcd can start with {} again",
            config.data_dir.display()
        ),
    }
    if config.is_takeover_manual {
        tracing::info!("the trial lasts until `ringctl takeover`, because of --ringd-takeover manual");
    }
    Ok(Some(files))
}
