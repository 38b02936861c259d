//! Sends each call to the endpoints of a cluster in turn until one answers. Contains the calls of the keys API. The modules
//! `members`, `auth` and `history` add the calls of other APIs to [`Client`].
//!
//! - Endpoints are tried in order, beginning with the one that answered last.
//! - Deletions of keys, in-order writes and conditional writes aren't sent to another endpoint if a server may have
//!   received them. The exception is a write whose only condition is that the key already has the new value.
//! - If one of the given endpoints uses TLS or a Unix socket, the password and the token are only sent to such
//!   endpoints.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::deep::{self, DEPTH_MAX, GO_DEPTH_MAX};
use crate::encode::{clean_path, encode_form, escape_path};
use crate::endpoint::Endpoint;
use crate::error::{ApiError, ClientError, Failure, Said};
use crate::http::{ExchangeError, HttpAnswer, HttpConnection, PartReader, TimeLimits};
use crate::tls::Tls;
use crate::types::Response;

/// Identifies the program, because ringd can log which program sent a write.
const AGENT: &str = concat!("User-Agent: ringctl/", env!("CARGO_PKG_VERSION"), "\r\n");

/// The login of the v3 API.
pub(crate) const AUTHENTICATE: &str = "/v3/auth/authenticate";

/// Time limit for connecting if no request timeout is set. The system's own limit is about two minutes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of redirects after a call to one endpoint, like in etcd's client.
const REDIRECTS_MAX: usize = 10;

#[derive(Clone, Debug)]
pub struct Options {
    /// Time limit for connecting to one address, for each step of a TLS handshake, and for each system call that sends
    /// a request or receives the head of an answer. For watches and searches in the history, it only limits connecting
    /// and the handshake. Zero: 30 seconds for these two, and otherwise only `total_timeout`.
    pub request_timeout: Duration,
    /// Time limit for one call with all its attempts. Watches and searches in the history have no limit.
    pub total_timeout: Option<Duration>,
    /// `user:password`, sent as HTTP Basic authentication.
    pub credentials: Option<String>,
    /// The certificates for `https` endpoints.
    pub tls: Tls,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            request_timeout: Duration::from_secs(2),
            total_timeout: Some(Duration::from_secs(5)),
            credentials: None,
            tls: Tls::default(),
        }
    }
}

/// The condition for a write or a deletion.
#[derive(Clone, Debug, Default)]
pub struct Condition {
    /// The current value. Empty: any value.
    pub value: String,
    /// The current `modifiedIndex`. 0: any index.
    pub index: u64,
    /// Whether the key must exist or must not exist. `None`: either. Deletions ignore this condition.
    pub exists: Option<bool>,
}

#[derive(Clone, Debug, Default)]
pub struct SetOptions {
    pub condition: Condition,
    /// In seconds.
    pub ttl: Option<u64>,
    pub dir: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct GetOptions {
    pub recursive: bool,
    pub sorted: bool,
    pub quorum: bool,
}

/// A request that can be sent to any endpoint.
pub(crate) struct ApiCall<'a> {
    pub method: &'a str,
    /// Path and query, escaped.
    pub target: String,
    /// Media type and content.
    pub body: Option<(&'a str, String)>,
    /// Whether the request may be sent again although a server may have processed it.
    pub repeatable: bool,
    /// Whether the server may take any time to answer, so that the call has no time limit.
    pub waits: bool,
    /// Whether the request has the password, if there is one.
    pub has_basic_auth: bool,
    /// Receives the body of a successful answer in parts. After the first part, the request isn't repeated.
    pub reader: Option<&'a PartReader<'a>>,
}

impl ApiCall<'_> {
    pub fn get(target: &str) -> ApiCall<'static> {
        ApiCall {
            method: "GET",
            target: target.to_owned(),
            body: None,
            repeatable: true,
            waits: false,
            has_basic_auth: true,
            reader: None,
        }
    }

    fn may_repeat(&self) -> bool {
        self.repeatable && !self.reader.is_some_and(|reader| reader.is_used.get())
    }
}

