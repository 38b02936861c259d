//! `ringbench wal`: measures how long a disk needs to make appends to a write-ahead log durable.
//!
//! There is one file for each combination of initial content and append method. A *group* is a set of records that are
//! appended together and then synced. Each round measures one group in all files in turn, so that a change in the
//! disk's speed affects all of them. The results are compared with the *floor*, the time of the smallest durable write.
//! The verdict rests on separate measurements, in `sustained.rs`, and on the stalls of all writes.

mod append;
mod device;
mod measure;
mod noise;
mod report;
mod slowdown;
mod stalls;
mod sustained;
mod verdict;

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringd_input::terminal;
use ringd_storage::io::fs::FsMedium;

use crate::cli::{QUICK_SAMPLES, WalBenchOptions};
use crate::interrupt::Interrupt;
use crate::output;
use append::AppendMethod;
use device::Device;
pub use measure::WalBenchError;
use measure::{Disk, DiskFloor, GROUPS, INITIAL_CONTENTS, InitialContent, MeasuredFile, WalMeasurement};
use report::WalReport;
pub use sustained::BYTES_PER_WRITE;
use sustained::{SUSTAINED_BYTES, Sustained};

/// Space for the frame headers and the padding of a group.
const GROUP_OVERHEAD_BYTES: u64 = 16 * 1024;
/// Space for the segment header, and for rounding up to whole pages.
const FILE_OVERHEAD_BYTES: u64 = 1 << 20;

/// Each sustained load lasts this long for each sample of the table.
const SUSTAINED_PER_SAMPLE: Duration = Duration::from_millis(50);

/// A directory that is removed when this value is dropped.
struct TemporaryDirectory {
    path: PathBuf,
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            terminal::report(&format!("ringbench: cannot remove {}: {error}", self.path.display()));
        }
    }
}

pub fn run(options: &WalBenchOptions, interrupt: &Interrupt) -> Result<(), WalBenchError> {
    let samples = if options.quick { options.samples.min(QUICK_SAMPLES) } else { options.samples };
    let contents: &[InitialContent] = if options.quick { &INITIAL_CONTENTS[..1] } else { &INITIAL_CONTENTS };
    let method_count = if options.quick { 1 } else { AppendMethod::ALL.len() };

    let file_bytes = bytes_per_file(samples);
    let needed_bytes =
        (file_bytes * (contents.len() * method_count) as u64).max(SUSTAINED_BYTES) + measure::FLOOR_FILE_BYTES;
    check_directory(&options.dir, needed_bytes)?;

    let io = |action| move |source| WalBenchError::Io { action, dir: options.dir.display().to_string(), source };
    interrupt.catch()?;
    let directory = TemporaryDirectory { path: options.dir.join(format!("ringbench-wal-{}", std::process::id())) };
    DirBuilder::new().mode(0o700).create(&directory.path).map_err(io("create a directory"))?;
    let mut disk = Disk::new(FsMedium::open(&directory.path).map_err(io("open the directory"))?, interrupt);

    let mut floor = DiskFloor::prepare(&mut disk)?;
    let (own_method, load_time) = (AppendMethod::of_ringd(floor.is_direct), SUSTAINED_PER_SAMPLE * samples as u32);
    let mut sustained = Sustained::measure(&mut disk, own_method, options.duration.unwrap_or(load_time), load_time)?;

    let methods: &[_] = if options.quick { &[own_method] } else { &AppendMethod::ALL };
    let mut files = Vec::new();
    let combinations = contents.iter().flat_map(|content| methods.iter().map(move |method| (*content, *method)));
    for (index, (content, method)) in combinations.enumerate().take_while(|_| !interrupt.has_happened()) {
        if floor.is_direct || !method.is_direct() {
            disk.show_progress("files of the table", index as f64 / (contents.len() * methods.len()) as f64);
            files.push(MeasuredFile::prepare(&mut disk, content, method, file_bytes)?);
        }
    }
    measure_table(&mut disk, &mut floor, &mut files, samples)?;

    let stalled_share = disk.stalls.share();
    sustained.full_load.longest_stall = disk.stalls.longest.clone();
    drop(disk);

    let measurements: Vec<WalMeasurement> = files.into_iter().flat_map(MeasuredFile::measurements).collect();
    let report = WalReport {
        options,
        device: Device::of(&options.dir),
        rounds: samples,
        floor: &floor,
        measurements: &measurements,
        sustained: &sustained,
        stalled_share,
        is_interrupted: interrupt.has_happened(),
    };
    output::print(&if options.json { report.json() } else { report.text() });

    let verdict = report.verdict().ok_or(WalBenchError::Interrupted)?;
    match options.require {
        Some(program) if !verdict.suits(program) => Err(WalBenchError::Rejected { program: program.name() }),
        _ => Ok(()),
    }
}

