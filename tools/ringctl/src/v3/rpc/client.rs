//! Sends calls to the endpoints of a cluster until one answers.
//!
//! - Endpoints are tried in order, beginning with the one in use.
//! - Reads and other repeatable calls are tried until their time limit.
//! - Other calls aren't repeated if a server may have received them.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringd_client::{Endpoint, Tls};
use ringd_messages::{AuthenticateRequest, AuthenticateResponse, Method, ResponseHeader};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::channel::{Channel, GrpcStream, MessageLimits, PingTimes, decode};
use super::error::RpcError;
use crate::output;

/// Pause between two attempts. It doubles each time, up to [`BACKOFF_MAX`].
const BACKOFF_FIRST: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// If an endpoint doesn't answer a small request in this time, the next one gets the request as well.
const NEXT_ENDPOINT_DELAY: Duration = Duration::from_secs(1);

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

/// A client for a cluster, with one connection. Clones share it.
#[derive(Clone)]
pub struct RpcClient(Rc<SharedClient>);

struct SharedClient {
    settings: RpcSettings,
    /// Index of the endpoint in use.
    current: Cell<usize>,
    channel: RefCell<Option<Channel>>,
    token: RefCell<Option<String>>,
}

/// Whether a call can be repeated, because it only reads data or renews a lease.
fn can_repeat(method: Method) -> bool {
    use Method as M;
    let of_keys = matches!(method, M::Range | M::LeaseKeepAlive | M::LeaseTimeToLive | M::LeaseLeases);
    let of_users = matches!(method, M::UserGet | M::UserList | M::RoleGet | M::RoleList);
    of_keys || of_users || matches!(method, M::MemberList | M::Status | M::Hash | M::HashKv)
}

/// The revision in the header of an answer.
pub fn revision_of(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().map_or(0, |header| header.revision)
}

/// The pause before the next attempt.
pub struct Backoff(Duration);

impl Default for Backoff {
    fn default() -> Self {
        Backoff(BACKOFF_FIRST)
    }
}

impl Backoff {
    pub async fn wait(&mut self) {
        sleep(self.0).await;
        self.0 = (self.0 * 2).min(BACKOFF_MAX);
    }
}

impl RpcClient {
    pub fn new(settings: RpcSettings) -> RpcClient {
        let (current, channel, token) = (Cell::new(0), RefCell::new(None), RefCell::new(settings.token.clone()));
        RpcClient(Rc::new(SharedClient { settings, current, channel, token }))
    }

    pub fn settings(&self) -> &RpcSettings {
        &self.0.settings
    }

    /// A client for other endpoints, with the same settings and login, and its own connection.
    #[must_use]
    pub fn with_endpoints(&self, endpoints: Vec<GrpcEndpoint>) -> RpcClient {
        RpcClient::new(RpcSettings { endpoints, ..self.0.settings.clone() }).with_token_of(self)
    }

    /// A client for an endpoint that a member has published. If one of this client's endpoints is secure and `endpoint`
    /// isn't, the new client has no login and no token, so that neither is sent in plain text.
    #[must_use]
    pub fn at_published(&self, endpoint: GrpcEndpoint) -> RpcClient {
        let settings = &self.0.settings;
        let is_exposed = !endpoint.url.is_secure() && settings.endpoints.iter().any(|given| given.url.is_secure());
        if !is_exposed || self.0.token.borrow().is_none() && settings.login.is_none() {
            return self.with_endpoints(vec![endpoint]);
        }
        output::eprintln(&format!("{:?} has no TLS, unlike --endpoints, and therefore gets no login", endpoint.name));
        RpcClient::new(RpcSettings { endpoints: vec![endpoint], login: None, token: None, ..settings.clone() })
    }

    /// A client with another time limit for calls.
    #[must_use]
    pub fn with_timeout(&self, call_timeout: Duration) -> RpcClient {
        let settings = RpcSettings { call_timeout, ..self.0.settings.clone() };
        RpcClient::new(settings).with_token_of(self)
    }

    /// The token of the login, if there is one.
    pub fn token(&self) -> Option<String> {
        self.0.token.borrow().clone()
    }

    fn with_token_of(self, other: &RpcClient) -> RpcClient {
        self.0.token.replace(other.0.token.borrow().clone());
        self
    }

    /// Logs in if a user is given and authentication is enabled.
    pub async fn log_in(&self) -> Result<(), RpcError> {
        let limit = Some(self.0.settings.call_timeout);
        self.log_in_with(async |request| self.call_any(Method::Authenticate, request, limit).await).await
    }

