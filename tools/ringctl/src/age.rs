//! Says how old a state from an archive or a data directory is.

use std::path::Path;

use ringd_cli::point;
use ringd_core::history::age::{describe_age, end_time};
use ringd_core::history::moment::describe_time;
use ringd_core::history::replay::PointInTime;
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::fs::FsMedium;

/// Sentences about the state after the entry `last`, which is the result of `--at`.
pub fn of_state(wal: &Path, last: RaftIndex, at: Option<PointInTime>) -> Vec<String> {
    let Ok(wal) = FsMedium::open(wal).map(|wal| wal.with_history()) else { return Vec::new() };
    let age = describe_age(&wal, last, point::now());
    [age].into_iter().chain(warning_about_end(&wal, at).map(|warning| format!("warning: {warning}"))).collect()
}

/// A log doesn't show whether its cluster has become idle, or whether the later entries were never copied.
pub fn warning_about_end(wal: &FsMedium, at: Option<PointInTime>) -> Option<String> {
    let Some(PointInTime::Time(wanted)) = at else { return None };
    let end = end_time(wal).filter(|end| *end < wanted)?;
    let end = describe_time(end, point::now());
    Some(format!("the log ends at {end}, before the time of --at. If the cluster has written since, that is missing"))
}
