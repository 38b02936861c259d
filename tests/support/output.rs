//! Reads the logs and metrics of servers.

/// The number of logged snapshots that end after the raft entry `index`. If there are two, the first one is durable, and the
/// member has removed the entries in it from memory, except for the last ones, which slow followers may need.
pub fn snapshots_beyond(log: &str, index: u64) -> usize {
    snapshot_indexes(log).filter(|&covered| covered > index).count()
}

/// The last entry of each snapshot that a member has logged.
pub fn snapshot_indexes(log: &str) -> impl Iterator<Item = u64> {
    let snapshots = log.split("saved snapshot at index ").skip(1);
    snapshots.filter_map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok())
}

/// The log without the lines that depend on io_uring, control groups and the file system, for tests that expect an exact log.
pub fn without_ring_advice(log: &str) -> String {
    let topics = ["no io_uring here", "the log is written with", "the limits of the control group"];
    log.split_inclusive('\n').filter(|line| !topics.iter().any(|topic| line.contains(topic))).collect()
}

/// The value of a metric in the text of `/metrics`, NaN if it isn't there.
pub fn metric(text: &str, name: &str) -> f64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.trim().parse().ok()).unwrap_or(f64::NAN)
}

/// The lines of a log that a failed test prints.
pub(crate) fn log_end(log: &str) -> String {
    const LINES: usize = 50;
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}
