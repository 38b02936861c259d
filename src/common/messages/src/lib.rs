//! The messages and methods of etcd's v3 API, for servers, clients and tests. They are defined in `proto/*.proto`, from which
//! `build.rs` generates Rust code.

mod compat;
mod fields;
mod method;
#[doc(hidden)]
pub mod v3;

pub use compat::*;
pub use method::CODES;

/// The number of a string field of ringd after those of [`StatusResponse`], which says up to when the archive can restore.
#[doc(hidden)]
pub const STATUS_ARCHIVE_TAG: u32 = 1001;
