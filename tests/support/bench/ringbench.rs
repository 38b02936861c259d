//! Runs `ringbench`, and reads its report. `ringbench` doesn't use the core of a pinned server.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::Error;
use super::servers::{Programs, pin};
use crate::build_program;

/// How often a running `ringbench` with a time limit is polled.
const POLL: Duration = Duration::from_millis(20);

pub struct Ringbench {
    path: PathBuf,
    /// The cores that `ringbench` may use while a pinned server is measured.
    cores: Vec<usize>,
}

impl Ringbench {
    pub fn build(programs: &Programs) -> Ringbench {
        Ringbench::at(build_program("ringbench"), programs)
    }

    pub fn at(path: PathBuf, programs: &Programs) -> Ringbench {
        Ringbench { path, cores: programs.other_cores() }
    }

    /// Runs `ringbench` with these arguments and `--json`.
    pub fn report(&self, is_server_pinned: bool, arguments: impl FnOnce(&mut Command)) -> Result<Value, Error> {
        self.report_within(None, is_server_pinned, arguments)
    }

    /// Like [`Ringbench::report`], but ends `ringbench` with an error after the time limit.
    pub fn report_within(
        &self,
        limit: Option<Duration>,
        is_server_pinned: bool,
        arguments: impl FnOnce(&mut Command),
    ) -> Result<Value, Error> {
        let mut command = Command::new(&self.path);
        arguments(&mut command);
        command.arg("--json").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let started = Instant::now();
        let mut child = command.spawn()?;
        if is_server_pinned {
            pin(child.id(), &self.cores)?;
        }
        if let Some(limit) = limit {
            // The report is smaller than the buffer of a pipe, so that `ringbench` can end before the report is read.
            while child.try_wait()?.is_none() {
                if started.elapsed() > limit {
                    child.kill()?;
                    child.wait()?;
                    return Err(format!("{command:?} took more than {} s", limit.as_secs_f64()).into());
                }
                thread::sleep(POLL);
            }
        }
        let output = child.wait_with_output()?;
        if !output.status.success() {
            return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()).into());
        }
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

/// A number in a report.
pub fn figure(value: &Value) -> Result<f64, Error> {
    value.as_f64().ok_or_else(|| "the output of ringbench lacks a number".into())
}
