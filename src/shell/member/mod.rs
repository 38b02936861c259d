//! The member that runs in this process: its node, log and snapshots.
//!
//! In a turn (`driver.rs`), the node processes the input that has arrived since the last turn.
//!
//! | module | content |
//! |---|---|
//! | `log`, `sync` | the threads of the log, and the write and sync of each batch |
//! | `snapshot`, `install`, `place` | writing and loading snapshots, and moving values to their files |
//! | `values`, `repair` | reading values from the disk, the scrub, and requests for damaged values |
//! | `index`, `erasure`, `archive` | the files of the key history and of the archive |
//! | `changes`, `elections`, `slowness`, `full_prefixes` | the log messages that explain an incident |
//! | `etcd` | etcd's WAL and checkpoints in a trial |

pub mod archive;
pub mod changes;
pub mod client_outbox;
pub mod differing;
mod disk_messages;
pub mod driver;
pub mod elections;
pub mod erasure;
pub mod etcd;
mod full_prefixes;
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