fn measure_table(
    disk: &mut Disk<'_>,
    floor: &mut DiskFloor,
    files: &mut [MeasuredFile],
    samples: usize,
) -> Result<(), WalBenchError> {
    let interrupt = disk.interrupt;
    // All rounds of a group follow each other, so that a small sync is not slowed down by a large one before it.
    for group in 0..GROUPS.len() {
        for round in 0..samples {
            disk.show_progress("table", (group * samples + round) as f64 / (GROUPS.len() * samples) as f64);
            for step in (0..files.len()).take_while(|_| !interrupt.has_happened()) {
                // Each round starts with another file, so that no file always follows the same one.
                let next = (step + round) % files.len();
                // Each sample is taken twice, and only the second one is recorded. Disk arrays and disk images of
                // virtual machines are faster where they were written last, which would otherwise favor the floor's
                // file, which is written more often than the others.
                for is_recorded in [false, true] {
                    floor.sample(disk, group, is_recorded).map_err(|error| disk.failed("measure the floor")(error))?;
                    files[next].sample(disk, group, is_recorded).map_err(|error| disk.failed("append")(error))?;
                }
            }
        }
    }
    Ok(())
}

/// Returns the size of a file that receives each group twice in each round.
fn bytes_per_file(samples: usize) -> u64 {
    let round: u64 = GROUPS.iter().map(|g| (g.record_bytes * g.records) as u64 + GROUP_OVERHEAD_BYTES).sum();
    (2 * samples as u64 * round + FILE_OVERHEAD_BYTES).next_multiple_of(ringd_storage::log::format::PAGE_BYTES)
}

fn check_directory(dir: &Path, needed_bytes: u64) -> Result<(), WalBenchError> {
    let name = dir.display().to_string();
    if !dir.is_dir() {
        return Err(WalBenchError::NoDirectory { dir: name });
    }
    let stat = rustix::fs::statvfs(dir).map_err(|e| WalBenchError::Io {
        action: "read the free space",
        dir: name.clone(),
        source: e.into(),
    })?;
    let free_bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
    if free_bytes < needed_bytes {
        let (free_mb, needed_mb) = (free_bytes >> 20, needed_bytes.div_ceil(1 << 20));
        return Err(WalBenchError::NoSpace { dir: name, free_mb, needed_mb });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measure(dir: &Path) -> Result<(), WalBenchError> {
        let (dir, (duration, require, label)) = (dir.to_owned(), Default::default());
        run(
            &WalBenchOptions { dir, samples: 2, quick: false, duration, require, label, json: true },
            &Interrupt::default(),
        )
    }

    #[test]
    fn disk_usage_equals_the_help_text() {
        let files = (INITIAL_CONTENTS.len() * AppendMethod::ALL.len()) as u64;
        assert!(bytes_per_file(50) * files < 450_000_000);
        assert!(bytes_per_file(125) * files < 1_100_000_000);
    }

    #[test]
    fn a_missing_directory_is_an_error() {
        let error = measure(Path::new("/does/not/exist")).map_err(|e| e.to_string());
        assert_eq!(
            error,
            Err("/does/not/exist is not a directory; create it first, on the disk to be measured".into())
        );
    }

    #[test]
    fn all_files_are_removed() {
        let root = tempfile::tempdir().expect("a temporary directory");
        measure(root.path()).expect("a new directory can be measured");
        assert_eq!(std::fs::read_dir(root.path()).expect("the directory still exists").count(), 0);
    }
}
