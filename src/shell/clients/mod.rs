//! Connections of clients, and the services of both APIs.
//!
//! [`connection::engine`] serves the connections. Each one has a [`transport`], which converts bytes to requests, and a `Session`,
//! which passes them to the functions in [`service`].
//!
//! | type | its part of a connection |
//! |---|---|
//! | `Connection` | owns the socket, the buffers and the session |
//! | `Session` | decides which call runs next |
//! | `Calls` | is the part of the session that services use, to respond, propose and reserve memory |
//! | `Transport` | has the state of HTTP/1 or HTTP/2, and stores the calls |
//! | `ConnectionHandle` | is shared with other tasks, which deliver results to it |

pub mod call;
pub mod connection;
pub mod fan_out;
pub mod frontend;
pub mod open_api;

mod service;
pub(crate) mod transport;
mod version;

/// Identifies a request of a connection. For HTTP/2, it is the number of the stream.
type CallId = crate::wire::http2::frame::StreamId;
