//! Streams between members, in both directions. Each member opens one stream to each other member for its messages.

pub(crate) mod accept;
pub(crate) mod admission;
pub mod book;
mod etcd;
pub mod probes;
pub mod send;
pub mod snapshots;
pub mod streams;
