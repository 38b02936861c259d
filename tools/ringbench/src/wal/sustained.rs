//! Writes like a member, and like etcd, for some time without a pause. Unlike the rounds of the table, this includes limits for the
//! number of operations and for the bandwidth, and the zeros of new segments.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringd_storage::io::fs::FsMedium;
use ringd_storage::io::medium::{Access, Medium, StoredFile};
use ringd_storage::io::pages::PageBuffer;
use ringd_storage::log::prepare::PACE_BYTES;

use super::append::{AppendMethod, LogAppender};
use super::measure::{InitialContent, Samples, WalBenchError, create_file};

const LOG: &str = "log";
const SPARE: &str = "spare";
const ETCD_LOG: &str = "etcd-log";
const FILE_BYTES: u64 = 16 << 20;
/// The space that [`Sustained::measure`] needs until it returns.
pub const SUSTAINED_BYTES: u64 = 3 * FILE_BYTES;

/// The number of clients in the forecast, and the size of their values.
pub const CLIENTS: usize = 256;
const VALUE_BYTES: usize = 1024;
/// The entry of a small write.
const SMALL_BYTES: usize = 128;
/// The key, the time and the client in an entry.
const ENTRY_EXTRA_BYTES: usize = 80;
/// A write of etcd. Each second one begins a new block, which changes the journal of the file system.
const ETCD_WRITE_BYTES: usize = 2300;

pub struct Sustained {
    /// The times of small writes, one after the other.
    pub ringd: Samples,
    pub etcd: Samples,
    /// The rate of the disk alone, with [`CLIENTS`] clients.
    pub writes_per_second: f64,
    /// The rate at which a segment is filled.
    pub bytes_per_second: f64,
}

impl Sustained {
    /// Each of the three loads lasts for `duration`. `method` is that of ringd.
    pub fn measure(
        medium: &FsMedium,
        method: AppendMethod,
        duration: Duration,
        stop: &AtomicBool,
    ) -> Result<Sustained, WalBenchError> {
        create_file(medium, SPARE, FILE_BYTES, InitialContent::Allocated)?;
        create_file(medium, ETCD_LOG, FILE_BYTES, InitialContent::Allocated)?;
        let start = Instant::now();
        create_file(medium, LOG, FILE_BYTES, InitialContent::ZeroFilled)?;
        let bytes_per_second = FILE_BYTES as f64 / start.elapsed().as_secs_f64();

        let load = Load { medium, duration, stop };
        let measure = || {
            let writes_per_second = load.many_clients(method)?;
            let ringd = load.one_client(method, LOG, SMALL_BYTES)?;
            let etcd = load.one_client(AppendMethod::Pwrite, ETCD_LOG, ETCD_WRITE_BYTES)?;
            [LOG, SPARE, ETCD_LOG].into_iter().try_for_each(|name| medium.remove(name))?;
            Ok(Sustained { ringd, etcd, writes_per_second, bytes_per_second })
        };
        measure().map_err(|source| WalBenchError::Io { action: "append", dir: medium.path_of(""), source })
    }
}

struct Load<'a> {
    medium: &'a FsMedium,
    duration: Duration,
    stop: &'a AtomicBool,
}

impl Load<'_> {
    fn is_over(&self, start: Instant) -> bool {
        start.elapsed() >= self.duration || self.stop.load(Ordering::Relaxed)
    }

    /// Ends early if the file is full.
    fn one_client(&self, method: AppendMethod, name: &str, bytes: usize) -> io::Result<Samples> {
        let (mut log, record) = (LogAppender::open(method, self.medium, name)?, vec![b'r'; bytes]);
        let (mut samples, start) = (Samples::default(), Instant::now());
        while !self.is_over(start) && log.has_room() {
            let write_start = Instant::now();
            log.append(&[&record])?;
            log.sync()?;
            samples.add_since(write_start);
        }
        Ok(samples)
    }

    /// Returns the writes per second. Half of the clients wait for the current sync, and the others for the next one.
    fn many_clients(&self, method: AppendMethod) -> io::Result<f64> {
        let mut log = LogAppender::open(method, self.medium, LOG)?;
        let (spare, zeros) = (self.medium.open(SPARE, Access::ReadWrite)?, PageBuffer::zeros(PACE_BYTES as usize));
        let record = [b'r'; VALUE_BYTES + ENTRY_EXTRA_BYTES];
        let records = [&record[..]; CLIENTS / 2];

        let (mut writes, mut filled, start) = (0, 0, Instant::now());
        loop {
            // The zeros follow the log, and the time ends with a whole part of them.
            while writes * record.len() as u64 <= filled {
                if !log.has_room() {
                    log.rewind();
                }
                log.append(&records)?;
                log.sync()?;
                writes += records.len() as u64;
            }
            if filled > 0 && self.is_over(start) {
                return Ok(writes as f64 / start.elapsed().as_secs_f64());
            }

            spare.write_uncached_at(&zeros, filled % FILE_BYTES)?;
            filled += PACE_BYTES;
        }
    }
}
