//! Protocols between clients and the services: bytes to requests, and responses to bytes.
//!
//! A transport processes the input of a connection without waiting. `connection` reads, sends, and calls the transport
//! again.
//!
//! `http1` and `http2` have the two protocols, and `json` has the JSON gateway of the v3 API. `steering` moves gRPC clients
//! to other members.

use crate::core::cluster::process_info::ProcessInfo;
use crate::wire::peer_handshake::Handshake;

pub(crate) mod http1;
pub(crate) mod http2;
pub(crate) mod json;
pub(crate) mod state;
pub(crate) mod steering;
pub(crate) mod text;

/// How another member has begun a connection for raft.
pub enum Opening {
    Ringd(Box<(Handshake, Option<ProcessInfo>)>),
    /// With a request of etcd, which is still in the input.
    Etcd,
}

/// How a connection continues after its input was processed.
pub enum Progress {
    /// The connection continues when a result arrives and, with `reads`, also when more input arrives.
    Wait { reads: bool },
    /// There is more to do after the output was sent and other connections were served. `reads` is false while the
    /// input contains requests that can be processed. Otherwise, a client that sends without a pause would enlarge the
    /// input forever, and the end of its data would close the connection before its requests were processed.
    Continue { reads: bool },
    /// Close the connection after the output was sent.
    Close,
    /// Reset the connection, because a response is incomplete.
    Reset,
    /// Another member opens a stream, which continues with the rest of the input.
    MemberStream(Opening),
    /// The client uses HTTP/2.
    Http2,
}
