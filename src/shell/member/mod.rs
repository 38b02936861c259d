//! The member that runs in this process: its node, log and snapshots.
//!
//! In a turn (`driver.rs`), the node processes the input that has arrived since the last turn.

pub mod archive;
pub mod client_outbox;
pub mod compaction;
pub mod differing;
mod disk_messages;
pub mod driver;
pub mod erasure;
pub mod etcd;
pub mod index;
pub mod install;
pub mod log;
pub mod outboxes;
mod own_read;
pub mod place;
pub mod poison;
pub(crate) mod quorum;
pub mod release;
pub mod repair;
pub mod signature;
mod slowness;
pub mod snapshot;
pub mod sync;
pub mod values;
