//! Rotation of log files (`--enable-log-rotation`).
//!
//! The old file gets the current time as a part of its name, as in etcd: `ringd.log` becomes
//! `ringd-2026-01-02T03-04-05.678.log`.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::config::log::LogRotation;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::format;

/// Other users can't read log files, because lines can contain names of keys and users.
pub const FILE_MODE: u32 = 0o600;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Length of `2026-01-02T03-04-05.678`.
const TIME_LEN: usize = 23;

/// The rotation of one file.
pub struct Rotation {
    pub settings: LogRotation,
    /// The thread that compresses and removes old files.
    cleanup: Option<JoinHandle<()>>,
}

impl Rotation {
    pub const fn new(settings: LogRotation) -> Self {
        Self { settings, cleanup: None }
    }

    /// Renames a full file. The caller opens a new one afterwards.
    ///
    /// # Errors
    /// The file can't be renamed, or another one has the new name.
    pub fn rename(&mut self, path: &Path) -> io::Result<()> {
        let time = format::timestamp().unwrap_or_default().replace(':', "-");
        let (before, after) = name_parts(path);
        let old = path.with_file_name(format!("{before}{}{after}", time.get(..TIME_LEN).unwrap_or_default()));
        if old.exists() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        fs::rename(path, old)?;
        // If the thread is still busy, the next rotation completes its work.
        if self.cleanup.as_ref().is_none_or(JoinHandle::is_finished) {
            let (path, settings) = (path.to_owned(), self.settings);
            let run = move || {
                let _ = clean_up(&path, &settings);
            };
            self.cleanup = std::thread::Builder::new().name("log rotation".to_owned()).spawn(run).ok();
        }
        Ok(())
    }
}

/// The parts of an old file's name before and after the time, such as `ringd-` and `.log`.
fn name_parts(path: &Path) -> (String, String) {
    let text = |part: Option<&OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
    let after = text(path.extension());
    (format!("{}-", text(path.file_stem())), if after.is_empty() { after } else { format!(".{after}") })
}

/// The old files of the log at `path`, newest first.
fn old_files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let (before, after) = name_parts(path);
    let is_old = |name: &str| {
        let time =
            name.strip_prefix(&before).and_then(|rest| rest.strip_suffix(".gz").unwrap_or(rest).strip_suffix(&after));
        time.is_some_and(|time| time.len() == TIME_LEN && time.starts_with(|first: char| first.is_ascii_digit()))
    };
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        names.extend(entry?.file_name().into_string().ok().filter(|name| is_old(name)));
    }
    names.sort_unstable_by(|one, other| other.cmp(one));
    Ok(names.into_iter().map(|name| directory.join(name)).collect())
}

fn clean_up(path: &Path, settings: &LogRotation) -> io::Result<()> {
    // Begins with the oldest files, so that their removal frees space on a full disk before others are compressed.
    for (newer_count, old) in old_files(path)?.into_iter().enumerate().rev() {
        let age = fs::metadata(&old)?.modified()?.elapsed().unwrap_or_default();
        let is_surplus = settings.backups_max > 0 && newer_count >= settings.backups_max;
        if is_surplus || settings.days_max > 0 && age.as_secs() / DAY.as_secs() >= settings.days_max {
            // A process that ended while it compressed this file has left an incomplete compressed file.
            let _ = fs::remove_file(unfinished(&old));
            fs::remove_file(old)?;
        } else if settings.compress && old.extension() != Some(OsStr::new("gz")) {
            compress(&old).inspect_err(|_| drop(fs::remove_file(unfinished(&old))))?;
        }
    }
    Ok(())
}

/// The name of a compressed file that isn't complete.
fn unfinished(path: &Path) -> String {
    format!("{}.gz.tmp", path.display())
}

fn compress(path: &Path) -> io::Result<()> {
    let unfinished = unfinished(path);
    let target = OpenOptions::new().write(true).create(true).truncate(true).mode(FILE_MODE).open(&unfinished)?;
    let mut encoder = GzEncoder::new(target, Compression::default());
    io::copy(&mut File::open(path)?, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::rename(unfinished, format!("{}.gz", path.display()))?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.collect();
        names.sort();
        names
    }

    #[test]
    fn old_files_are_compressed_and_removed() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("x.log");
        let others = ["x-notes.log", "x.log", "y-2026-01-02T03-04-05.678.log"];
        for name in others {
            fs::write(scratch.path().join(name), "other").unwrap();
        }
        for day in 1..=4 {
            fs::write(scratch.path().join(format!("x-2026-01-0{day}T03-04-05.678.log")), format!("day {day}")).unwrap();
        }
        let settings = LogRotation { bytes_max: 1, backups_max: 2, days_max: 1, compress: true };
        clean_up(&path, &settings).unwrap();
        let expected = ["x-2026-01-03T03-04-05.678.log.gz", "x-2026-01-04T03-04-05.678.log.gz"];
        assert_eq!(names(scratch.path()), [&expected[..], &others].concat());
        let mut text = String::new();
        let file = File::open(scratch.path().join(expected[1])).unwrap();
        flate2::read::GzDecoder::new(file).read_to_string(&mut text).unwrap();
        assert_eq!(text, "day 4");
        clean_up(&path, &LogRotation { backups_max: 1, ..settings }).unwrap();
        assert_eq!(names(scratch.path()).len(), 4);
    }

    #[test]
    fn a_full_file_is_renamed() {
        let scratch = tempfile::tempdir().unwrap();
        for name in ["ringd.log", "ringd"] {
            let path = scratch.path().join(name);
            fs::write(&path, "full").unwrap();
            let settings = LogRotation { bytes_max: 1, backups_max: 0, days_max: 0, compress: false };
            Rotation::new(settings).rename(&path).unwrap();
            let old = old_files(&path).unwrap();
            assert_eq!((old.len(), path.exists()), (1, false), "{name}: {old:?}");
            assert_eq!(fs::read_to_string(&old[0]).unwrap(), "full");
        }
    }
}
