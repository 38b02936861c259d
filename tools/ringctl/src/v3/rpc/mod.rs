//! A gRPC client for etcd's v3 API. `channel` is one connection, `dial` opens it, `members` chooses the endpoint, and `client`
//! sends calls. `watch` and `session` continue after a connection is lost.

mod channel;
mod client;
mod dial;
mod error;
mod members;
mod session;
mod watch;

pub use channel::MessageLimits;
pub use client::{Backoff, RpcClient, revision_of};
pub use dial::{GrpcEndpoint, RpcSettings, tls_connector};
pub use error::RpcError;
pub use session::{LeaseSession, renew};
pub use watch::WatchStream;
