//! `ringbench wal`: measures how long a disk needs to make appends to a write-ahead log durable.
//!
//! There is one file for each combination of initial content and append method. A *group* is a set of records that are
//! appended together and then synced. Each round measures one group in all files in turn, so that a change in the
//! disk's speed affects all of them. The results are compared with the *floor*, the time of the smallest durable write.
//! The verdict rests on a separate measurement, in `sustained.rs`.

mod append;
mod measure;
mod report;
mod sustained;
mod verdict;

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringd_input::terminal;
use ringd_storage::io::fs::FsMedium;
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::cli::{QUICK_SAMPLES, WalBenchOptions};
use crate::output;
use crate::progress::Progress;
use append::AppendMethod;
use measure::{DiskFloor, GROUPS, INITIAL_CONTENTS, InitialContent, MeasuredFile, WalBenchError, WalMeasurement};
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

pub fn run(options: &WalBenchOptions) -> Result<(), WalBenchError> {
    let samples = if options.quick { options.samples.min(QUICK_SAMPLES) } else { options.samples };
    let contents: &[InitialContent] = if options.quick { &INITIAL_CONTENTS[..1] } else { &INITIAL_CONTENTS };
    let method_count = if options.quick { 1 } else { AppendMethod::ALL.len() };

    let file_bytes = bytes_per_file(samples);
    let needed_bytes =
        (file_bytes * (contents.len() * method_count) as u64).max(SUSTAINED_BYTES) + measure::FLOOR_FILE_BYTES;
    check_directory(&options.dir, needed_bytes)?;

    let io = |action| move |source| WalBenchError::Io { action, dir: options.dir.display().to_string(), source };
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&stop)).map_err(io("handle signals"))?;
    }

    let directory = TemporaryDirectory { path: options.dir.join(format!("ringbench-wal-{}", std::process::id())) };
    DirBuilder::new().mode(0o700).create(&directory.path).map_err(io("create a directory"))?;
    let medium = FsMedium::open(&directory.path).map_err(io("open the directory"))?;

    let mut progress = Progress::new("files", Instant::now());
    let mut floor = DiskFloor::prepare(&medium)?;
    let own_method = AppendMethod::of_ringd(floor.is_direct);
    progress.update(Instant::now(), 0.0, || "sustained writes".to_owned());
    let sustained = Sustained::measure(&medium, own_method, SUSTAINED_PER_SAMPLE * samples as u32, &stop)?;

    let methods: &[_] = if options.quick { &[own_method] } else { &AppendMethod::ALL };
    let mut files = Vec::new();
    let combinations = contents.iter().flat_map(|content| methods.iter().map(move |method| (*content, *method)));
    for (index, (content, method)) in combinations.enumerate() {
        if !floor.is_direct && method.is_direct() {
            continue;
        }
        let fraction = index as f64 / (contents.len() * methods.len()) as f64;
        progress.update(Instant::now(), fraction, || format!("{content:?}, {}", method.name()));
        files.push(MeasuredFile::prepare(&medium, content, method, file_bytes, &stop)?);
    }

    progress = Progress::new("wal", Instant::now());
    // All rounds of a group follow each other, so that a small sync is not slowed down by a large one before it.
    for (group_index, group) in GROUPS.iter().enumerate() {
        for round in 0..samples {
            let fraction = (group_index * samples + round) as f64 / (GROUPS.len() * samples) as f64;
            let message = || format!("{} x {}, round {round}", group.record_bytes, group.records);
            progress.update(Instant::now(), fraction, message);
            for step in 0..files.len() {
                if stop.load(Ordering::Relaxed) {
                    return Err(WalBenchError::Interrupted);
                }
                // Each round starts with another file, so that no file always follows the same one.
                let next = (step + round) % files.len();
                // Each sample is taken twice, and only the second one is recorded. Disk arrays and disk images of
                // virtual machines are faster where they were written last, which would otherwise favor the floor's
                // file, which is written more often than the others.
                for is_recorded in [false, true] {
                    floor.sample(group_index, is_recorded).map_err(io("measure the floor"))?;
                    files[next].sample(group_index, is_recorded).map_err(io("append"))?;
                }
            }
        }
    }

    drop(progress);
    let measurements: Vec<WalMeasurement> = files.into_iter().flat_map(MeasuredFile::measurements).collect();
    let report = report::WalReport {
        dir: &options.dir,
        rounds: samples,
        floor: &floor,
        measurements: &measurements,
        sustained: &sustained,
    };
    if options.json {
        output::print(&format!("{}\n", report.json()));
    } else {
        output::print(&report.text());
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

    #[test]
    fn disk_usage_equals_the_help_text() {
        let files = (INITIAL_CONTENTS.len() * AppendMethod::ALL.len()) as u64;
        assert!(bytes_per_file(50) * files < 450_000_000);
        assert!(bytes_per_file(125) * files < 1_100_000_000);
    }

    #[test]
    fn a_missing_directory_is_an_error() {
        let options = WalBenchOptions { dir: "/does/not/exist".into(), samples: 1, quick: true, json: false };
        let error = run(&options).map_err(|e| e.to_string());
        assert_eq!(
            error,
            Err("/does/not/exist is not a directory; create it first, on the disk to be measured".into())
        );
    }

    #[test]
    fn all_files_are_removed() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let options = WalBenchOptions { dir: root.path().to_owned(), samples: 2, quick: false, json: true };
        run(&options).expect("a new directory can be measured");
        assert_eq!(std::fs::read_dir(root.path()).expect("the directory still exists").count(), 0);
    }
}
