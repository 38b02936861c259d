//! What a member does in addition while it replaces etcd.

pub mod mirror;
