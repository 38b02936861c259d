//! Finds out who changed a key, and what a key was at an earlier time. The server and `ringwal` use this code.
//!
//! [`crate::replay`] reads the states of a member from its snapshots and its log. This module describes the changes, and
//! selects those that a user asks for.

pub mod change;
pub mod describe;
mod describe_etcd;
mod describe_v3;
pub mod entries;
pub mod index;
pub mod kept;
pub mod moment;
pub mod pace;
pub mod past_keys;
pub mod progress;
pub mod search;
pub mod select;
pub mod text;
pub mod undo;
