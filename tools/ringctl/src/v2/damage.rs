//! The warning about a backup that has damaged values.

use ringd_core::history::entries::{KeyEntry, below};
use ringd_core::history::replay::HistoryError;
use ringd_storage::dir::datadir::DataDir;

use crate::history::newest_state_with_files;

/// Maximum number of keys that the warning names.
const NAMES_MAX: usize = 10;

/// Names the keys whose current values are damaged in a backup. `None` if all damaged values were replaced or deleted.
pub fn warning(backup: &DataDir) -> Option<String> {
    let (count, names) = match damaged_keys(backup) {
        Ok(keys) if keys.is_empty() => return None,
        Ok(keys) => (keys.len(), keys[..keys.len().min(NAMES_MAX)].join(", ")),
        Err(error) => return Some(format!("warning: the source has damaged values, and so has the backup: {error}")),
    };
    let more = if count > NAMES_MAX { format!(" and {} more", count - NAMES_MAX) } else { String::new() };
    let keys =
        if count == 1 { "1 key has a damaged value".to_owned() } else { format!("{count} keys have damaged values") };
    Some(format!(
        "warning: {keys} in the source: {names}{more}. In the backup, reads of these keys fail until they are written again"
    ))
}

/// Applies the log, which may have replaced the damaged values of the snapshot.
fn damaged_keys(backup: &DataDir) -> Result<Vec<String>, HistoryError> {
    let mut history = newest_state_with_files(backup.wal().path(), backup.snap().path())?;
    let replay = &*history.replay();
    let is_damaged = |entry: &&KeyEntry<'_>| match entry {
        KeyEntry::V2(node, ..) => replay.value_of(node).is_err(),
        KeyEntry::V3(kv) => replay.with_value(kv).is_err(),
    };
    Ok(below(&replay.machine, "/", None, true).iter().filter(is_damaged).map(KeyEntry::name).collect())
}