/// Receives each request as a `curl` command line before it is sent, except those of [`Client::fetch`] and
/// [`Client::health`].
pub type Trace = Box<dyn FnMut(&str) + Send>;

pub struct Client {
    endpoints: Vec<Endpoint>,
    /// Index of the endpoint that answered last.
    current: usize,
    pub(crate) options: Options,
    /// Whether one of the original endpoints uses TLS or a Unix socket.
    secure: bool,
    depth_max: usize,
    /// See [`Client::prepare_sockets`].
    prepare_socket: fn(&TcpStream),
    connection: Option<HttpConnection>,
    trace: Option<Trace>,
    /// See [`Client::set_token`].
    pub(crate) token: Option<String>,
}

impl Client {
    /// A client for the cluster at `endpoints`. It connects with the first call.
    pub fn new(endpoints: Vec<Endpoint>, options: Options) -> Client {
        let secure = endpoints.iter().any(Endpoint::is_secure);
        Client {
            endpoints,
            current: 0,
            options,
            secure,
            depth_max: DEPTH_MAX,
            prepare_socket: |_| {},
            connection: None,
            trace: None,
            token: None,
        }
    }

    /// Another client for the same cluster, with the same settings and its own connection, but without the trace.
    #[must_use]
    pub fn sibling(&self) -> Client {
        let (endpoints, options, token) = (self.endpoints.clone(), self.options.clone(), self.token.clone());
        let Client { current, secure, depth_max, prepare_socket, .. } = *self;
        Client { endpoints, current, options, secure, depth_max, prepare_socket, connection: None, trace: None, token }
    }

    /// A client for another cluster with the same settings, but without the token and the trace. If one of the original
    /// endpoints of this client is secure, the new one also sends the password only to secure endpoints.
    #[must_use]
    pub fn sibling_at(&self, endpoints: Vec<Endpoint>) -> Client {
        let client = Client::new(endpoints, self.options.clone());
        let secure = self.secure || client.secure;
        Client { secure, depth_max: self.depth_max, prepare_socket: self.prepare_socket, ..client }
    }

    /// Calls `prepare` with each new TCP socket, to change its settings. A watch has no time limit, so it needs keepalive to
    /// notice that the host of the server has disappeared. The standard library can't enable keepalive.
    pub fn prepare_sockets(&mut self, prepare: fn(&TcpStream)) {
        self.prepare_socket = prepare;
    }

    pub fn set_total_timeout(&mut self, timeout: Option<Duration>) {
        self.options.total_timeout = timeout;
    }

    /// Accepts answers with as many nested levels as Go's decoder accepts. The calling thread, and each thread that
    /// walks through the answer, then needs a stack of [`deep::DEEP_STACK_BYTES`].
    pub fn accept_deep_trees(&mut self) {
        self.depth_max = GO_DEPTH_MAX;
    }

    pub fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    /// The endpoint that answered last, or else the first one.
    pub fn endpoint_in_use(&self) -> Option<&Endpoint> {
        self.endpoints.get(self.current)
    }

    /// A [sibling](Client::sibling) that only uses `endpoint`.
    pub(crate) fn only_at(&self, endpoint: &Endpoint) -> Client {
        Client { endpoints: vec![endpoint.clone()], current: 0, ..self.sibling() }
    }

    pub fn set_trace(&mut self, trace: Trace) {
        self.trace = Some(trace);
    }

