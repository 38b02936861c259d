//! The services of the v3 API.

pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod election;
pub(crate) mod hash;
pub(crate) mod health;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lease_list;
pub(crate) mod locks;
mod long_read;
mod long_response;
pub(crate) mod maintenance;
mod queue;
pub(crate) mod range_stream;
pub(crate) mod snapshot;
pub(crate) mod watch;
mod watch_batches;
