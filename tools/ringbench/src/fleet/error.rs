//! The errors of `ringbench fleet`.

use std::io;

use crate::cli::MAX_CLIENTS;
use crate::results::BenchError;

#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    #[error(transparent)]
    Bench(#[from] BenchError),
    #[error("cannot {action}: {source}")]
    Io { action: &'static str, source: io::Error },
    #[error(
        "{workers} workers need {needed} open files, but the hard limit is {limit}: \
         raise it with `ulimit -n {needed}` as root, or lower --workers"
    )]
    FileLimit { workers: usize, needed: u64, limit: u64 },
    #[error(
        "one machine has ports for about {MAX_CLIENTS} connections to each URL: lower --workers, or add URLs to --target"
    )]
    TooManyWorkers,
    #[error("cannot use {target}: {problem} ({remedy})")]
    Unusable { target: String, problem: String, remedy: &'static str },
    #[error("the fleet has failed: {}", .0.join("; "))]
    Failed(Vec<String>),
}

impl FleetError {
    pub fn io(action: &'static str) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io { action, source }
    }
}
