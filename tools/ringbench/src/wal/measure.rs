//! Creates the files that are measured, and collects the durations of their writes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use ringd_storage::io::fs::FsMedium;
use ringd_storage::io::medium::{Medium, StoredFile};
use ringd_storage::io::pages::PageBuffer;
use ringd_storage::log::format::PAGE_BYTES;
use ringd_storage::log::prepare::{PrepareError, lay_out};

use super::append::{AppendMethod, LogAppender, open_direct};
use super::noise::Noise;
use super::stalls::{Stalls, allowance};
use super::verdict::SYNC_MAX;
use crate::error::BenchError;
use crate::interrupt::Interrupt;
use crate::measurement::Times;
use crate::progress::Progress;

pub const FLOOR_FILE_BYTES: u64 = 4 << 20;

/// Records that are appended together and then synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendGroup {
    pub record_bytes: usize,
    pub records: usize,
}

/// One small write, the writes of 16 clients, one large write, and the writes of 256 clients.
pub const GROUPS: [AppendGroup; 4] = [
    AppendGroup { record_bytes: 128, records: 1 },
    AppendGroup { record_bytes: 1024, records: 16 },
    AppendGroup { record_bytes: 16 * 1024, records: 1 },
    AppendGroup { record_bytes: 1024, records: 256 },
];
pub const INITIAL_CONTENTS: [InitialContent; 3] =
    [InitialContent::ZeroFilled, InitialContent::Recycled, InitialContent::Allocated];

