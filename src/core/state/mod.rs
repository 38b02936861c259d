//! The replicated state as a whole. [`machine`] applies entries to it, and [`install`] loads it from a snapshot. The parts that
//! belong to neither key space are here, too, and so are its hash and its quotas.
//!
//! `memory_quota` takes the memory that a majority of the voters has as the limit of the state. `priority` recognizes the writes
//! for which Kubernetes has a reserve. Each member checks only the writes of its own clients, so quotas need no replicated setting.
//!
//! It may use `raft`, `cluster`, `v2`, `v3`, `etcd` and `history::notes`.

pub mod alarms;
pub mod erasure;
pub mod install;
pub mod machine;
pub mod memory_quota;
pub(crate) mod priority;
pub mod quota;
pub mod root_account;
pub mod state_hash;
