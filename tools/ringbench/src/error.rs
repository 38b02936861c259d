//! The errors that end a command.

use std::io;

#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error("cannot resolve {host}: {reason}")]
    UnknownHost { host: String, reason: String },
    #[error("cannot use {target}: {problem} ({remedy})")]
    Unusable { target: String, problem: String, remedy: &'static str },
    #[error("{0}")]
    Tls(String),
    #[error("cannot {action}: {source}")]
    Io { action: &'static str, source: io::Error },
    #[error("cannot {action} ({errors})")]
    RequestsFailed { action: &'static str, errors: String },
    #[error("the server answers writes with status 404, so its v2 API is off (--enable-v2=false): use `ringbench v3`")]
    V2IsOff,
    #[error(
        "stopped before the server runs out of space: {usage}. Write less, or delete the test's keys and compact, or raise \
         the limit. --ignore-quota goes on, and can leave the cluster without writes"
    )]
    QuotaAlmostFull { usage: String },
    #[error("the server has {objects} keys below /registry/, but the test needs a new server without data")]
    NotEmpty { objects: u64 },
    #[error("not even a single node has a p99 below the limit")]
    NoNodes,
    #[error("{0}")]
    Unsupported(&'static str),
    #[error("cannot read the CPU time of process {pid}: it doesn't exist")]
    NoSuchProcess { pid: u32 },
    #[error("{}", .0.join("; "))]
    Invalid(Vec<String>),
    #[error("interrupted")]
    Interrupted,
}

impl BenchError {
    pub fn check(problems: Vec<String>) -> Result<(), Self> {
        if problems.is_empty() { Ok(()) } else { Err(Self::Invalid(problems)) }
    }

    /// Joins the results of a test and of its clean-up.
    pub fn with_clean_up(measured: Result<(), Self>, cleaned: Result<(), Self>) -> Result<(), Self> {
        let left = cleaned.err().map(|error| format!("keys or leases of the test are left: {error}"));
        Self::check(measured.err().map(|error| error.to_string()).into_iter().chain(left).collect())
    }

    pub fn io(action: &'static str) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io { action, source }
    }
}
