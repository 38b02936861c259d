//! Translates requests into commands for `core`, and results into the bodies of responses. Nothing here does I/O.

pub mod access;
pub mod admin;
pub mod browse;
mod compat;
pub(crate) mod console;
pub mod erasure;
pub mod go_json;
pub mod health;
pub mod history;
pub mod json;
pub mod peer_members;
#[doc(hidden)]
pub mod router;
mod scan;
pub(crate) mod takeover;
pub(crate) mod timeout;
pub mod undo;
pub mod v2;
pub mod v3;
pub mod vars;

pub use compat::route;

#[doc(hidden)]
pub use crate::compat::api::*;
