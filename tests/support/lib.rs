//! Starts servers and clusters for tests and benchmarks, and provides clients for them.
//!
//! An [`Instance`] is one member or proxy, and a [`cluster::Cluster`] has several members. Their defaults keep a test steady on a
//! busy machine: data in memory, cheap password hashes, and no elections.
//! [`bench`](mod@bench) starts servers for measurements. A process is killed when its [`Server`] is dropped, so also when a test fails.
//!
//! This crate doesn't depend on the library `ringd`, so that a change of the server doesn't rebuild it.
#![allow(clippy::disallowed_methods, reason = "tests of real processes measure real time")]

pub mod authority;
pub mod bench;
pub mod cluster;
mod data_dir;
mod delay;
pub mod disk;
mod fuse;
pub mod grpc;
mod http;
mod instance;
pub mod kubernetes;
mod links;
pub mod load;
mod loop_disk;
pub mod messages;
pub mod net;
pub mod openssl;
mod output;
mod ports;
mod programs;
pub mod recording;
mod scratch;
mod server;
mod terminal;
mod throttle;
pub mod transport;
pub mod v3;
mod wait;
mod watchdog;

pub use data_dir::{damage_value, flip_bit, last_used_byte, tail_segment, wait_for_spare_segment};
pub use fuse::FuseDisk;
pub use http::{Client, HttpResponse, connect_from, form_head};
pub use instance::Instance;
pub use links::{LinkFault, Links};
pub use loop_disk::{Frozen, LoopDisk};
pub use output::{metric, snapshot_indexes, snapshots_beyond, without_ring_advice};
pub use ports::free_port;
pub use programs::{
    build_example, build_program, etcd_program, find_in_path, installed_path, program_in_path, ringd_program,
};
pub use scratch::{scratch, scratch_on_disk};
pub use server::{Server, without_settings};
pub use terminal::Terminal;
pub use throttle::DiskSpeed;
pub use wait::{PATIENCE, StopOnDrop, wait_for, wait_until};
