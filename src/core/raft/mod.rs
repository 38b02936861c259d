//! The replicated log: raft-rs and its log in memory ([`replica`], [`raft_log`]), the messages between members, their
//! [`delays`], and the proposals, linearizable reads and votes of this member.
//!
//! It may use `collections`, `cluster::membership`, `etcd`, `v2` and `v3`, to check and to encode entries.

pub mod delays;
pub mod entries;
pub mod message;
mod numbering;
pub mod proposals;
pub mod raft_log;
pub mod reads;
pub mod replica;
pub mod vote_guard;
