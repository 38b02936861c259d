//! Performs the step that the start has [decided](crate::core::cluster::start) on. Blocks the thread.

use ringd_storage::dir::replaced::{self, REMOVED_PREFIX, REPLACED_PREFIX};
use ringd_storage::ids::Generation;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::Identity;
use ringd_storage::log::recover::{Recovered, clear_tail_cut, note_empty_start};
use ringd_storage::log::rejoin_notes::{self, Generations, Loss};
use ringd_storage::log::wal::{Wal, WalOptions};

use super::load::LoadProgress;
use super::open::{FIRST_SEGMENT_BYTES, Loaded, Resources};
use super::start::{Plan, describe};
use super::{StartError, identity};
use crate::config::server::Config;
use crate::core::cluster::bootstrap::{append_alone, bootstrap_log};
use crate::core::cluster::membership::Member;
use crate::core::cluster::start::{Decision, Disk, may_be_only_copy};
use crate::core::raft::entries::Append;
use crate::shell::host::clock;

/// Returns the log, and for a new one the known members of the cluster.
///
/// # Errors
/// The directory can't be changed. The next start repeats the decision.
pub(super) async fn perform(
    config: &Config,
    resources: &Resources,
    mut plan: Plan,
    on_progress: impl Fn(LoadProgress),
) -> Result<(Loaded, Vec<Member>), StartError> {
    let (directory, wal_dir) = (&resources.directory, resources.directory.wal());
    let loaded = plan.found.loaded.take();

    match plan.decision {
        Decision::Resume | Decision::Force => {
            let mut loaded = loaded.expect("the disk has a log");
            if plan.decision == Decision::Force {
                remove_others(&mut loaded.0)?;
            }
            rejoin_notes::mark_usable(wal_dir)?;
            Ok((loaded, Vec::new()))
        }
        Decision::Found { own, may_have_forgotten } => {
            drop(loaded);
            let members = identity::initial_members(plan.restore.as_ref().map_or(config, |restore| &restore.config));
            let is_begun =
                matches!(&plan.found.disk, Disk::Log(log) if log.is_empty && log.own == own) && plan.restore.is_none();
            if !is_begun {
                move_aside(resources, &plan, own)?;
                rejoin_notes::mark_usable(wal_dir)?;
                plan.restore.iter().try_for_each(|_| directory.mark_incomplete())?;
                if may_have_forgotten && members.len() > 1 {
                    note_empty_start(wal_dir)?;
                }
                create_log(resources, own)?;
            }

            tracing::info!("bootstrapping cluster {}: no other member knows of an existing one", own.cluster);
            let mut loaded = resources.recover(&on_progress).await?;
            let Some(restore) = &plan.restore else {
                return write(&bootstrap_log(&members), &mut loaded.0).map(|()| (loaded, members));
            };
            restore.begin(directory.snap(), &mut loaded.0).await?;
            drop(loaded);
            Ok((resources.recover(&on_progress).await?, members))
        }
        Decision::Join(own) | Decision::Rejoin(own, _) => {
            drop(loaded);
            join(config, resources, &plan, own)?;
            Ok((resources.recover(&on_progress).await?, plan.survey.list_for(own).members.clone()))
        }
        Decision::Wait(_) | Decision::Refuse(_) => unreachable!("the loop has ended"),
    }
}

fn join(config: &Config, resources: &Resources, plan: &Plan, own: Identity) -> Result<(), StartError> {
    let (Identity { cluster, member }, wal_dir) = (own, resources.directory.wal());
    let (finding, facts) = (describe(config, &plan.found, &plan.round), plan.survey.list_for(own));
    let has_files = !matches!(plan.found.disk, Disk::Empty);

    match plan.decision {
        Decision::Rejoin(..) => tracing::warn!(
            "{finding}; rejoining the existing cluster {cluster} as member {member}, without a vote until it has caught up. A new \
             cluster beside that one needs another --initial-cluster-token"
        ),
        _ if has_files => {
            tracing::warn!("{finding}; joining the existing cluster {cluster} as the new member {member}")
        }
        _ => tracing::info!("joining the existing cluster {cluster} as member {member}"),
    }
    move_aside(resources, plan, own)?;

    if let Decision::Rejoin(_, generation) = plan.decision {
        rejoin_notes::begin_rejoin(wal_dir, member, generation)?;
    } else if facts.members.len() > 1 {
        note_empty_start(wal_dir)?;
        // The metrics report the generation.
        let known = facts.info.generation(member);
        let generation = if has_files { known.next(clock::now()) } else { known };
        if generation != Generation::default() {
            rejoin_notes::store_generations(wal_dir, &Generations::from([(member, generation)]))?;
        }
    }

    create_log(resources, own)?;
    rejoin_notes::mark_usable(wal_dir)?;
    if loss(&plan.found.disk) == Loss::Damaged {
        rejoin_notes::note_repair(wal_dir, clock::now())?;
    }
    Ok(())
}

const fn loss(disk: &Disk) -> Loss {
    if let Disk::Unusable(files) = disk { files.loss } else { Loss::Missing }
}

/// Makes room for the log of `own`. The directory stays marked as unusable.
fn move_aside(resources: &Resources, plan: &Plan, own: Identity) -> Result<(), StartError> {
    // At a rejoin, a directory without a log may still have snapshots.
    let disk = &plan.found.disk;
    if matches!(disk, Disk::Empty) && !matches!(plan.decision, Decision::Rejoin(..)) {
        return Ok(());
    }

    rejoin_notes::mark_unusable(resources.directory.wal(), loss(disk))?;
    let (prefix, fate) = match may_be_only_copy(disk, own, &plan.round) {
        true => (REMOVED_PREFIX, "they stay until you move them, because they may have writes that the cluster lacks"),
        false => (REPLACED_PREFIX, "after this member has caught up, they are deleted when their space is needed"),
    };
    for target in replaced::move_aside(&resources.directory, prefix)? {
        tracing::warn!("moved the old files to {}; {fate}", target.display());
    }
    Ok(())
}

fn create_log(resources: &Resources, own: Identity) -> Result<(), StartError> {
    let segment_bytes = FIRST_SEGMENT_BYTES.min(resources.wal_options.segment_bytes);
    Wal::create(resources.directory.wal().clone(), own, WalOptions { segment_bytes, ..resources.wal_options })?;
    Ok(())
}

/// Extends the log so that this member becomes the only one.
fn remove_others(recovered: &mut Recovered<FsMedium>) -> Result<(), StartError> {
    let Identity { cluster, member } = recovered.identity;
    let (voters, learners) =
        recovered.snapshot.as_ref().map_or((&[][..], &[][..]), |(meta, _)| (&meta.voters, &meta.learners));
    let append = append_alone(member, voters, learners, &recovered.entries, &recovered.hard_state)
        .map_err(StartError::Bootstrap)?;
    let last = recovered.entries.last().map_or(recovered.hard_state.commit, |entry| entry.index);
    tracing::warn!("forcing restart of member {member} in cluster {cluster} at commit index {last}");
    write(&append, recovered)?;

    // No member is left that could send lost entries.
    clear_tail_cut(recovered.wal.medium())?;
    recovered.must_catch_up = false;
    Ok(())
}

fn write(append: &Append, recovered: &mut Recovered<FsMedium>) -> Result<(), StartError> {
    recovered.write(append.records()).map_err(|error| StartError::Bootstrap(error.to_string()))
}
