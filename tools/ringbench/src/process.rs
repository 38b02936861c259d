//! Reads the CPU time of a process on this machine.

use std::fs;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::error::BenchError;
use crate::interrupt::Interrupt;

/// Linux reports CPU times in hundredths of a second on every architecture except Alpha.
const TICKS_PER_SECOND: u64 = 100;

/// The CPU times of the server of `--server-pid`, and of ringbench.
#[derive(Clone, Copy, Debug, Default)]
pub struct CpuTimes {
    pub server: Option<Duration>,
    pub own: Duration,
}

impl CpuTimes {
    pub fn read(server_pid: Option<u32>) -> Self {
        let own = clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default();
        Self { server: server_pid.and_then(cpu_time), own }
    }

    pub fn since(self, before: Self) -> Self {
        let server = self.server.zip(before.server).map(|(after, before)| after.saturating_sub(before));
        Self { server, own: self.own.saturating_sub(before.own) }
    }
}

/// The average number of cores that were busy.
pub fn cores(cpu: Duration, elapsed: Duration) -> f64 {
    if elapsed.is_zero() { 0.0 } else { cpu.div_duration_f64(elapsed) }
}

pub fn check_exists(pid: Option<u32>) -> Result<(), BenchError> {
    pid.filter(|pid| cpu_time(*pid).is_none()).map_or(Ok(()), |pid| Err(BenchError::NoSuchProcess { pid }))
}

/// Returns the user and system time of all threads of the process, or `None` if `/proc` doesn't have it.
fn cpu_time(pid: u32) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    cpu_ticks(&stat).map(|ticks| Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
}

/// Waits until the process has hardly used the processor for a second, but at most for a minute, or until Ctrl-C.
pub fn wait_until_idle(pid: u32, interrupt: &Interrupt) {
    /// Writing a snapshot takes several times as much, even with its pauses.
    const IDLE_MAX: Duration = Duration::from_millis(20);

    for _ in (0..60).take_while(|_| !interrupt.has_happened()) {
        let before = cpu_time(pid);
        std::thread::sleep(Duration::from_secs(1));
        if cpu_time(pid).zip(before).is_none_or(|(after, before)| after.saturating_sub(before) <= IDLE_MAX) {
            return;
        }
    }
}

/// Adds the fields 14 and 15 of `/proc/PID/stat`.
fn cpu_ticks(stat: &str) -> Option<u64> {
    // The second field, the program's name, may contain spaces and parentheses.
    let after_name = &stat[stat.rfind(')')? + 1..];
    let mut fields = after_name.split_ascii_whitespace().skip(11).map(str::parse::<u64>);
    let (user, system) = (fields.next()?.ok()?, fields.next()?.ok()?);
    user.checked_add(system)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_names_may_contain_spaces_and_parentheses() {
        assert_eq!(cpu_ticks("12 (a b) c) S 1 2 3 4 5 6 7 8 9 10 30 12 0 0"), Some(42));
        assert_eq!(cpu_ticks("12 (x) S 1"), None);
        assert_eq!(cpu_ticks("garbage"), None);
    }

    #[test]
    fn a_process_can_read_its_own_time() {
        assert!(cpu_time(std::process::id()).is_some());
    }
}
