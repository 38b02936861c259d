//! The files of a member beside its log and its snapshots: those that wait for the archive, and the change index.
//!
//! Only their names and sizes are simulated. The member's own plan for the disk decides when they give way.

use std::collections::BTreeSet;
use std::ops::Range;

use ringd_storage::archive::HELD_NAME;
use ringd_storage::change_index::DIRECTORY_NAME;
use ringd_storage::io::medium::{Medium as _, StoredFile as _};
use ringd_storage::io::memory::MemoryMedium;

use crate::events::{HostId, Nanos, SECOND};
use crate::plan::{Feature, Plan};
use crate::rng::Rng;
use crate::simulation::{HOSTS_MAX, Simulation};

/// The number of ticks between two files of the index.
const INDEX_TICKS: u64 = 20;
const INDEX_BYTES_PER_ENTRY: u64 = 100;

pub(crate) struct SideFiles {
    /// The time in which the archives take no files. `None` if the members have no archives.
    archive_outage: Option<Range<Nanos>>,
    has_index: bool,
    hosts: [HostFiles; HOSTS_MAX],
}

#[derive(Default)]
struct HostFiles {
    /// The names and sizes of the files that have been queued for the archive. A merge keeps the name of a snapshot.
    queued: BTreeSet<(String, Option<u64>)>,
    /// The last entry in the index.
    indexed: u64,
}

impl SideFiles {
    pub(crate) fn draw(plan: &Plan) -> Self {
        let draw_outage = |mut rng: Rng| {
            let begin = rng.below(20 * SECOND);
            // An archive that is full stays so after the faults have ended.
            let end = if rng.chance(500_000) { Nanos::MAX } else { begin + rng.below(30 * SECOND) };
            begin..end
        };
        Self {
            archive_outage: plan.stream(Feature::Archive).map(draw_outage),
            has_index: !plan.has(Feature::NoIndex),
            hosts: Default::default(),
        }
    }
}

impl Simulation {
    /// Gives the finished files a second name, as the server does before it removes any file.
    pub(crate) fn queue_for_archive(&mut self, host: HostId) {
        if self.side_files.archive_outage.is_none() {
            return;
        }

        let (disk, files) = (&self.hosts[usize::from(host)].disk, &mut self.side_files.hosts[usize::from(host)]);
        let unfinished = disk.newest_segment();
        for directory in [&disk.wal, &disk.snap] {
            for entry in directory.entries("").expect("a directory in memory can be listed") {
                let name = entry.name;
                let is_finished =
                    name.ends_with(".snap") || name.ends_with(".wal") && Some(&name) != unfinished.as_ref();
                if is_finished && files.queued.insert((name.clone(), entry.bytes)) {
                    directory.hard_link(&name, &format!("{HELD_NAME}/{name}")).expect("the file was listed");
                }
            }
        }
    }

    /// Does the work of the threads for the archive and the index during one tick.
    pub(crate) fn write_side_files(&mut self, host: HostId) {
        let at = usize::from(host);
        if self.side_files.archive_outage.as_ref().is_some_and(|outage| !outage.contains(&self.now)) {
            let disk = &self.hosts[at].disk;
            [&disk.wal, &disk.snap].into_iter().for_each(archive_oldest);
        }
        if self.side_files.has_index && self.host_faults[at].ticks.is_multiple_of(INDEX_TICKS) {
            self.extend_index(at);
        }
    }

    fn extend_index(&mut self, at: usize) {
        let process = self.hosts[at].process.as_ref().expect("the process is running");
        let applied = process.node.applied().get();
        let indexed = std::mem::replace(&mut self.side_files.hosts[at].indexed, applied);
        let bytes = applied.saturating_sub(indexed) * INDEX_BYTES_PER_ENTRY;
        if bytes == 0 || bytes > process.log.index_bytes_max() {
            return;
        }

        // The file may exist from before a restart, and the disk may be full. The index then has a gap.
        let file = self.hosts[at].disk.snap.create(&format!("../{DIRECTORY_NAME}/{indexed:016x}.index"));
        drop(file.and_then(|file| file.write_at(&vec![1; bytes as usize], 0)));
    }
}

fn archive_oldest(directory: &MemoryMedium) {
    let held = format!("{HELD_NAME}/");
    if let Some(oldest) = directory.entries(&held).expect("a directory in memory can be listed").first() {
        directory.remove(&format!("{held}{}", oldest.name)).expect("the file was listed");
    }
}
