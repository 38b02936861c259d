//! Makes a running member start again if that start would do something else: use another directory, or return to another cluster.

use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::ids::MemberId;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::rejoin_notes::RejoinNotes;

use super::boot::role;
use super::boot::rounds::{LATE_ASK_LIMIT, Rounds};
use super::boot::survey::{self, Survey, Target};
use super::peers::admission;
use super::peers::streams::PeerStreams;
use crate::config::server::Config;
use crate::core::cluster::directory::{AtPath, must_leave};
use crate::core::cluster::start::{self, Decision, Disk, Round};

/// The longest time between two comparisons of the open directories with their paths.
const COMPARE_EVERY: Duration = Duration::from_secs(1);

/// Whether the cluster of a removed member has a new one with its peer URL. Start scripts remove a member and add it again.
pub async fn has_successor(config: &Config, streams: &PeerStreams) -> bool {
    let (node, mut rounds) = (&streams.member.node, Rounds::begin());
    while node.borrow().may_have_successor() {
        let Some(round) = ask(config, streams).await else { break };
        if !would_resume(config, streams, &round) {
            return true;
        }
        if !node.borrow().awaits_list(&round) {
            break;
        }

        let what = "this member was removed, and waits for a list of the members, in case it was added again";
        rounds.warn(what.to_owned(), ". If it wasn't, stop this process");
        rounds.pause().await;
    }
    false
}

/// Restarts a removed member after [`has_successor`].
pub fn as_successor(streams: &PeerStreams) -> ! {
    admission::dispute_log(streams, "the cluster has a new member with the peer URL of this one")
}

/// Restarts a member that has founded a cluster, if the members of its earlier one call. Never ends.
pub async fn for_former_peers(config: Config, streams: Rc<PeerStreams>) {
    loop {
        streams.former_peer_called.wait().await;
        if ask(&config, &streams).await.is_some_and(|round| !would_resume(&config, &streams, &round)) {
            admission::dispute_log(
                &streams,
                "members of another cluster know this member, and connect to its peer URL",
            );
        }
    }
}

async fn ask(config: &Config, streams: &PeerStreams) -> Option<Round> {
    let (calls, urls) = streams.callers.recent();
    let further = peers(streams).chain(urls.into_iter().map(|urls| Target::new(None, urls))).collect();
    let survey = Survey::take(config, &streams.tls, further, LATE_ASK_LIMIT).await;

    let own = streams.member.node.borrow().disputed_log().own;
    survey.round(config, Some(own), calls, Duration::MAX).await.ok()
}

fn would_resume(config: &Config, streams: &PeerStreams, round: &Round) -> bool {
    let settings = start::Settings { is_forced: false, ..survey::settings(config, None) };
    let decision = start::decide(&Disk::Log(streams.member.node.borrow().disputed_log()), &settings, round);
    matches!(decision, Decision::Resume | Decision::Refuse(_))
}

fn peers(streams: &PeerStreams) -> impl Iterator<Item = Target> {
    streams.member.peers.all().into_iter().map(|peer| Target::new(Some(peer.id), peer.urls()))
}

/// Restarts when the path of the data or WAL directory leads elsewhere, and the member can continue there. Never ends.
pub async fn follow_directory(config: Config, streams: Rc<PeerStreams>) {
    let (member, data_dir) = (&streams.member, config.data_dir.display());
    let (own, seed) = (member.node.borrow().config().id, member.node.borrow().config().seed);
    // Members that were started together must not leave at the same moment, because each one needs the others.
    let period = COMPARE_EVERY.mul_f64(1.0 - f64::from(seed as u8) / 512.0);

    loop {
        Timer::new(period).await;
        let (open, paths) =
            ([member.disk.segments(), member.disk.snapshots()], [role::wal_dir(&config), config.data_dir.clone()]);
        // A path that can't be examined says nothing about the directory.
        let Ok(found) = glommio::executor().spawn_blocking(move || look(&open, &paths, own)).await else { continue };

        let was_displaced = member.metrics.directory_displaced.get() == 1;
        member.metrics.directory_displaced.set(found.is_some().into());
        let Some(found) = found else { continue };

        let (log, may_rejoin) = (member.node.borrow().disputed_log(), member.node.borrow().follows_rejoin_rule());
        let must_leave = |voters: &[bool]| must_leave(found, log.generation, may_rejoin, voters);
        let voters: Vec<_> = log.logged.voters.iter().copied().filter(|voter| *voter != own).collect();
        let ask = async || {
            Survey::take(&config, &streams.tls, peers(&streams).collect(), period)
                .await
                .have_data(log.own.cluster, &voters)
        };
        if must_leave(&[]) || must_leave(&ask().await) {
            admission::start_again(&streams, &format!("{data_dir} or its WAL directory has changed, as after a mount"));
        }

        if !was_displaced {
            tracing::error!(
                "{data_dir} or its WAL directory no longer leads to the files that this member has open, so its next start won't \
                 find them. Undo the mount, the move or the removal, or save the data now with `ringctl snapshot save`. If the path \
                 has a directory, the member moves there as soon as the other members can give it the data"
            );
        }
    }
}

/// Returns `None` if the `open` directories of the log and the snapshots are at their paths. Blocks the thread.
fn look(open: &[FsMedium; 2], [wal_dir, data_dir]: &[PathBuf; 2], own: MemberId) -> io::Result<Option<AtPath>> {
    let [wal, snap] = open;
    if wal.is_at_path()? && snap.is_at_path()? {
        return Ok(None);
    }

    // After a removal, the process may have the last copy. Only another log takes its place.
    let is_removed = wal.is_removed()? || snap.is_removed()?;
    let has_log = data_dir.join("member/snap").is_dir() && role::holds_log(wal_dir)?;
    Ok(Some(if has_log && !(is_removed && wal.is_at_path()?) {
        let notes = RejoinNotes::read(&FsMedium::open(wal_dir)?)?;
        AtPath::Log(notes.generations.get(&own).copied().unwrap_or_default())
    } else if data_dir.is_dir() && !is_removed {
        AtPath::Directory
    } else {
        AtPath::Nothing
    }))
}
