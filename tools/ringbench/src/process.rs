//! Reads the CPU time of a process on this machine.

use std::fs;
use std::time::Duration;

/// Linux reports CPU times in hundredths of a second on every architecture except Alpha.
const TICKS_PER_SECOND: u64 = 100;

/// Returns the user and system time of all threads of the process, or `None` if `/proc` doesn't have it.
pub fn cpu_time(pid: u32) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    cpu_ticks(&stat).map(|ticks| Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
}

/// Waits until the process has hardly used the processor for a second, but at most for a minute.
pub fn wait_until_idle(pid: u32) {
    /// Writing a snapshot takes several times as much, even with its pauses.
    const IDLE_MAX: Duration = Duration::from_millis(20);

    for _ in 0..60 {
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
