//! The history in etcd's files. etcd keeps one state, its database, which is newer than most of the log:
//!
//! ```text
//! log        |------- early -------|--------- stored ---------|--- late ---|
//! database                         ^ compacted revision       ^ last applied entry
//! ```
//!
//! - *Early* entries are replayed if the log begins with the cluster. Otherwise, and behind damage, they are requests.
//! - The *stored* changes come from the database. Entries only add their raft indexes, their users, and the refused requests.
//! - *Late* entries are replayed, with the state of the database.
//!
//! The keys of the v2 API are replayed from the first entry or the first `.snap` file on, independently of these stages.
//!
//! Values stay in their files. A state has only the keys that the caller wants, and those that later changes need.
//!
//! `agreement` compares the database with an `outline` of the log, and `rescue` writes a snapshot from both.

mod agreement;
mod alignment;
mod early;
mod history;
mod needed;
mod outline;
mod range_map;
mod rescue;
mod source;
mod stored;

pub use agreement::Disagreement;
pub use history::{EtcdHistory, Wanted};
pub use source::EtcdSource;

use ringd_storage::log::record::EntryRef;

use super::HistoryError;
use crate::etcd::request::{Request, decode};

/// The request in an entry that has etcd's form.
fn request_of(entry: EntryRef<'_>) -> Option<Request<'_>> {
    let is_normal = entry.kind == ringd_storage::log::record::EntryKind::Normal;
    decode(entry.data).ok().filter(|_| is_normal).map(|(_, request)| request)
}

fn failure(message: impl ToString) -> HistoryError {
    HistoryError::State(message.to_string())
}
