//! The servers of commands that use several of them.

use std::net::SocketAddr;

use crate::cli::{TargetUrl, TlsFiles};
use crate::results::BenchError;
use crate::stream::TlsTarget;
use crate::tls::tls_target;

/// A server, and the `:authority` header of requests to it.
pub struct Target {
    pub address: SocketAddr,
    pub authority: String,
    pub tls: Option<TlsTarget>,
}

impl Target {
    pub fn resolve(url: &TargetUrl, files: &TlsFiles) -> Result<Self, BenchError> {
        let tls = tls_target(url, files)?.map(|tls| tls.for_http2());
        Ok(Self { address: url.address()?, authority: url.host_port(), tls })
    }
}
