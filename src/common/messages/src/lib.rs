//! The messages and methods of etcd's v3 API, for servers, clients and tests. They are defined in `proto/*.proto`, from which
//! `build.rs` generates Rust code.
//!
//! [`Method`] and the messages get no new fields or variants. Their successors have the same names in the module `v3`, which is
//! hidden because it may change.

mod compat;
mod fields;
mod method;
mod properties;
#[doc(hidden)]
pub mod v3;

pub use compat::*;
pub use method::CODES;
