//! The v2 API: keys, members, users and statistics as JSON over HTTP.

pub mod auth;
pub mod discovery;
pub mod error;
pub mod keys;
pub mod listing;
pub mod members;
pub mod params;
pub mod proxy;
pub mod stats;