    /// Replaces the endpoints with the client URLs of all members, and keeps the endpoint that answered. Omits URLs to
    /// which the password or token may not be sent. If that leaves no URL, the endpoints stay as they are.
    pub fn sync(&mut self) -> Result<(), ClientError> {
        let urls = self.members()?.into_iter().flat_map(|m| m.client_urls);
        // URLs that can't be parsed are skipped. The remaining ones are sufficient.
        let endpoints: Vec<Endpoint> = urls.filter_map(|u| u.parse().ok()).collect();
        if endpoints.is_empty() {
            return Err(ClientError::NoEndpoints);
        }
        let mut endpoints: Vec<Endpoint> = endpoints.into_iter().filter(|e| self.may_have_password(e)).collect();
        if endpoints.is_empty() {
            return Ok(());
        }
        // The endpoint that answered stays, because it may be a published port or a load balancer, and the URLs of the
        // members may only work inside their own network.
        let used = self.endpoints.swap_remove(self.current);
        self.current = endpoints.iter().position(|endpoint| *endpoint == used).unwrap_or_else(|| {
            endpoints.push(used);
            endpoints.len() - 1
        });
        self.endpoints = endpoints;
        Ok(())
    }

    pub fn get(&mut self, key: impl AsRef<[u8]>, options: GetOptions) -> Result<Response, ClientError> {
        let GetOptions { recursive, sorted, quorum } = options;
        let query = [("quorum", quorum), ("recursive", recursive), ("sorted", sorted)];
        let query = query.map(|(name, value)| (name, value.to_string()));
        self.keys("GET", key.as_ref(), &query, None, true)
    }

    /// Writes `value`, or creates or updates a directory.
    pub fn set(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: &SetOptions,
    ) -> Result<Response, ClientError> {
        let Condition { value: prev_value, index, exists } = &options.condition;
        let mut query = Vec::new();
        if options.dir {
            query.push(("dir", "true".to_owned()));
        }
        query.extend(exists.map(|e| ("prevExist", e.to_string())));
        if *index != 0 {
            query.push(("prevIndex", index.to_string()));
        }
        if !prev_value.is_empty() {
            query.push(("prevValue", prev_value.clone()));
        }
        // Replacing a value with itself renews a lock. This write can be repeated, because it leaves the expected value.
        let renews = prev_value.as_bytes() == value.as_ref();
        let repeatable = (prev_value.is_empty() || renews) && *index == 0 && exists.is_none();
        self.keys("PUT", key.as_ref(), &query, Some(form(value.as_ref(), options)), repeatable)
    }

    /// Creates a key below the directory `key`, named after the index of its creation.
    pub fn create_in_order(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Option<u64>,
    ) -> Result<Response, ClientError> {
        let options = SetOptions { ttl, ..SetOptions::default() };
        self.keys("POST", key.as_ref(), &[], Some(form(value.as_ref(), &options)), false)
    }

    pub fn delete(
        &mut self,
        key: impl AsRef<[u8]>,
        condition: &Condition,
        dir: bool,
        recursive: bool,
    ) -> Result<Response, ClientError> {
        let mut query = Vec::new();
        if dir {
            query.push(("dir", "true".to_owned()));
        }
        if condition.index != 0 {
            query.push(("prevIndex", condition.index.to_string()));
        }
        if !condition.value.is_empty() {
            query.push(("prevValue", condition.value.clone()));
        }
        if recursive {
            query.push(("recursive", "true".to_owned()));
        }
        self.keys("DELETE", key.as_ref(), &query, None, false)
    }

