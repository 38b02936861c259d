//! The log of the server. Each output has a bounded queue and a thread that writes its lines, so that logging never blocks. If
//! a queue is full, further lines are dropped and counted.

mod format;
mod outputs;
mod rotation;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io;
use std::sync::OnceLock;

use crate::config::LogLevel;
use crate::config::log::{LogFormat, LogSettings};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt as _;

use outputs::Outputs;

static OUTPUTS: OnceLock<Outputs> = OnceLock::new();

pub struct LogHandle {
    /// Sets one level for all modules, which also replaces the levels of single modules.
    pub set_level: Box<dyn Fn(LogLevel)>,
}

/// Flushes the log when this value is dropped, also after a panic.
pub struct FlushOnDrop;

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        flush();
    }
}

/// Opens the outputs, and installs the subscriber and a panic hook that logs panics.
pub fn begin(settings: &LogSettings) -> io::Result<LogHandle> {
    let outputs = Outputs::open(settings)?;
    let outputs = OUTPUTS.get_or_init(|| outputs);
    let (filter, handle) = reload::Layer::new(targets(settings));
    let registry = tracing_subscriber::registry().with(filter);
    let layer = tracing_subscriber::fmt::layer().with_writer(outputs).with_ansi(false);
    match settings.format {
        LogFormat::Text => registry.with(layer.with_target(false)).init(),
        LogFormat::Capnslog => registry.with(layer.event_format(format::Capnslog)).init(),
        LogFormat::Json => registry.with(layer.event_format(format::Json)).init(),
    }
    std::panic::set_hook(Box::new(|panic| {
        let trace = Backtrace::capture();
        if trace.status() == BacktraceStatus::Captured {
            tracing::error!("{panic}\n{trace}");
        } else {
            tracing::error!("{panic}");
        }
    }));
    Ok(LogHandle {
        set_level: Box::new(move |level| {
            let all = Targets::new().with_default(filter_of(level));
            handle.reload(all).expect("the subscriber exists until the process ends");
        }),
    })
}

/// Waits up to half a second until all lines are written.
pub fn flush() {
    if let Some(outputs) = OUTPUTS.get() {
        outputs.flush();
    }
}

/// Number of lines that were dropped or could not be written.
#[must_use]
pub fn lost() -> u64 {
    OUTPUTS.get().map_or(0, Outputs::lost)
}

fn targets(settings: &LogSettings) -> Targets {
    let modules = settings.modules.iter().map(|(module, level)| (module.as_str(), filter_of(*level)));
    Targets::new().with_default(filter_of(settings.level)).with_targets(modules)
}

fn filter_of(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
    }
}
