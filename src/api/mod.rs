//! Translates requests into commands for `core`, and results into the bodies of responses. Nothing here does I/O.

pub mod access;
pub mod admin;
pub mod auth;
pub mod browse;
pub mod discovery;
pub mod erasure;
pub mod error;
pub mod go_json;
pub mod health;
pub mod history;
pub mod json;
pub mod keys;
pub mod listing;
pub mod members;
pub mod params;
pub mod peer_members;
pub mod proxy;
pub mod route;
mod scan;
pub mod stats;
pub mod v3;
pub mod vars;
