//! The logic of a member, without clocks, random sources, sockets and asynchronous code. Only the storage accesses files. A
//! node reaches them through [`ringd_storage::io::medium::Medium`], so that the simulator can keep them in memory.
//!
//! [`node::Node`] processes an [`input`] and returns [`effects`]. The program around the node, called *shell*, performs the
//! effects: `src/shell` in the server, and the simulator in tests. A *turn* is one call of [`node::Node::poll_effects`], with the inputs
//! before it.
//!
//! [`ringd_storage::mutation`] adds deliberate defects. Only tests turn them on, to check that the simulator notices them.
//!
//! Each folder is one subject. Hidden modules are for the crates of this workspace, and may move. Other programs use the
//! documented paths.

// No module can make an exception from `clippy.toml`.
#![forbid(clippy::disallowed_methods, clippy::disallowed_types)]

#[doc(hidden)]
pub mod cluster;
mod collections;
mod compat;
#[doc(hidden)]
pub mod disk;
#[doc(hidden)]
pub mod effects;
pub mod etcd;
pub mod event;
pub mod history;
#[doc(hidden)]
pub mod input;
pub mod node;
#[doc(hidden)]
pub mod outcome;
#[doc(hidden)]
pub mod raft;
#[doc(hidden)]
pub mod state;
pub mod v2;
pub mod v3;

pub use compat::modules::*;
#[doc(hidden)]
pub use compat::{restoration, store};
pub use ringd_storage::step;