#[derive(Debug, thiserror::Error)]
pub enum WalBenchError {
    #[error("{dir} is not a directory; create it first, on the disk to be measured")]
    NoDirectory { dir: String },
    #[error(
        "the disk of {dir} has {free_mb} MB free, but the test needs {needed_mb} MB: free space, or use fewer --samples"
    )]
    NoSpace { dir: String, free_mb: u64, needed_mb: u64 },
    #[error(transparent)]
    Prepare(#[from] PrepareError),
    #[error(transparent)]
    Bench(#[from] BenchError),
    #[error("cannot {action} in {dir}: {source}")]
    Io { action: &'static str, dir: String, source: io::Error },
    #[error("interrupted; the test's files were removed")]
    Interrupted,
    #[error("the disk is not good enough for {program}")]
    Rejected { program: &'static str },
}

/// Results for one group and one file.
pub struct WalMeasurement {
    pub group: AppendGroup,
    pub initial_content: InitialContent,
    pub method: AppendMethod,
    /// Times of an append with its sync.
    pub append_and_sync: Times,
    /// Times of the sync alone.
    pub sync: Times,
}

/// The content of a file before the first append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialContent {
    /// Zeros, as in a new segment of the log.
    ZeroFilled,
    /// Old bytes, as in a segment that is used again.
    Recycled,
    /// Allocated with `fallocate`, and never written.
    Allocated,
}

/// What all measurements of a run share.
pub struct Disk<'a> {
    pub medium: FsMedium,
    pub noise: Noise,
    pub stalls: Stalls,
    pub interrupt: &'a Interrupt,
    progress: Progress,
}

impl<'a> Disk<'a> {
    pub fn new(medium: FsMedium, interrupt: &'a Interrupt) -> Self {
        let progress = Progress::new("wal", Instant::now());
        Self { medium, noise: Noise::new(), stalls: Stalls::new(), interrupt, progress }
    }

    /// `end` is a time of [`Stalls::now`].
    pub fn goes_on_until(&self, end: Duration) -> bool {
        self.stalls.now() < end && !self.interrupt.has_happened()
    }

    pub fn show_progress(&mut self, step: &str, fraction: f64) {
        self.progress.update(Instant::now(), fraction, || step.to_owned());
    }

    pub fn failed(&self, action: &'static str) -> impl Fn(io::Error) -> WalBenchError + use<> {
        let dir = self.medium.path_of("");
        move |source| WalBenchError::Io { action, dir: dir.clone(), source }
    }

    pub fn create_file(&mut self, name: &str, bytes: u64, content: InitialContent) -> Result<(), PrepareError> {
        let Self { medium, noise, .. } = self;
        let result = match content {
            InitialContent::ZeroFilled => return lay_out(medium, name, bytes, &mut || {}).map(drop),
            InitialContent::Recycled => {
                let (file, page) = (lay_out(medium, name, bytes, &mut || {})?, PAGE_BYTES as usize);
                let written = (0..bytes).step_by(page).try_for_each(|at| file.write_at(noise.take(page), at));
                written.and_then(|()| file.sync_data())
            }
            InitialContent::Allocated => medium.create(name).and_then(|file| {
                file.allocate(bytes)?;
                file.sync_data()
            }),
        };
        result.map_err(|source| PrepareError::Io { what: "fill", file: medium.path_of(name), source })
    }
}

/// Measures the floor: the minimum time of a durable write, which is that of one page with direct I/O and a sync.
pub struct DiskFloor {
    file: File,
    page: PageBuffer,
    /// Position of the next write. After the end of the file, the writes begin again at 0.
    offset: u64,
    /// Whether the file system supports direct I/O.
    pub is_direct: bool,
    /// Separate samples for each group, because a large group slows down the next writes to the disk.
    pub samples: [Times; GROUPS.len()],
}

impl DiskFloor {
    const FILE_NAME: &'static str = "floor";

    pub fn prepare(disk: &mut Disk<'_>) -> Result<DiskFloor, WalBenchError> {
        disk.create_file(DiskFloor::FILE_NAME, FLOOR_FILE_BYTES, InitialContent::Recycled)?;
        let path = disk.medium.path().join(DiskFloor::FILE_NAME);
        let failed = |source| WalBenchError::Io { action: "open", dir: path.display().to_string(), source };
        let (file, is_direct) = match open_direct(&path) {
            Ok(file) => (file, true),
            Err(e) if e.kind() == io::ErrorKind::InvalidInput => {
                (File::options().write(true).open(&path).map_err(failed)?, false)
            }
            Err(e) => return Err(failed(e)),
        };
        let page = PageBuffer::zeros(PAGE_BYTES as usize);
        Ok(DiskFloor { file, page, offset: 0, is_direct, samples: Default::default() })
    }

    pub fn sample(&mut self, disk: &mut Disk<'_>, group_index: usize, is_recorded: bool) -> io::Result<()> {
        self.page.copy_from_slice(disk.noise.take(PAGE_BYTES as usize));
        let write = || self.file.write_all_at(&self.page, self.offset).and_then(|()| self.file.sync_data());
        let time = disk.stalls.time(SYNC_MAX, write)?;
        if is_recorded {
            self.samples[group_index].record(time);
        }
        self.offset = (self.offset + PAGE_BYTES) % FLOOR_FILE_BYTES;
        Ok(())
    }
}

/// A file with its samples for each group.
pub struct MeasuredFile {
    initial_content: InitialContent,
    method: AppendMethod,
    appender: LogAppender,
    append_and_sync: [Times; GROUPS.len()],
    sync: [Times; GROUPS.len()],
}

impl MeasuredFile {
    pub fn prepare(
        disk: &mut Disk<'_>,
        initial_content: InitialContent,
        method: AppendMethod,
        bytes: u64,
    ) -> Result<MeasuredFile, WalBenchError> {
        let name = format!("{initial_content:?}-{method:?}");
        disk.create_file(&name, bytes, initial_content)?;
        let appender = LogAppender::open(method, &disk.medium, &name).map_err(disk.failed("open a file"))?;
        Ok(MeasuredFile {
            initial_content,
            method,
            appender,
            append_and_sync: Default::default(),
            sync: Default::default(),
        })
    }

    pub fn sample(&mut self, disk: &mut Disk<'_>, group_index: usize, is_recorded: bool) -> io::Result<()> {
        let group = GROUPS[group_index];
        let bytes = group.record_bytes * group.records;
        let records: Vec<&[u8]> = disk.noise.take(bytes).chunks(group.record_bytes).collect();

        let append = disk.stalls.time(allowance(bytes), || self.appender.append(&records))?;
        let sync = disk.stalls.time(allowance(bytes), || self.appender.sync())?;
        if is_recorded {
            self.sync[group_index].record(sync);
            self.append_and_sync[group_index].record(append + sync);
        }
        Ok(())
    }

    /// Leaves out the groups without samples.
    pub fn measurements(self) -> impl Iterator<Item = WalMeasurement> {
        let (initial_content, method) = (self.initial_content, self.method);
        let samples = self.append_and_sync.into_iter().zip(self.sync);
        GROUPS.into_iter().zip(samples).filter(|(_, (_, sync))| !sync.is_empty()).map(
            move |(group, (append_and_sync, sync))| WalMeasurement {
                group,
                initial_content,
                method,
                append_and_sync,
                sync,
            },
        )
    }
}
