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
pub mod metrics;
#[cfg(feature = "server")]
pub mod shell;
#[cfg(feature = "server")]
pub mod wire;

/// The library's tests run executors, so the linker needs the functions of `ring/seam.rs` in them (see `src/build.rs`).
#[cfg(all(test, feature = "server"))]
#[allow(dead_code, unused_imports, reason = "only `main.rs` calls some of these functions")]
mod ring;
// `ring` is also a module of the program `ringd`, and refers to this library by its name.
#[cfg(all(test, feature = "server"))]
extern crate self as ringd;
