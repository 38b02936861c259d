//! Connections of clients, and the services of both APIs.
//!
//! `engine.rs` serves the connections. Each one has a [`transport`], which converts bytes to requests, and a `Session`,
//! which passes them to the functions in [`service`].

pub mod connections;
pub mod deliver;
pub mod engine;
pub mod fan_out;
pub mod frontend;
pub mod listener;
pub mod open_api;
pub mod pre_start;
pub mod replies;
pub mod sweeper;

mod answers;
mod call;
mod calls;
mod json;
mod large;
mod mailbox;
mod observe;
mod ready;
mod results;
mod service;
mod session;
mod transport;
mod values;
mod writers;

/// Identifies a request of a connection. For HTTP/2, it is the number of the stream.
type CallId = crate::wire::http2::frame::StreamId;
