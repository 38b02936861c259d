//! The library of the server. `core` decides what a member does, `wire` parses and formats bytes, `api` gives requests their
//! meaning, and `shell` does all I/O.
//!
//! Without the feature `server`, the library contains only `core`. The feature `history` adds the module `history`, for
//! programs that read the raft log.

#[cfg(feature = "server")]
pub mod api;
#[cfg(feature = "server")]
mod compat;
#[cfg(feature = "server")]
pub mod config;
pub mod core;
#[cfg(feature = "history")]
pub mod history;
#[cfg(feature = "server")]
mod logging;
#[cfg(feature = "server")]
pub mod metrics;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod program;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod shell;
#[cfg(feature = "server")]
pub mod wire;
