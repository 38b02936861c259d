//! Everything that ringd stores on the disk: the write-ahead log, snapshots, and the data directory. `FORMAT.md` documents the
//! files.
//!
//! This crate doesn't depend on raft-rs, HTTP, or an executor. Its caller performs the syncs of the log: see [`wal`].
//!
//! Each folder is one subject. Hidden modules are for the crates of this workspace, and may move. Other programs use the
//! documented paths.
//!
//! # Example
//!
//! With the data directory of a member, try `cargo run --example writers default.etcd`.
//!
//! ```no_run
#![doc = include_str!("../examples/writers.rs")]
//! ```

#[cfg(not(target_pointer_width = "64"))]
compile_error!("ringd needs a 64-bit system, because it passes file offsets in registers and maps files into memory");

pub mod archive;
pub mod change_index;
mod compat;
#[doc(hidden)]
pub mod dir;
pub mod etcd;
pub mod ids;
#[doc(hidden)]
pub mod io;
#[doc(hidden)]
pub mod log;
pub mod mix;
pub mod mutation;
pub mod payload;
pub mod snapshot;
pub mod step;

pub use compat::modules::*;
#[doc(hidden)]
pub use compat::writer;
pub use log::record::ENTRY_OVERHEAD_BYTES;
