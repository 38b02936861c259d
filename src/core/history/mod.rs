//! Finds out who changed a key, and what a key was at an earlier time. The server and `ringwal` use this code.
//!
//! [`replay`] reads the states of a member from its snapshots and its log. The other modules describe the changes, and
//! select those that a user asks for.
//!
//! | module | content |
//! |---|---|
//! | `notes`, `index` | the keys that each applied entry has changed, in blocks with Bloom filters. Values stay in the log |
//! | `search` | pages of changes, the feed, and deletions that belong together |
//! | `undo` | the plan of a restore, which a member makes from its history, and `ringctl` from an archive |
//! | `kept` | the changes that remain after an erasure |
//! | `audit` | the words for changes of users, members and alarms in the operator's log |
//!
//! Behind damage, and before etcd's last compaction, the state before an entry is unknown. Such an entry counts as a *request*,
//! whose values carry a mark into every output and plan, until a snapshot or etcd's database provides a state again.
//!
//! It may use `raft`, `cluster`, `state`, `v2`, `v3` and `etcd`.

#[doc(hidden)]
pub mod age;
#[doc(hidden)]
pub mod audit;
pub mod change;
pub mod describe;
mod describe_etcd;
mod describe_v3;
#[doc(hidden)]
pub mod diffs;
pub mod entries;
pub mod index;
pub mod kept;
pub mod moment;
#[doc(hidden)]
pub mod notes;
pub mod past_keys;
pub mod progress;
#[doc(hidden)]
pub mod replay;
pub mod search;
pub mod select;
pub mod text;
pub mod undo;
#[doc(hidden)]
pub mod view;

pub use crate::compat::pace;
