//! Writes like a member, and like etcd, for some time without a pause. Unlike the rounds of the table, this includes limits for the
//! number of operations and for the bandwidth, and the filling of new segments.

use std::io;
use std::time::Duration;

use ringd_storage::io::fs::FsFile;
use ringd_storage::io::medium::{Access, Medium, StoredFile};
use ringd_storage::io::pages::PageBuffer;
use ringd_storage::log::prepare::PACE_BYTES;

use super::append::{AppendMethod, LogAppender};
use super::measure::{Disk, InitialContent, WalBenchError};
use super::slowdown::Slowdown;
use super::stalls::allowance;
use super::verdict::SYNC_MAX;
use crate::measurement::{Measurement, Row, Times};

const LOG: &str = "log";
const SPARE: &str = "spare";
const ETCD_LOG: &str = "etcd-log";
const FILE_BYTES: u64 = 16 << 20;
/// The space that [`Sustained::measure`] needs until it returns.
pub const SUSTAINED_BYTES: u64 = 3 * FILE_BYTES;
/// A member syncs a segment that it fills after this many bytes.
const FILL_SYNC_BYTES: u64 = 4 << 20;

/// The number of clients in the forecast, and the size of their values.
pub const CLIENTS: usize = 256;
const VALUE_BYTES: usize = 1024;
/// The entry of a small write.
const SMALL_BYTES: usize = 128;
/// The key, the time and the client in an entry.
const ENTRY_EXTRA_BYTES: usize = 80;
const ENTRY_BYTES: usize = VALUE_BYTES + ENTRY_EXTRA_BYTES;
/// Each write of the [`CLIENTS`] takes this much bandwidth: its entry, and as much of the next segment.
pub const BYTES_PER_WRITE: usize = 2 * ENTRY_BYTES;
/// A write of etcd. Each second one begins a new block, which changes the journal of the file system.
const ETCD_WRITE_BYTES: usize = 2300;

/// After Ctrl-C, the loads that hadn't begun are empty.
pub struct Sustained {
    /// The writes of [`CLIENTS`] clients.
    pub full_load: Measurement,
    pub slowdown: Option<Slowdown>,
    /// The rate of the disk alone with these clients, after the slowdown.
    pub writes_per_second: f64,
    /// The rate at which a segment is filled.
    pub bytes_per_second: f64,
    /// The times of small writes, one after the other.
    pub ringd: Times,
    pub etcd: Times,
}

impl Sustained {
    /// The full load comes first, so that the other loads measure a disk whose burst credits it has used up. `method` is that of ringd.
    pub fn measure(
        disk: &mut Disk<'_>,
        method: AppendMethod,
        full_load_time: Duration,
        small_writes_time: Duration,
    ) -> Result<Sustained, WalBenchError> {
        let failed = disk.failed("append");
        disk.create_file(LOG, FILE_BYTES, InitialContent::ZeroFilled)?;
        disk.create_file(SPARE, FILE_BYTES, InitialContent::Allocated)?;
        let (full_load, mean_rate) = many_clients(disk, method, full_load_time).map_err(&failed)?;
        let slowdown = Slowdown::find(&full_load.rows.iter().map(Row::per_second).collect::<Vec<_>>());

        disk.medium.remove(SPARE).map_err(&failed)?;
        let bytes_per_second = fill(disk, SPARE).map_err(&failed)?;

        let (mut ringd, mut etcd) = (Times::default(), Times::default());
        let end = disk.stalls.now() + small_writes_time;
        while disk.goes_on_until(end) {
            let log = LogAppender::open(method, &disk.medium, LOG).map_err(&failed)?;
            one_client(disk, log, SMALL_BYTES, SYNC_MAX, end, &mut ringd).map_err(&failed)?;
        }

        // The syncs of etcd are slower because its blocks are new, so a full file is replaced.
        let end = disk.stalls.now() + small_writes_time;
        while disk.goes_on_until(end) {
            disk.create_file(ETCD_LOG, FILE_BYTES, InitialContent::Allocated)?;
            let log = LogAppender::open(AppendMethod::Pwrite, &disk.medium, ETCD_LOG).map_err(&failed)?;
            one_client(disk, log, ETCD_WRITE_BYTES, allowance(ETCD_WRITE_BYTES), end, &mut etcd).map_err(&failed)?;
            disk.medium.remove(ETCD_LOG).map_err(&failed)?;
        }

        [LOG, SPARE].into_iter().try_for_each(|name| disk.medium.remove(name)).map_err(&failed)?;
        let writes_per_second = slowdown.map_or(mean_rate, |slowdown| slowdown.after);
        Ok(Sustained { full_load, slowdown, writes_per_second, bytes_per_second, ringd, etcd })
    }
}

