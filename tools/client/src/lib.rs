//! A small blocking client for etcd's v2 API and ringd's history of keys, shared by the tools. It uses HTTP/1.1 and keeps
//! one connection open.
//!
//! - Calls end by their deadline, unless the lookup of a host name takes longer. Watches and searches in the history have no
//!   deadline.
//! - Invalid answers become errors. They never cause a panic.
//! - A write that may have reached a server isn't sent to a second one, unless it only renews a lock.
//!
//! For the v3 API, use a client library of etcd.
//!
//! # Example
//!
//! With a running member, try `cargo run --example counter http://127.0.0.1:2379`.
//!
//! ```no_run
#![doc = include_str!("../examples/counter.rs")]
//! ```

mod auth;
mod client;
mod deep;
mod encode;
mod endpoint;
mod error;
mod history;
mod http;
mod members;
mod takeover;
mod tls;
mod types;

pub use auth::{Permissions, Role, User};
pub use client::{Client, Condition, GetOptions, Options, SetOptions, Watch};
pub use deep::{DEEP_STACK_BYTES, GO_DEPTH_MAX, read as read_deep_json};
pub use encode::{clean_key, clean_path, decode as unescape};
pub use endpoint::{BadEndpoint, Endpoint};
pub use error::{ApiError, ClientError, Failure, Said};
pub use http::plain;
pub use tls::{Tls, TlsError, words as tls_words};
pub use types::{Member, Node, Response};
