//! Runs `ringbench`, and reads its report. `ringbench` doesn't use the core of a pinned server.

use std::io::{BufReader, Seek};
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
    /// Builds `ringbench`, unless `RINGBENCH` names it.
    pub fn build(programs: &Programs) -> Ringbench {
        Ringbench::at(std::env::var_os("RINGBENCH").map_or_else(|| build_program("ringbench"), PathBuf::from), programs)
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
        // The servers belong to the benchmark, which would count the readings of their sizes as their work.
        if command.get_args().next().is_some_and(|name| name != "wal") {
            command.arg("--ignore-quota");
        }
        command.arg("--json").stdin(Stdio::null()).stderr(Stdio::piped());
        let started = Instant::now();
        // With a row for each second, the report can exceed the buffer of a pipe.
        let mut report = tempfile::tempfile()?;
        let mut child = command.stdout(report.try_clone()?).spawn()?;
        if is_server_pinned {
            pin(child.id(), &self.cores)?;
        }
        if let Some(limit) = limit {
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
        report.rewind()?;
        Ok(serde_json::from_reader(BufReader::new(report))?)
    }
}

/// A number in a report.
pub fn figure(value: &Value) -> Result<f64, Error> {
    value.as_f64().ok_or_else(|| "the output of ringbench lacks a number".into())
}