    /// Watches `key` for changes after index `after` (0: from now on).
    pub fn watch(&mut self, key: impl AsRef<[u8]>, after: u64, recursive: bool) -> Watch<'_> {
        let next = if after == 0 { 0 } else { after.saturating_add(1) };
        Watch { client: self, key: key.as_ref().to_owned(), recursive, next }
    }

    fn keys(
        &mut self,
        method: &str,
        key: &[u8],
        query: &[(&str, String)],
        form: Option<String>,
        repeatable: bool,
    ) -> Result<Response, ClientError> {
        let body = form.map(|form| ("application/x-www-form-urlencoded", form));
        let call = ApiCall { method, body, repeatable, ..ApiCall::get(&target(key, query)) };
        let answer = self.call(&call)?;
        self.parse_keys_answer(&answer)
    }

    fn has_login(&self) -> bool {
        self.options.credentials.is_some() || self.token.is_some()
    }

    /// Whether the password or token, if there is one, may be sent to `endpoint`. If one of the original endpoints is secure,
    /// only secure endpoints get the password.
    fn may_have_password(&self, endpoint: &Endpoint) -> bool {
        !self.has_login() || endpoint.is_secure() || !self.secure
    }

    /// Sends `call` to the endpoints in turn, until one answers.
    pub(crate) fn call(&mut self, call: &ApiCall<'_>) -> Result<HttpAnswer, ClientError> {
        let deadline = self.options.total_timeout.filter(|_| !call.waits).map(|t| Instant::now() + t);
        let per_step = self.request_timeout().filter(|_| !call.waits);
        let limits = TimeLimits { per_step, deadline };
        if self.endpoints.is_empty() {
            return Err(ClientError::NoEndpoints);
        }
        let mut failures = Vec::new();
        for step in 0..self.endpoints.len() {
            let index = (self.current + step) % self.endpoints.len();
            let endpoint = self.endpoints[index].clone();
            match self.attempt(&endpoint, call, limits) {
                Ok(answer) if answer.status >= 500 => {
                    failures.push(Failure::Server(Said::from(&answer)));
                    if !call.may_repeat() {
                        break;
                    }
                }
                Ok(answer) => {
                    self.current = index;
                    return Ok(answer);
                }
                Err(ExchangeError::DeadlinePassed) => return Err(ClientError::Deadline(failures)),
                Err(ExchangeError::Failed { failure, may_have_acted }) => {
                    failures.push(failure);
                    if may_have_acted && !call.may_repeat() {
                        break;
                    }
                }
            }
        }
        Err(ClientError::Unavailable(failures))
    }

    fn request_timeout(&self) -> Option<Duration> {
        Some(self.options.request_timeout).filter(|timeout| !timeout.is_zero())
    }

    fn open(&self, endpoint: &Endpoint, limits: TimeLimits) -> Result<HttpConnection, ExchangeError> {
        let timeout = self.request_timeout().unwrap_or(CONNECT_TIMEOUT);
        HttpConnection::open(endpoint, &self.options.tls, self.prepare_socket, timeout, limits)
    }

    /// Sends one GET request to `endpoint` only, without credentials. Returns the answer with any status.
    ///
    /// # Errors
    /// The connection failed, or the answer is invalid.
    pub(crate) fn ask_one(&mut self, endpoint: &Endpoint, path: &str) -> Result<HttpAnswer, Failure> {
        let deadline = self.options.total_timeout.map(|timeout| Instant::now() + timeout);
        let limits = TimeLimits { per_step: self.request_timeout(), deadline };
        let (base, host) = (endpoint.base(), endpoint.authority());
        let request = format!("GET {base}{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        let exchanged = self
            .open(endpoint, limits)
            .and_then(|mut connection| connection.exchange(request.as_bytes(), None, limits));
        match exchanged {
            Ok((answer, _)) => Ok(answer),
            Err(ExchangeError::Failed { failure, .. }) => Err(failure),
            Err(ExchangeError::DeadlinePassed) => Err(Failure::HeaderTimeout { endpoint: endpoint.to_string() }),
        }
    }

    /// Sends one GET request for `path` to `endpoint` only, without credentials. Returns the status and the body.
    ///
    /// # Errors
    /// The connection failed, or the answer is invalid.
    pub fn fetch(&mut self, endpoint: &Endpoint, path: &str) -> Result<(u16, Vec<u8>), Failure> {
        self.ask_one(endpoint, path).map(|answer| (answer.status, answer.body))
    }

    /// The page `path` of `endpoint`. The login is only sent if the server asks for one.
    pub fn fetch_with_login(&mut self, endpoint: &Endpoint, path: &str) -> Option<Vec<u8>> {
        let mut answer = self.ask_one(endpoint, path).ok()?;
        if answer.status == 401 && self.has_login() {
            answer = self.only_at(endpoint).call(&ApiCall::get(path)).ok()?;
        }
        (answer.status == 200).then_some(answer.body)
    }

    /// Sends a call to one endpoint and follows redirects.
    fn attempt(
        &mut self,
        endpoint: &Endpoint,
        call: &ApiCall<'_>,
        limits: TimeLimits,
    ) -> Result<HttpAnswer, ExchangeError> {
        if !self.may_have_password(endpoint) {
            return Err(password_withheld(endpoint, "without TLS, which other endpoints have"));
        }
        let (mut current, mut target) = (endpoint.clone(), format!("{}{}", endpoint.base(), call.target));
        for _ in 0..=REDIRECTS_MAX {
            let answer = self.exchange(&current, &target, call, limits)?;
            if answer.status / 100 != 3 {
                return Ok(answer);
            }
            let location = answer.location.ok_or_else(|| invalid_redirect(&current, "location header not set"))?;
            let (next, path) = redirect_target(&current, &location)?;
            if self.has_login() {
                if current.is_secure() && !next.is_secure() {
                    return Err(password_withheld(&next, "without TLS after a redirect"));
                }
                if current.host != next.host {
                    return Err(password_withheld(&next, "to another host after a redirect"));
                }
            }
            (current, target) = (next, path);
        }
        Err(invalid_redirect(&current, "client: too many redirects"))
    }

    /// Sends one request, on the kept-alive connection if it leads to `endpoint`.
    fn exchange(
        &mut self,
        endpoint: &Endpoint,
        target: &str,
        call: &ApiCall<'_>,
        limits: TimeLimits,
    ) -> Result<HttpAnswer, ExchangeError> {
        let request = self.request(endpoint, target, call);
        if let Some(trace) = &mut self.trace {
            // The body of a login has the password.
            let body = call.body.as_ref().filter(|_| call.target != AUTHENTICATE);
            let body = body.map_or_else(String::new, |(_, body)| format!(" -d {body:?}"));
            let origin = endpoint.to_string();
            let origin = origin.strip_suffix(endpoint.base()).unwrap_or(&origin);
            trace(&format!("curl -X {} {origin}{target}{body}", call.method));
        }
        loop {
            let kept = self.connection.take().filter(|c| c.endpoint() == endpoint);
            let mut connection = match kept {
                Some(connection) => connection,
                None => self.open(endpoint, limits)?,
            };
            let reused = connection.reused();
            match connection.exchange(&request, call.reader, limits) {
                Ok((answer, keeps)) => {
                    self.connection = Some(connection).filter(|_| keeps);
                    return Ok(answer);
                }
                // The server may have closed the connection while it was idle. Try again on a new one.
                Err(ExchangeError::Failed { failure: Failure::Broken { .. } | Failure::Lost { .. }, .. })
                    if reused && call.may_repeat() => {}
                Err(trouble) => return Err(trouble),
            }
        }
    }

    fn request(&self, endpoint: &Endpoint, target: &str, call: &ApiCall<'_>) -> Vec<u8> {
        let mut head = format!("{} {target} HTTP/1.1\r\nHost: {}\r\n{AGENT}", call.method, endpoint.authority());
        if let Some(credentials) = self.options.credentials.as_ref().filter(|_| call.has_basic_auth) {
            head.push_str(&format!("Authorization: Basic {}\r\n", STANDARD.encode(credentials)));
        }
        if let Some(token) = &self.token {
            head.push_str(&format!("Grpc-Metadata-Token: {token}\r\n"));
        }
        if let Some((kind, body)) = &call.body {
            head.push_str(&format!("Content-Type: {kind}\r\nContent-Length: {}\r\n", body.len()));
        }
        head.push_str("\r\n");
        let mut bytes = head.into_bytes();
        if let Some((_, body)) = &call.body {
            bytes.extend_from_slice(body.as_bytes());
        }
        bytes
    }

    fn parse_keys_answer(&self, answer: &HttpAnswer) -> Result<Response, ClientError> {
        if matches!(answer.status, 200 | 201) {
            if answer.body.is_empty() {
                return Err(ClientError::EmptyBody);
            }
            let read = deep::read(&answer.body, self.depth_max);
            let mut response: Response = read.map_err(|_| ClientError::InvalidJson(answer.into()))?;
            response.index = answer.etcd_index;
            return Ok(response);
        }
        match serde_json::from_slice::<ApiError>(&answer.body) {
            Ok(error) if error.error_code != 0 || !error.message.is_empty() => Err(ClientError::Api(error)),
            Ok(_) => Err(ClientError::UnexpectedStatus(answer.into())),
            Err(_) => Err(ClientError::InvalidJson(answer.into())),
        }
    }
}

