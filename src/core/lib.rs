//! The logic of a member, without clocks, random sources, sockets and asynchronous code. Files are accessed only through
//! [`ringd_storage::io::medium::Medium`], so that the simulator can keep them in memory.
//!
//! [`node::Node`] processes inputs and returns effects ([`event`]). The program around the node, called *shell*, performs the
//! effects: `src/shell` in the server, and the simulator in tests. A *turn* is one call of [`node::Node::poll`], with the inputs
//! before it.
//!
//! [`ringd_storage::mutation`] adds deliberate defects. Only tests turn them on, to check that the simulator notices them.

pub mod alarms;
pub mod auth;
pub mod bootstrap;
mod chunked_queue;
pub mod cluster_version;
mod compat;
pub mod disk_budget;
pub mod entries;
pub mod erasure;
pub mod etcd;
pub mod event;
pub mod format_levels;
pub mod history;
mod history_retention;
pub mod install;
pub mod log_manager;
#[cfg(test)]
mod log_manager_tests;
pub mod log_reads;
pub mod logged_members;
pub mod machine;
mod member_entry;
pub mod membership;
pub mod memory_quota;
pub mod message;
pub mod node;
#[cfg(test)]
mod node_tests;
pub mod notes;
mod path_index;
pub mod proposals;
pub mod raft_log;
pub mod reads;
pub mod reconfig;
mod removal_reports;
pub mod repair;
pub mod replay;
pub mod replica;
pub mod restart;
pub mod retention;
pub mod root_account;
mod slab;
pub mod snapshot_files;
pub mod state_hash;
pub mod turn;
mod unsaved;
pub mod v2;
pub mod v3;
pub mod vote_guard;

#[doc(hidden)]
pub use compat::{restoration, store};
pub use ringd_storage::step;
