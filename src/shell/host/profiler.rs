//! Records CPU profiles with the `pprof` crate, on a thread of its own.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::mpsc;
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;
use futures_channel::oneshot;

use crate::wire::cpu_profile::{self, CpuProfile, Stack, StackFrame};

/// The frequency isn't a round number, so that samples don't coincide with periodic work.
const SAMPLES_PER_SECOND: i32 = 99;
/// Libraries in which no samples are taken, because unwinding from there can fail.
const NO_SAMPLES_IN: &[&str] = &["libgcc", "ld-linux", "vdso"];

/// Whether profiles are enabled, and whether one is being recorded.
#[derive(Debug)]
pub struct Profiler {
    is_enabled: bool,
    is_busy: Cell<bool>,
}

impl Profiler {
    #[must_use]
    pub const fn new(is_enabled: bool) -> Self {
        Self { is_enabled, is_busy: Cell::new(false) }
    }

    /// `--enable-pprof`.
    pub const fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub const fn is_busy(&self) -> bool {
        self.is_busy.get()
    }
}

/// Starts a profile, which ends early when the other end of `client_left` is dropped. The future returns the profile, or the
/// reason why there is none.
pub fn begin(
    profiler: &'static Profiler,
    duration: Duration,
    as_text: bool,
    client_left: mpsc::Receiver<()>,
) -> io::Result<impl Future<Output = Result<Vec<u8>, String>> + 'static> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("profile".to_owned()).spawn(move || {
        let _ = sender.send(record(duration, as_text, &client_left));
    })?;
    profiler.is_busy.set(true);
    Ok(async move {
        let profile = receiver.await.unwrap_or_else(|_| Err("the profiler has ended".to_owned()));
        profiler.is_busy.set(false);
        profile
    })
}

/// Blocks for the duration of the profile.
fn record(duration: Duration, as_text: bool, client_left: &mpsc::Receiver<()>) -> Result<Vec<u8>, String> {
    let text = |error: pprof::Error| error.to_string();
    let guard = pprof::ProfilerGuardBuilder::default().frequency(SAMPLES_PER_SECOND).blocklist(NO_SAMPLES_IN);
    let guard = guard.build().map_err(text)?;
    if client_left.recv_timeout(duration) != Err(mpsc::RecvTimeoutError::Timeout) {
        return Err("the client left".to_owned());
    }
    let report = guard.report().build().map_err(text)?;
    drop(guard);
    if as_text {
        return Ok(fold(&report));
    }
    let mut compressed = GzEncoder::new(Vec::new(), Compression::fast());
    compressed.write_all(&encode(&report)).and_then(|()| compressed.finish()).map_err(|error| error.to_string())
}

/// Encodes a profile for `go tool pprof`.
fn encode(report: &pprof::Report) -> Vec<u8> {
    let nanos = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    let frame = |symbol: &pprof::Symbol| StackFrame {
        function: symbol.name(),
        symbol: symbol.sys_name().into_owned(),
        file: symbol.filename().into_owned(),
        line: symbol.lineno(),
    };
    let stacks = report.data.iter().map(|(stack, &samples)| Stack {
        frames: stack.frames.iter().flatten().map(frame).collect(),
        thread: stack.thread_name_or_id(),
        samples: u64::try_from(samples).unwrap_or(0),
    });
    cpu_profile::encode(&CpuProfile {
        stacks: stacks.collect(),
        period_nanos: nanos(Duration::from_secs(1)) / u64::from(SAMPLES_PER_SECOND.unsigned_abs()),
        begun_nanos: nanos(report.timing.start_time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()),
        duration_nanos: nanos(report.timing.duration),
    })
}

/// Writes a line for each stack, with the outermost function first and the number of samples at the end.
fn fold(report: &pprof::Report) -> Vec<u8> {
    let mut stacks = BTreeMap::new();
    for (stack, count) in &report.data {
        let mut line = stack.thread_name_or_id();
        for symbol in stack.frames.iter().rev().flat_map(|frame| frame.iter().rev()) {
            line.push(';');
            line.push_str(&symbol.name());
        }
        *stacks.entry(line).or_insert(0) += count;
    }
    stacks.iter().flat_map(|(line, count)| format!("{line} {count}\n").into_bytes()).collect()
}
