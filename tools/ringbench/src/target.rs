//! The servers of a load.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use ringbench::grpc::GrpcConnection;
use ringd_client::{Client, Endpoint, Options, Tls};
use rustix::io::Errno;

use crate::cli::{TargetUrl, TlsFiles};
use crate::connection::Closed;
use crate::error::BenchError;
use crate::stream::TlsTarget;

// Remedies for a target that can't be used.
pub const IS_DOWN: &str = "start the server, or remove it from --target";
pub const IS_MISMATCHED: &str = "check http or https in --target, and --cacert, --cert and --key";
pub const IS_UNHEALTHY: &str = "check that the member is a healthy voter, and that its cluster has a leader";

#[derive(Clone)]
pub struct Target {
    pub address: SocketAddr,
    /// `HOST:PORT`, for the headers of requests.
    pub authority: String,
    pub endpoint: Endpoint,
    /// The settings for HTTP/1 and for HTTP/2. `None` for plain HTTP.
    pub tls: Option<TlsTarget>,
    pub grpc_tls: Option<TlsTarget>,
    certificates: Tls,
    /// The token of `--user` in the v3 API.
    pub token: Option<String>,
}

impl Target {
    pub fn resolve_all(urls: &[TargetUrl], files: &TlsFiles) -> Result<Vec<Self>, BenchError> {
        urls.iter().map(|url| Self::resolve(url, files)).collect()
    }

    fn resolve(url: &TargetUrl, files: &TlsFiles) -> Result<Self, BenchError> {
        let (mut certificates, mut tls) = (Tls::default(), None);
        if url.is_https() {
            let loaded = Tls::load(files.cert.as_deref(), files.key.as_deref(), files.cacert.as_deref());
            certificates = loaded.map_err(|error| BenchError::Tls(error.to_string()))?;
            let config = certificates.config().map_err(BenchError::Tls)?;
            tls = Some(TlsTarget::new(&config, url.host()).map_err(BenchError::Tls)?);
        }

        let (authority, address) = (url.host_port(), url.address()?);
        let invalid = |error| BenchError::UnknownHost { host: url.host_port(), reason: format!("{error}") };
        let endpoint = url.to_string().parse::<Endpoint>().map_err(invalid)?;
        let grpc_tls = tls.as_ref().map(TlsTarget::for_http2);
        Ok(Self { address, authority, endpoint, tls, grpc_tls, certificates, token: None })
    }

    /// A client for single requests over HTTP/1. `user` is `NAME:PASSWORD`.
    pub fn client(&self, user: Option<&str>, timeout: Duration) -> Client {
        let options = Options {
            request_timeout: timeout,
            total_timeout: Some(timeout),
            credentials: user.map(str::to_owned),
            tls: self.certificates.clone(),
        };
        Client::new(vec![self.endpoint.clone()], options)
    }

    /// A new connection that returns `head_bytes` of each message.
    pub fn grpc(&self, head_bytes: usize) -> GrpcConnection {
        let mut grpc = GrpcConnection::with_details(self.tls.is_some(), self.token.as_deref().map(Rc::from));
        grpc.head_bytes = head_bytes;
        grpc
    }

    /// Explains the end of a connection to a target that has worked before.
    pub fn explain(&self, closed: &Closed) -> BenchError {
        let errno = if let Closed::Broken(error) = closed { Errno::from_io_error(error) } else { None };
        let remedy = match errno {
            Some(Errno::CONNREFUSED) => IS_DOWN,
            Some(Errno::MFILE) => "use fewer connections, or raise the limit with `ulimit -n`",
            Some(Errno::ADDRNOTAVAIL) => "this machine has no free port: open fewer connections",
            _ if matches!(closed, Closed::WatchEnded(_)) => {
                "check the server's log, and that --user may read below --prefix"
            }
            _ => "check the server's log",
        };
        self.unusable(closed, remedy)
    }

    pub fn unusable(&self, problem: impl ToString, remedy: &'static str) -> BenchError {
        BenchError::Unusable { target: self.authority.clone(), problem: problem.to_string(), remedy }
    }
}

pub fn list(urls: &[TargetUrl]) -> String {
    urls.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}