/// Writes at least once, and until `end` or until the file is full.
fn one_client(
    disk: &mut Disk<'_>,
    mut log: LogAppender,
    bytes: usize,
    allowance: Duration,
    end: Duration,
    times: &mut Times,
) -> io::Result<()> {
    loop {
        let record = disk.noise.take(bytes);
        times.record(disk.stalls.time(allowance, || log.append(&[record]).and_then(|()| log.sync()))?);

        disk.show_progress("small writes", 1.0);
        if !disk.goes_on_until(end) || !log.has_room() {
            return Ok(());
        }
    }
}

/// Writes the part of a segment that follows `filled` bytes.
fn fill_part(disk: &mut Disk<'_>, file: &FsFile, part: &mut PageBuffer, filled: u64) -> io::Result<Duration> {
    part.copy_from_slice(disk.noise.take(PACE_BYTES as usize));
    disk.stalls.time(allowance(part.len()), || file.write_uncached_at(part, filled % FILE_BYTES))
}

/// Fills a new file as a member fills a segment, and returns the bytes per second.
fn fill(disk: &mut Disk<'_>, name: &str) -> io::Result<f64> {
    let (file, mut part) = (disk.medium.create(name)?, PageBuffer::zeros(PACE_BYTES as usize));
    file.expect_overwrites();
    // Without support for this, the writes allocate the blocks.
    file.allocate(FILE_BYTES).ok();

    let (mut filled, mut time) = (0, Duration::ZERO);
    while filled < FILE_BYTES && !disk.interrupt.has_happened() {
        time += fill_part(disk, &file, &mut part, filled)?;
        filled += PACE_BYTES;
        if filled.is_multiple_of(FILL_SYNC_BYTES) {
            time += disk.stalls.time(allowance(FILL_SYNC_BYTES as usize), || file.sync_data())?;
        }
    }
    Ok(filled as f64 / time.as_secs_f64())
}

/// Also returns the mean rate. Half of the clients wait for the current sync, and the others for the next one.
fn many_clients(disk: &mut Disk<'_>, method: AppendMethod, duration: Duration) -> io::Result<(Measurement, f64)> {
    const BATCH: usize = CLIENTS / 2;
    let mut log = LogAppender::open(method, &disk.medium, LOG)?;
    let (spare, mut part) = (disk.medium.open(SPARE, Access::ReadWrite)?, PageBuffer::zeros(PACE_BYTES as usize));

    let start = disk.stalls.now();
    let end = start.saturating_add(duration);
    let mut measurement = Measurement::new(start..end);
    let (mut writes, mut filled, mut last_sync) = (0, 0, start);
    loop {
        // The next segment follows the log, and the time ends with a whole part of that segment.
        while writes * ENTRY_BYTES as u64 <= filled {
            if !log.has_room() {
                log.rewind();
            }
            let records: Vec<&[u8]> = disk.noise.take(BATCH * ENTRY_BYTES).chunks(ENTRY_BYTES).collect();
            // The sync may also flush a part of the next segment.
            let allowance = allowance(BATCH * ENTRY_BYTES + part.len());
            disk.stalls.time(allowance, || log.append(&records).and_then(|()| log.sync()))?;

            let now = disk.stalls.now();
            measurement.succeed_many(std::mem::replace(&mut last_sync, now), now, BATCH as u64);
            writes += BATCH as u64;
        }

        disk.show_progress("full load", (last_sync - start).div_duration_f64(duration));
        if filled > 0 && !disk.goes_on_until(end) {
            measurement.stop(disk.stalls.now());
            return Ok((measurement, writes as f64 / (last_sync - start).as_secs_f64()));
        }

        fill_part(disk, &spare, &mut part, filled)?;
        filled += PACE_BYTES;
    }
}
