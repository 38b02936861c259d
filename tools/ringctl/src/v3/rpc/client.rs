//! Sends calls to the endpoints of a cluster until one answers.
//!
//! - [`Members`] chooses the endpoint.
//! - Reads and other repeatable calls are tried until their time limit.
//! - Other calls aren't repeated if a server may have processed them.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringd_failover::Health;
use ringd_messages::v3::{AuthenticateRequest, AuthenticateResponse, Method, ResponseHeader, Retry};
use tokio::time::{sleep, timeout};

use super::channel::{GrpcStream, decode};
use super::dial::{GrpcEndpoint, RpcSettings};
use super::error::RpcError;
use super::members::{Connection, Members, NEEDS_LEADER};
use crate::output;

/// Pause between two attempts. It doubles each time, up to [`BACKOFF_MAX`].
const BACKOFF_FIRST: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// If an endpoint doesn't answer a small request in this time, the next one gets the request as well.
const NEXT_ENDPOINT_DELAY: Duration = Duration::from_secs(1);

/// A client for a cluster, with one connection. Clones share it.
#[derive(Clone)]
pub struct RpcClient(Rc<SharedClient>);

struct SharedClient {
    members: Rc<Members>,
    token: RefCell<Option<String>>,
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
        let token = RefCell::new(settings.token.clone());
        RpcClient(Rc::new(SharedClient { members: Members::new(settings), token }))
    }

    pub fn settings(&self) -> &RpcSettings {
        &self.0.members.settings
    }

    /// A client for other endpoints, with the same settings and login, and its own connection.
    #[must_use]
    pub fn with_endpoints(&self, endpoints: Vec<GrpcEndpoint>) -> RpcClient {
        RpcClient::new(RpcSettings { endpoints, ..self.settings().clone() }).with_token_of(self)
    }

    /// A client for an endpoint that a member has published. If one of this client's endpoints is secure and `endpoint`
    /// isn't, the new client has no login and no token, so that neither is sent in plain text.
    #[must_use]
    pub fn at_published(&self, endpoint: GrpcEndpoint) -> RpcClient {
        let settings = self.settings();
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
        let settings = RpcSettings { call_timeout, ..self.settings().clone() };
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
        let limit = Some(self.settings().call_timeout);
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
        let Some((name, password)) = self.settings().login.clone() else { return Ok(()) };
        // Until there is a new token, other calls use the old one.
        let token = match send(&AuthenticateRequest { name, password }).await {
            Ok(response) => Some(response.token),
            Err(error) if error.has_message("authentication is not enabled") => None,
            Err(error) => return Err(error),
        };
        self.0.token.replace(token);
        Ok(())
    }

    /// Sends a call with one answer.
    pub async fn call<A: Message + Default>(&self, method: Method, request: &impl Message) -> Result<A, RpcError> {
        self.call_with(method, request, method.retry() == Retry::Always).await
    }

    /// Like [`RpcClient::call`], but fails as soon as no endpoint can be reached, or one has failed.
    pub async fn call_once<A: Message + Default>(&self, method: Method, request: &impl Message) -> Result<A, RpcError> {
        let (message, limit) = (request.encode_to_vec(), Some(self.settings().call_timeout));
        decode(with_limit(limit, self.exchange(method, &message, false), &RefCell::default()).await?)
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
                if running.len() <= self.settings().endpoints.len() {
                    running.push(Box::pin(self.attempt(method, &message, true, &errors)));
                }
                let first = poll_fn(|context| {
                    let mut outcomes = running.iter_mut().map(|attempt| attempt.as_mut().poll(context));
                    outcomes.find(Poll::is_ready).unwrap_or(Poll::Pending)
                });
                match timeout(NEXT_ENDPOINT_DELAY, first).await {
                    Ok(outcome) => return outcome,
                    Err(_) => self.leave_member(Health::Silent),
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
        let limit = Some(self.settings().call_timeout);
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
            let error = match self.exchange(method, message, is_repeatable).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if error.is_token_error() && !has_new_login && self.settings().login.is_some() {
                has_new_login = true;
                // A cluster without a leader issues no tokens. The caller can limit the time for this loop.
                while let Err(error) = Box::pin(self.log_in()).await {
                    if !matches!(error, RpcError::Deadline(_)) {
                        return Err(error);
                    }
                }
                continue;
            }
            let is_for_another_member = error.is_no_leader() && self.0.members.has_choice();
            if !(error.is_unprocessed() || is_for_another_member || is_repeatable && error.is_temporary()) {
                return Err(error);
            }
            let text = error.to_string();
            if errors.borrow().last() != Some(&text) {
                errors.borrow_mut().push(text);
            }
            backoff.wait().await;
        }
    }

    /// Sends a call once. If it `can_move`, it fails when the client leaves the member.
    async fn exchange(&self, method: Method, message: &[u8], can_move: bool) -> Result<Bytes, RpcError> {
        // A member that has lost its leader then rejects the call, which can therefore go to another one. If no member has a
        // leader, calls that may work without one get their chance.
        let members = &self.0.members;
        let metadata = |connection: &Connection| {
            let is_wanted =
                members.has_choice() && (members.is_serving(connection) || method.retry() == Retry::IfNoLeader);
            if is_wanted { NEEDS_LEADER } else { &[] }
        };
        let begun = self.begin(method, metadata, can_move).await;
        let (connection, mut stream) = begun.inspect_err(|error| self.note_error(error))?;

        let response = async {
            stream.send(message, true).await?;
            let response = stream.next().await?;
            // The status of the call follows after the answer.
            while response.is_some() && !method.is_client_streaming() && stream.next().await?.is_some() {}
            response.ok_or_else(|| RpcError::unexpected_response("the call ended without an answer"))
        };
        let response = response.await;
        if let Some(health) = response.as_ref().err().and_then(RpcError::health) {
            members.failed(&connection, health);
        }
        response
    }

    /// Begins a call at the best member. Except for a snapshot, the call fails with a temporary error when the client leaves
    /// the member.
    pub async fn open_stream(&self, method: Method, metadata: &[(&'static str, &str)]) -> Result<GrpcStream, RpcError> {
        Ok(self.begin(method, |_| metadata, method != Method::Snapshot).await?.1)
    }

    async fn begin<'a>(
        &self,
        method: Method,
        metadata: impl Fn(&Connection) -> &'a [(&'static str, &'a str)],
        can_move: bool,
    ) -> Result<(Connection, GrpcStream), RpcError> {
        let token = self.token().filter(|_| method != Method::Authenticate);
        let begin_on = async |connection: Connection| {
            let token = token.as_deref().map(|token| ("token", token));
            let metadata: Vec<_> = metadata(&connection).iter().copied().chain(token).collect();
            let stream = connection.channel.begin(method.path(), &metadata, can_move).await?;
            if self.settings().debug {
                let name = &self.settings().endpoints[connection.endpoint].name;
                output::eprintln(&format!("{} at {name}", method.path()));
            }
            Ok::<_, RpcError>((connection, stream))
        };

        if let Some(connection) = self.0.members.in_use()
            && let Ok(begun) = begin_on(connection).await
        {
            return Ok(begun);
        }
        begin_on(self.0.members.connect().await?).await
    }

    /// The endpoint to which the client is connected.
    pub fn endpoint_in_use(&self) -> Option<&GrpcEndpoint> {
        self.0.members.in_use().map(|connection| &self.settings().endpoints[connection.endpoint])
    }

    /// Returns the endpoint for the next call, and its health. This takes at most the time limit of a call.
    pub async fn check(&self) -> Result<(&GrpcEndpoint, Health), RpcError> {
        let connection = match self.0.members.in_use() {
            Some(connection) => connection,
            None => self.0.members.connect().await?,
        };
        let health = connection.check(self.settings().call_timeout).await;
        Ok((&self.settings().endpoints[connection.endpoint], health))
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

    /// If the error may be temporary, the next call prefers another endpoint.
    pub fn note_error(&self, error: &RpcError) {
        if let Some(health) = error.health() {
            self.leave_member(health);
        }
    }

    fn leave_member(&self, health: Health) {
        if let Some(connection) = self.0.members.in_use() {
            self.0.members.failed(&connection, health);
        }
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
