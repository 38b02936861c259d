//! Creates the files that are measured, and collects the durations of their writes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use ringd_storage::io::fs::FsMedium;
use ringd_storage::io::medium::{Medium, StoredFile};
use ringd_storage::io::pages::PageBuffer;
use ringd_storage::log::format::PAGE_BYTES;
use ringd_storage::log::prepare::{PrepareError, lay_out};

use super::append::{AppendMethod, LogAppender, open_direct};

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
    #[error("cannot {action} in {dir}: {source}")]
    Io { action: &'static str, dir: String, source: io::Error },
    #[error("interrupted; the test's files were removed")]
    Interrupted,
}

/// Results for one group and one file.
pub struct WalMeasurement {
    pub group: AppendGroup,
    pub initial_content: InitialContent,
    pub method: AppendMethod,
    /// Times of an append with its sync.
    pub append_and_sync: Samples,
    /// Times of the sync alone.
    pub sync: Samples,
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

pub fn create_file(medium: &FsMedium, name: &str, bytes: u64, content: InitialContent) -> Result<(), PrepareError> {
    let result = match content {
        InitialContent::ZeroFilled => return lay_out(medium, name, bytes, &mut || {}).map(drop),
        InitialContent::Recycled => {
            let file = lay_out(medium, name, bytes, &mut || {})?;
            let old = [0xa5; PAGE_BYTES as usize];
            let written = (0..bytes).step_by(old.len()).try_for_each(|at| file.write_at(&old, at));
            written.and_then(|()| file.sync_data())
        }
        InitialContent::Allocated => medium.create(name).and_then(|file| {
            file.allocate(bytes)?;
            file.sync_data()
        }),
    };
    result.map_err(|source| PrepareError::Io { what: "fill", file: medium.path_of(name), source })
}

/// Durations in nanoseconds.
#[derive(Clone, Debug, Default)]
pub struct Samples(Vec<u64>);

impl Samples {
    pub fn add_since(&mut self, start: Instant) {
        self.0.push(u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX));
    }

    pub fn merged<'a>(parts: impl IntoIterator<Item = &'a Samples>) -> Samples {
        Samples(parts.into_iter().flat_map(|part| &part.0).copied().collect())
    }

    /// Returns the mean in microseconds, or 0 without samples.
    pub fn mean_us(&self) -> f64 {
        self.0.iter().sum::<u64>() as f64 / 1000.0 / self.0.len().max(1) as f64
    }

    /// Returns the quantile (0 to 1) in microseconds, or 0 without samples.
    pub fn quantile_us(&self, quantile: f64) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        let rank = (quantile * sorted.len() as f64).ceil() as usize;
        sorted.get(rank.saturating_sub(1)).map_or(0.0, |nanos| *nanos as f64 / 1000.0)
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
    pub samples: [Samples; GROUPS.len()],
}

impl DiskFloor {
    const FILE_NAME: &'static str = "floor";

    pub fn prepare(medium: &FsMedium) -> Result<DiskFloor, WalBenchError> {
        create_file(medium, DiskFloor::FILE_NAME, FLOOR_FILE_BYTES, InitialContent::Recycled)?;
        let path = medium.path().join(DiskFloor::FILE_NAME);
        let failed = |source| WalBenchError::Io { action: "open", dir: path.display().to_string(), source };
        let (file, is_direct) = match open_direct(&path) {
            Ok(file) => (file, true),
            Err(e) if e.kind() == io::ErrorKind::InvalidInput => {
                (File::options().write(true).open(&path).map_err(failed)?, false)
            }
            Err(e) => return Err(failed(e)),
        };
        let mut page = PageBuffer::zeros(PAGE_BYTES as usize);
        page.fill(0x5a);
        Ok(DiskFloor { file, page, offset: 0, is_direct, samples: Default::default() })
    }

    pub fn sample(&mut self, group_index: usize, is_recorded: bool) -> io::Result<()> {
        let start = Instant::now();
        self.file.write_all_at(&self.page, self.offset)?;
        self.file.sync_data()?;
        if is_recorded {
            self.samples[group_index].add_since(start);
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
    /// The source of all records.
    record: Vec<u8>,
    append_and_sync: [Samples; GROUPS.len()],
    sync: [Samples; GROUPS.len()],
}

impl MeasuredFile {
    pub fn prepare(
        medium: &FsMedium,
        initial_content: InitialContent,
        method: AppendMethod,
        bytes: u64,
        stop: &AtomicBool,
    ) -> Result<MeasuredFile, WalBenchError> {
        let name = format!("{initial_content:?}-{method:?}");
        create_file(medium, &name, bytes, initial_content)?;
        if stop.load(Ordering::Relaxed) {
            return Err(WalBenchError::Interrupted);
        }
        let failed = |source| WalBenchError::Io { action: "open a file", dir: medium.path_of(""), source };
        let appender = LogAppender::open(method, medium, &name).map_err(failed)?;
        let max_record_bytes = GROUPS.iter().map(|g| g.record_bytes).max().unwrap_or(0);
        Ok(MeasuredFile {
            initial_content,
            method,
            appender,
            record: vec![b'r'; max_record_bytes],
            append_and_sync: Default::default(),
            sync: Default::default(),
        })
    }

    pub fn sample(&mut self, group_index: usize, is_recorded: bool) -> io::Result<()> {
        let group = GROUPS[group_index];
        let records = vec![&self.record[..group.record_bytes]; group.records];
        let start = Instant::now();
        self.appender.append(&records)?;
        let sync_start = Instant::now();
        self.appender.sync()?;
        if is_recorded {
            self.sync[group_index].add_since(sync_start);
            self.append_and_sync[group_index].add_since(start);
        }
        Ok(())
    }

    pub fn measurements(self) -> impl Iterator<Item = WalMeasurement> {
        let (initial_content, method) = (self.initial_content, self.method);
        let samples = self.append_and_sync.into_iter().zip(self.sync);
        GROUPS.into_iter().zip(samples).map(move |(group, (append_and_sync, sync))| WalMeasurement {
            group,
            initial_content,
            method,
            append_and_sync,
            sync,
        })
    }
}
