//! The library of the server. `core` decides what a member does, `wire` parses and formats bytes, `api` gives requests their
//! meaning, and `shell` does all I/O.

pub mod api;
mod compat;
pub mod config;
mod logging;
pub mod metrics;
#[doc(hidden)]
pub mod program;
#[doc(hidden)]
pub mod shell;
pub mod wire;

pub use ringd_core as core;
pub use ringd_core::history;
