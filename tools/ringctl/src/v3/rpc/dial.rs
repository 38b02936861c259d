//! The settings of a client, and opening a connection to one endpoint.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringd_client::{Endpoint, Tls};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::channel::{Channel, MessageLimits, PingTimes};
use super::error::RpcError;

/// An endpoint as it was given, and its parsed form.
#[derive(Clone, Debug)]
pub struct GrpcEndpoint {
    pub name: String,
    pub url: Endpoint,
    /// Whether it uses TLS.
    pub is_secure: bool,
}

/// How to connect to a cluster.
#[derive(Clone)]
pub struct RpcSettings {
    pub endpoints: Vec<GrpcEndpoint>,
    /// Time limit for one connection attempt.
    pub dial_timeout: Duration,
    /// Time limit for one call with all attempts. It doesn't apply to watches, snapshots, waiting for a lock, or the
    /// repeated renewal of a lease.
    pub call_timeout: Duration,
    pub keep_alive_time: Duration,
    pub keep_alive_timeout: Duration,
    pub login: Option<(String, String)>,
    /// A token that was created elsewhere, instead of a login.
    pub token: Option<String>,
    pub limits: MessageLimits,
    /// For endpoints with TLS. An error is reported when such an endpoint is used.
    pub tls: Result<TlsConnector, String>,
    /// The certificates in `tls`, for [`RpcSettings::http_client`].
    pub certificates: Tls,
    /// The name in the certificates of the servers, if this isn't the host name.
    pub server_name: Option<String>,
    /// Whether to print the endpoint of each call.
    pub debug: bool,
}

/// Connects to an endpoint. The caller limits the time.
pub async fn dial(endpoint: &GrpcEndpoint, settings: &RpcSettings) -> Result<Channel, RpcError> {
    let GrpcEndpoint { url, is_secure, .. } = endpoint;
    let connect_error = |error: io::Error| RpcError::not_connected(format!("connect: {}", ringd_client::plain(&error)));
    let name = is_secure.then(|| url.server_name());
    if let Some(path) = url.socket_path() {
        let socket = UnixStream::connect(path).await.map_err(connect_error)?;
        return start(socket, "localhost", name, settings).await;
    }
    let socket = TcpStream::connect((url.host.as_str(), url.port)).await.map_err(connect_error)?;
    // Nagle's algorithm would delay small requests. If it can't be disabled, the connection still works.
    socket.set_nodelay(true).ok();
    start(socket, &url.host_port(), name, settings).await
}

/// Starts HTTP/2 with `host` on `socket`. With TLS, `name` is the one in the server's certificate.
async fn start<S>(socket: S, host: &str, name: Option<&str>, settings: &RpcSettings) -> Result<Channel, RpcError>
where
    S: AsyncRead + AsyncWrite + Unpin + 'static,
{
    let keep_alive = PingTimes { interval: settings.keep_alive_time, timeout: settings.keep_alive_timeout };
    let Some(name) = name else {
        return Channel::start(socket, &format!("http://{host}"), keep_alive, settings.limits).await;
    };
    let tls = settings.tls.as_ref().map_err(|why| RpcError::not_connected(why.clone()))?;
    let name = settings.server_name.as_deref().unwrap_or(name);
    let name = ServerName::try_from(name.to_owned())
        .map_err(|_| RpcError::not_connected(format!("{name:?} is not a host name")))?;
    let socket = tls.connect(name, socket).await;
    let socket = socket.map_err(|error| RpcError::not_connected(ringd_client::tls_words(&error)))?;
    Channel::start(socket, &format!("https://{host}"), keep_alive, settings.limits).await
}

/// A TLS configuration with these certificates that offers HTTP/2.
///
/// # Errors
/// The certificates can't be used.
pub fn tls_connector(tls: &Tls) -> Result<TlsConnector, String> {
    let mut config = (*tls.config()?).clone();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}
