//! Connections of clients, and the services of both APIs.
//!
//! [`connection::engine`] serves the connections. Each one has a [`transport`], which converts bytes to requests, and a `Session`,
//! which passes them to the functions in [`service`].

pub mod call;
pub mod connection;
pub mod fan_out;
pub mod frontend;
pub mod open_api;

mod service;
mod transport;

/// Identifies a request of a connection. For HTTP/2, it is the number of the stream.
type CallId = crate::wire::http2::frame::StreamId;
