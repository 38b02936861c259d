//! etcd's protocol between members, which ringd uses in a trial.

pub mod http;
pub mod lease;
pub mod message;
pub mod stream;
