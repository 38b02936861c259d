//! Who belongs to the cluster, and what its members agree on: the member list and its changes ([`membership`], [`reconfig`]), the
//! first and later starts ([`bootstrap`], [`restart`]), members that have lost their data ([`rejoin`], [`process_info`]), the
//! cluster version, the format level, and streams that don't answer ([`silence`]).
//!
//! It may use `raft`, `state` and `etcd`.

pub mod bootstrap;
pub mod cluster_version;
pub mod format_levels;
pub mod logged_members;
pub(crate) mod member_entry;
pub mod membership;
#[doc(hidden)]
pub mod process_info;
pub mod reconfig;
#[doc(hidden)]
pub mod rejoin;
mod removal_reports;
pub mod restart;
#[doc(hidden)]
pub mod silence;
