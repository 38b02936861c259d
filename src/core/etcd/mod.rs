//! Replacing etcd member by member.
//!
//! In a *trial*, ringd and etcd members form one cluster, and the log contains only entries that etcd can read. The *takeover*
//! ends the trial. This folder reads, writes and applies the entries, and converts the state in both directions.
//!
//! It may use `raft`, `cluster`, `state`, `v2` and `v3`.

pub mod apply;
pub mod change;
pub(crate) mod check_step;
pub mod checkpoint;
#[doc(hidden)]
pub mod checks;
pub mod encode;
#[cfg(test)]
mod entry_tests;
mod fields;
pub mod hash_check;
pub mod import;
mod kv;
pub mod mirror;
pub mod request;
mod store_json;
pub mod trial;
pub mod wrap;
