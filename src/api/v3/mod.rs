//! etcd's v3 API: the messages of each service, read into commands for `core` and written from its results.

pub mod auth;
pub mod cluster;
mod compat;
pub mod json;
pub mod kv;
pub mod lease;
pub mod locks;
pub mod maintenance;
pub mod namespace;
pub mod registry;
pub mod response;
#[doc(hidden)]
pub mod rpc;
pub mod status;
pub mod watch;

pub use compat::method;
pub use ringd_storage::payload::protobuf as proto;

#[doc(hidden)]
pub use crate::compat::api_v3::*;

#[cfg(test)]
mod tests;
