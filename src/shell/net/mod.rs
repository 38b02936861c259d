//! Sockets, TLS and HTTP helpers, for connections to clients and members.

pub(crate) mod callers;
pub mod deadlines;
pub mod dial;
pub mod gzip;
pub mod headers;
pub(crate) mod http_client;
pub mod input;
pub mod listen;
pub mod peer_secret;
pub mod resolve;
pub mod socket;
pub mod stream;
pub mod tls;
pub mod transfer;
pub mod turns;
