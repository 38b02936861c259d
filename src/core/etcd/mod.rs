//! Replacing etcd member by member.
//!
//! In a *trial*, ringd and etcd members form one cluster, and the log contains only entries that etcd can read. The *takeover*
//! ends the trial. This folder reads, writes and applies the entries, and converts the state in both directions.
//!
//! | module | content |
//! |---|---|
//! | `wrap` | an entry of etcd as an ordinary entry with the same index and term, converted at etcd's WAL and etcd's streams |
//! | `apply`, `encode` | etcd's rules for applying an entry, and ringd's proposals as etcd's requests |
//! | `import` | the state from etcd's files, which alone count at each start in a trial |
//! | `mirror` | appends to etcd's WAL. An entry is durable when both logs are synced |
//! | `checkpoint` | a new database for etcd, which keeps etcd's WAL bounded, and serves as a snapshot |
//! | `hash_check`, `checks` | the comparison that precedes each checkpoint, and the conditions of the takeover |
//!
//! A member that differs from an etcd voter stops serving clients. A difference from a learner only stops checkpoints and the
//! takeover, because all voters would find the same difference.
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
