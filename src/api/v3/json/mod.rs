//! etcd's JSON gateway: the v3 API over HTTP/1.1, with protobuf messages as JSON.

pub mod calls;
mod number;
pub mod read;
pub mod write;

#[cfg(test)]
mod tests;

pub use super::compat::schema;
