//! Who belongs to the cluster, and what its members agree on: the member list and its changes ([`membership`], [`reconfig`]), the
//! decision at each start ([`start`]), what keeps other logs and histories out ([`process_info`], [`history_id`]), the cluster
//! version, the format level, and streams that don't answer ([`silence`]).
//!
//! It may use `raft`, `state` and `etcd`.

pub mod bootstrap;
pub mod cluster_version;
mod compat;
#[doc(hidden)]
pub mod directory;
pub mod format_levels;
#[doc(hidden)]
pub mod history_id;
pub mod logged_members;
pub(crate) mod member_entry;
pub mod membership;
#[doc(hidden)]
pub mod process_info;
pub mod reconfig;
mod removal_reports;
pub mod restart;
#[doc(hidden)]
pub mod silence;
#[doc(hidden)]
pub mod start;
