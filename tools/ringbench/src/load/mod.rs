//! The loads `put`, `get` and `v3`.

pub mod http;
mod messages;
pub mod v2;
pub mod v3;
