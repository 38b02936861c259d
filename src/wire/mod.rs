//! Parsers and writers for all network protocols. They work on bytes in memory and do no I/O.

pub mod certificate;
mod compat;
pub mod cpu_profile;
pub mod etcd;
pub mod forward;
pub mod grpc;
pub mod grpc_call;
pub mod http2;
pub mod http_body;
pub mod http_request;
pub mod http_response;
pub mod http_response_parser;
pub mod peer_frame;
pub mod peer_handshake;
pub(crate) mod peer_headers;
pub mod peer_proof;
pub mod tls;
pub mod trace_context;
pub mod websocket;

#[doc(hidden)]
pub use crate::compat::wire::*;

#[cfg(test)]
mod grpc_tests;
#[cfg(test)]
mod http_tests;
