//! The errors of `ringbench fleet`.

use crate::cli::MAX_CLIENTS;
use crate::error::BenchError;

#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    #[error(transparent)]
    Bench(#[from] BenchError),
    #[error(
        "{workers} workers need {needed} open files, but the hard limit is {limit}: \
         raise it with `ulimit -n {needed}` as root, or lower --workers"
    )]
    FileLimit { workers: usize, needed: u64, limit: u64 },
    #[error(
        "one machine has ports for about {MAX_CLIENTS} connections to each URL: lower --workers, or add URLs to --target"
    )]
    TooManyWorkers,
    #[error("the fleet has failed: {}", .0.join("; "))]
    Failed(Vec<String>),
}
