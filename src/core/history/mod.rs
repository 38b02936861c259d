//! Finds out who changed a key, and what a key was at an earlier time. The server and `ringwal` use this code.
//!
//! [`replay`] reads the states of a member from its snapshots and its log. The other modules describe the changes, and
//! select those that a user asks for.
//!
//! It may use `raft`, `cluster`, `state`, `v2`, `v3` and `etcd`.

#[doc(hidden)]
pub mod age;
pub mod change;
pub mod describe;
mod describe_etcd;
mod describe_v3;
#[doc(hidden)]
pub mod diffs;
pub mod entries;
pub mod index;
pub mod kept;
pub mod moment;
#[doc(hidden)]
pub mod notes;
pub mod past_keys;
pub mod progress;
#[doc(hidden)]
pub mod replay;
pub mod search;
pub mod select;
pub mod text;
pub mod undo;
#[doc(hidden)]
pub mod view;

pub use crate::compat::pace;
