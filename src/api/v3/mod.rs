//! etcd's v3 API: the messages of each service, read into commands for `core` and written from its results.

pub mod auth;
pub mod cluster;
pub mod json;
pub mod kv;
pub mod lease;
pub mod locks;
pub mod maintenance;
pub mod method;
pub mod namespace;
pub mod registry;
pub mod response;
pub mod status;
pub mod watch;

pub use ringd_storage::payload::protobuf as proto;

#[doc(hidden)]
pub use crate::compat::api_v3::*;

#[cfg(test)]
mod tests;
