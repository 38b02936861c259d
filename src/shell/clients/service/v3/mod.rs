//! The services of the v3 API.

pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod health;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod locks;
pub(crate) mod maintenance;
pub(crate) mod watch;
