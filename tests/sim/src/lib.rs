//! `ringsim` runs whole ringd clusters in one process: the real core and storage, with simulated time, network and disks.
//!
//! Start reading in `simulation.rs`. `README.md` lists the simulated faults and the checked properties.

pub mod check;
mod compat;
pub mod config;
pub mod disk;
mod erasure;
mod etcd;
pub mod events;
mod failover;
pub mod faults;
mod handshakes;
pub mod host;
mod lease_ends;
mod log_replay;
mod lost_disks;
#[doc(hidden)]
pub mod marks;
pub mod network;
pub mod operator;
#[doc(hidden)]
pub mod plan;
mod probes;
mod progress;
mod quotas;
pub mod rng;
pub mod run;
pub mod scenario;
#[doc(hidden)]
pub mod sickness;
mod side_files;
pub mod simulation;
#[doc(hidden)]
pub mod start;
mod strangers;
mod transfers;
pub mod turn;
pub mod v2_auth;
pub mod v2_client;
pub mod v3_client;
mod values;
