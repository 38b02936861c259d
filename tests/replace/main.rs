//! Replaces real etcd members by ringd, one at a time, and goes back.
//!
//! The tests use the etcd on PATH, or the program in `ETCD_BIN`.
#![allow(clippy::disallowed_methods, reason = "tests of real processes measure real time")]

mod auth;
mod backup;
mod checker;
mod checkpoints;
mod crashes;
mod empty;
mod files;
mod following;
mod kubernetes;
mod leases;
mod peers;
mod protection;
mod random_logs;
mod replacement;
mod single;
mod status;
mod takeover;