fn invalid_redirect(endpoint: &Endpoint, why: &str) -> ExchangeError {
    let failure = Failure::Broken { endpoint: endpoint.to_string(), why: why.to_owned() };
    ExchangeError::Failed { failure, may_have_acted: false }
}

fn password_withheld(endpoint: &Endpoint, how: &'static str) -> ExchangeError {
    ExchangeError::Failed { failure: Failure::Withheld { endpoint: endpoint.to_string(), how }, may_have_acted: false }
}

/// The endpoint and the path in a `Location` header of `sender`.
fn redirect_target(sender: &Endpoint, location: &str) -> Result<(Endpoint, String), ExchangeError> {
    let invalid = || invalid_redirect(sender, &format!("location header not valid URL: {}", location.escape_debug()));
    if !location.bytes().all(|b| b.is_ascii_graphic()) {
        return Err(invalid());
    }
    if location.starts_with('/') && !location.starts_with("//") {
        return Ok((sender.clone(), location.to_owned()));
    }
    let (scheme, rest) = location.split_once("://").ok_or_else(invalid)?;
    let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let next = format!("{scheme}://{host}").parse().map_err(|_| invalid())?;
    Ok((next, if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }))
}

/// The events of a key or a directory.
pub struct Watch<'a> {
    client: &'a mut Client,
    key: Vec<u8>,
    recursive: bool,
    /// The `waitIndex` of the next request. 0: none, so that the server waits for a new event.
    next: u64,
}