    /// Like [`RpcClient::log_in`], with one attempt.
    pub async fn log_in_once(&self) -> Result<(), RpcError> {
        self.log_in_with(async |request| self.call_once(Method::Authenticate, request).await).await
    }

    async fn log_in_with(
        &self,
        send: impl AsyncFnOnce(&AuthenticateRequest) -> Result<AuthenticateResponse, RpcError>,
    ) -> Result<(), RpcError> {
        let Some((name, password)) = self.0.settings.login.clone() else { return Ok(()) };
        // Until there is a new token, other calls use the old one.
        let token = match send(&AuthenticateRequest { name, password }).await {
            Ok(answer) => Some(answer.token),
            Err(error) if error.has_message("authentication is not enabled") => None,
            Err(error) => return Err(error),
        };
        self.0.token.replace(token);
        Ok(())
    }

    /// Sends a call with one answer.
    pub async fn call<A: Message + Default>(&self, method: Method, request: &impl Message) -> Result<A, RpcError> {
        self.call_with(method, request, can_repeat(method)).await
    }

    /// Like [`RpcClient::call`], but fails as soon as no endpoint can be reached, or one has failed.
    pub async fn call_once<A: Message + Default>(&self, method: Method, request: &impl Message) -> Result<A, RpcError> {
        let (message, limit) = (request.encode_to_vec(), Some(self.0.settings.call_timeout));
        decode(with_limit(limit, self.exchange(method, &message), &RefCell::default()).await?)
    }

    /// Like [`RpcClient::call`], but repeats the call after temporary errors, whatever its method is.
    pub async fn call_repeatable<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A, RpcError> {
        self.call_with(method, request, true).await
    }

