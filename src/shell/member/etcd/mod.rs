//! What a member does in addition while it replaces etcd.

pub mod checkpoint;
pub mod checks;
mod comparison;
pub mod mirror;