impl Watch<'_> {
    /// Waits for the next event, without a time limit.
    ///
    /// # Errors
    /// [`ClientError::Api`] with code 401 if the server's event history begins after the requested index.
    pub fn next_event(&mut self) -> Result<Response, ClientError> {
        loop {
            let mut query = vec![("recursive", self.recursive.to_string()), ("wait", "true".to_owned())];
            if self.next != 0 {
                query.push(("waitIndex", self.next.to_string()));
            }
            let target = target(&self.key, &query);
            let call = ApiCall { waits: true, ..ApiCall::get(&target) };
            let answer = self.client.call(&call)?;
            if answer.status == 200 && answer.body.is_empty() {
                continue; // The server has a time limit for watches.
            }
            let response = self.client.parse_keys_answer(&answer)?;
            self.next = response.node.as_ref().map_or(0, |n| n.modified_index).saturating_add(1);
            return Ok(response);
        }
    }
}

fn target(key: &[u8], query: &[(&str, String)]) -> String {
    let mut target = format!("/v2/keys{}", escape_path(clean_path(key)));
    if !query.is_empty() {
        target.push('?');
        target.push_str(&encode_form(query));
    }
    target
}

fn form(value: &[u8], options: &SetOptions) -> String {
    let mut pairs = Vec::new();
    pairs.extend(options.ttl.map(|ttl| ("ttl", ttl.to_string().into_bytes())));
    if !options.dir {
        pairs.push(("value", value.to_vec()));
    }
    encode_form(&pairs)
}