    /// Sends a small, repeatable call to one endpoint after the other until the first answer. An endpoint that is
    /// paused or disconnected from the other members delays the answer by [`NEXT_ENDPOINT_DELAY`].
    pub async fn call_any<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
        limit: Option<Duration>,
    ) -> Result<A, RpcError> {
        let (message, errors) = (request.encode_to_vec(), RefCell::default());
        let attempts = async {
            // An endpoint may only be slow, so earlier attempts continue.
            let mut running: Vec<Pin<Box<dyn Future<Output = _>>>> = Vec::new();
            loop {
                // One attempt more than there are endpoints, because a single endpoint may answer on a new connection.
                if running.len() <= self.0.settings.endpoints.len() {
                    running.push(Box::pin(self.attempt(method, &message, true, &errors)));
                }
                let first = poll_fn(|context| {
                    let mut outcomes = running.iter_mut().map(|attempt| attempt.as_mut().poll(context));
                    outcomes.find(Poll::is_ready).unwrap_or(Poll::Pending)
                });
                match timeout(NEXT_ENDPOINT_DELAY, first).await {
                    Ok(outcome) => return outcome,
                    Err(_) => self.use_next_endpoint(self.0.current.get()),
                }
            }
        };
        decode(with_limit(limit, attempts, &errors).await?)
    }

    async fn call_with<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
        is_repeatable: bool,
    ) -> Result<A, RpcError> {
        let (message, errors) = (request.encode_to_vec(), RefCell::default());
        let limit = Some(self.0.settings.call_timeout);
        decode(with_limit(limit, self.attempt(method, &message, is_repeatable, &errors), &errors).await?)
    }

    /// Sends a call until it is answered or can't be repeated. `errors` gets the reasons for failed attempts.
    async fn attempt(
        &self,
        method: Method,
        message: &[u8],
        is_repeatable: bool,
        errors: &RefCell<Vec<String>>,
    ) -> Result<Bytes, RpcError> {
        let (mut backoff, mut has_new_login) = (Backoff::default(), false);
        loop {
            let error = match self.exchange(method, message).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if error.is_token_error() && !has_new_login && self.0.settings.login.is_some() {
                has_new_login = true;
                // A cluster without a leader issues no tokens. The caller can limit the time for this loop.
                while let Err(error) = Box::pin(self.log_in()).await {
                    if !matches!(error, RpcError::Deadline(_)) {
                        return Err(error);
                    }
                }
                continue;
            }
            if !(error.is_unprocessed() || is_repeatable && error.is_temporary()) {
                return Err(error);
            }
            let text = error.to_string();
            if errors.borrow().last() != Some(&text) {
                errors.borrow_mut().push(text);
            }
            backoff.wait().await;
        }
    }

    async fn exchange(&self, method: Method, message: &[u8]) -> Result<Bytes, RpcError> {
        let mut stream = self.open_stream(method, &[]).await.inspect_err(|error| self.note_error(error))?;
        let endpoint = self.0.current.get();
        let answer = async {
            stream.send(message, true).await?;
            let answer = stream.next().await?;
            // The status of the call follows after the answer.
            while answer.is_some() && !method.is_client_streaming() && stream.next().await?.is_some() {}
            answer.ok_or_else(|| RpcError::unexpected_answer("the call ended without an answer"))
        };
        let answer = answer.await;
        if answer.as_ref().is_err_and(RpcError::is_temporary) {
            self.use_next_endpoint(endpoint);
        }
        answer
    }

    /// Begins a call, at the endpoint in use or at the next one that can be reached.
    pub async fn open_stream(&self, method: Method, metadata: &[(&'static str, &str)]) -> Result<GrpcStream, RpcError> {
        let token = self.0.token.borrow().clone();
        let token = token.as_deref().filter(|_| method != Method::Authenticate).map(|token| ("token", token));
        let metadata: Vec<_> = metadata.iter().copied().chain(token).collect();
        let connected = self.0.channel.borrow().clone();
        if let Some(channel) = connected
            && let Ok(stream) = channel.begin(method.path(), &metadata).await
        {
            self.print_call(method);
            return Ok(stream);
        }
        let channel = self.connect().await?;
        self.print_call(method);
        channel.begin(method.path(), &metadata).await
    }

    /// Prints a call and its endpoint with `--debug`.
    fn print_call(&self, method: Method) {
        if self.0.settings.debug {
            let name = &self.0.settings.endpoints[self.0.current.get()].name;
            output::eprintln(&format!("{} at {name}", method.path()));
        }
    }

    /// Prepares another attempt after an error of a stream: at another endpoint, or with a new login.
    ///
    /// # Errors
    /// The error itself, if another attempt can't succeed.
    pub async fn recover(&self, error: RpcError, backoff: &mut Backoff) -> Result<(), RpcError> {
        let is_login_over = error.is_token_error() && self.0.token.borrow().is_some();
        if !(is_login_over || error.is_temporary()) {
            return Err(error);
        }
        self.note_error(&error);
        backoff.wait().await;
        if is_login_over { self.log_in().await } else { Ok(()) }
    }

    /// If the error may be temporary, the next call goes to the next endpoint.
    pub fn note_error(&self, error: &RpcError) {
        if error.is_temporary() && self.0.channel.borrow().is_some() {
            self.use_next_endpoint(self.0.current.get());
        }
    }

    /// Switches to the endpoint after `endpoint`, unless another call has switched away from `endpoint` already.
    fn use_next_endpoint(&self, endpoint: usize) {
        if self.0.current.get() == endpoint {
            self.0.channel.take();
            self.0.current.set((endpoint + 1) % self.0.settings.endpoints.len());
        }
    }

    async fn connect(&self) -> Result<Channel, RpcError> {
        let settings = &self.0.settings;
        let (mut failures, first) = (Vec::new(), self.0.current.get());
        for step in 0..settings.endpoints.len() {
            let at = (first + step) % settings.endpoints.len();
            let endpoint = &settings.endpoints[at];
            match timeout(settings.dial_timeout, dial(endpoint, settings)).await {
                Ok(Ok(channel)) => {
                    self.0.current.set(at);
                    self.0.channel.replace(Some(channel.clone()));
                    return Ok(channel);
                }
                Ok(Err(error)) => failures.push(format!("{}: {error}", endpoint.name)),
                Err(_) => failures.push(format!("{}: no connection within {:?}", endpoint.name, settings.dial_timeout)),
            }
        }
        Err(RpcError::not_connected(failures.join("; ")))
    }
}

/// The result of `attempts`, or `errors` when the time limit has passed.
async fn with_limit(
    limit: Option<Duration>,
    attempts: impl Future<Output = Result<Bytes, RpcError>>,
    errors: &RefCell<Vec<String>>,
) -> Result<Bytes, RpcError> {
    match limit {
        None => attempts.await,
        Some(limit) => timeout(limit, attempts).await.unwrap_or_else(|_| Err(RpcError::Deadline(errors.take()))),
    }
}

async fn dial(endpoint: &GrpcEndpoint, settings: &RpcSettings) -> Result<Channel, RpcError> {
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
