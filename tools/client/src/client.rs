//! Sends each call to the endpoints of a cluster in turn until one answers. Contains the calls of the keys API. The modules
//! `members`, `auth` and `history` add the calls of other APIs to [`Client`].
//!
//! - Endpoints are tried in the order of [`ringd_failover`].
//! - A write isn't sent to another endpoint if a server may have applied it. The exception is a write whose only condition is
//!   that the key already has the new value.
//! - If one of the given endpoints uses TLS or a Unix socket, the password and the token are only sent to such
//!   endpoints.

use std::cell::RefCell;
use std::net::TcpStream;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_failover::{CHECK_INTERVAL, CHECK_LIMIT, CHECK_PATH, ChoiceLimits, Health, NO_LEADER, REFUSED, Roster};

use crate::deep::{self, DEPTH_MAX, GO_DEPTH_MAX};
use crate::encode::{clean_path, encode_form, escape_path};
use crate::endpoint::Endpoint;
use crate::error::{ApiError, ClientError, Failure, Said};
use crate::http::{ExchangeError, HttpConnection, HttpResponse, PartReader, TimeLimits};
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
/// etcd's error code for a watch whose index is no longer in the history.
const INDEX_CLEARED: u32 = 401;

/// The settings of a [`Client`].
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

/// The options of [`Client::set`].
#[derive(Clone, Debug, Default)]
pub struct SetOptions {
    pub condition: Condition,
    /// In seconds.
    pub ttl: Option<u64>,
    /// Whether the key is a directory, which has no value.
    pub dir: bool,
}

/// The options of [`Client::get`].
#[derive(Clone, Copy, Debug, Default)]
pub struct GetOptions {
    /// Whether a list includes the content of subdirectories.
    pub recursive: bool,
    /// Whether a list is sorted by key.
    pub sorted: bool,
    /// Whether the read sees all acknowledged writes. Otherwise a member that lags returns an older state.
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

/// A client for one cluster. The [documentation of the crate](crate) has an example.
pub struct Client {
    endpoints: Vec<Endpoint>,
    roster: Roster<Endpoint>,
    /// The origin of the times in `roster`.
    begun: Instant,
    /// When the next call must check the members. `None` without [`Client::check_members`].
    next_check: Option<Instant>,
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
            roster: Roster::new(endpoints.clone(), Duration::ZERO),
            endpoints,
            begun: Instant::now(),
            next_check: None,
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
    pub fn sibling(&self) -> Client {
        Client {
            endpoints: self.endpoints.clone(),
            roster: self.roster.clone(),
            options: self.options.clone(),
            connection: None,
            trace: None,
            token: self.token.clone(),
            ..*self
        }
    }

    /// A client for another cluster with the same settings, but without the token and the trace. If one of the original
    /// endpoints of this client is secure, the new one also sends the password only to secure endpoints.
    #[must_use]
    pub fn sibling_at(&self, endpoints: Vec<Endpoint>) -> Client {
        let client = Client::new(endpoints, self.options.clone());
        let secure = self.secure || client.secure;
        let next_check = self.next_check.map(|_| client.begun);
        Client { secure, next_check, depth_max: self.depth_max, prepare_socket: self.prepare_socket, ..client }
    }

    /// If there are several endpoints, asks for their `/health` before calls and during watches, and leaves a member that can't
    /// serve. Otherwise the client only leaves an endpoint after a failed call.
    pub fn check_members(&mut self) {
        self.next_check = Some(self.begun);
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
        self.roster.in_use()
    }

    /// A [sibling](Client::sibling) that only uses `endpoint`.
    pub(crate) fn only_at(&self, endpoint: &Endpoint) -> Client {
        let roster = Roster::new([endpoint.clone()], Duration::ZERO);
        Client { endpoints: vec![endpoint.clone()], roster, ..self.sibling() }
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
        let used = self.roster.in_use().expect("an endpoint has answered").clone();
        if !self.roster.is_serving(&used) {
            self.check_soon();
        }
        if !endpoints.contains(&used) {
            endpoints.push(used);
        }
        self.roster.replace(endpoints.clone());
        self.endpoints = endpoints;
        Ok(())
    }

    /// Reads a key, or lists a directory.
    ///
    /// # Errors
    /// [`ClientError::Api`] with code 100 if the key doesn't exist.
    pub fn get(&mut self, key: impl AsRef<[u8]>, options: GetOptions) -> Result<Response, ClientError> {
        let GetOptions { recursive, sorted, quorum } = options;
        let query = [("quorum", quorum), ("recursive", recursive), ("sorted", sorted)];
        let query = query.map(|(name, value)| (name, value.to_string()));
        self.keys("GET", key.as_ref(), &query, None, true)
    }

    /// Writes `value`, or creates or updates a directory.
    ///
    /// # Errors
    /// [`ClientError::Api`] if the condition fails: with code 100 if the key doesn't exist, 105 if it exists, and 101 if it has
    /// another value or index. After a timeout or a lost connection, the write may have been applied.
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
        let renews = !prev_value.is_empty() && prev_value.as_bytes() == value.as_ref();
        let repeatable = renews && *index == 0 && exists.is_none();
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

    /// Deletes a key if `condition` holds. With `dir`, the key may be an empty directory. With `recursive`, it may be any directory,
    /// whose content is deleted, too.
    ///
    /// # Errors
    /// [`ClientError::Api`] with code 100 if the key doesn't exist, and 101 if the condition fails. After a timeout or a lost
    /// connection, the key may have been deleted.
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
        Watch { client: self, key: key.as_ref().to_owned(), recursive, next, is_next_inferred: false }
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
        let response = self.call(&call)?;
        self.parse_keys_response(&response)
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
    pub(crate) fn call(&mut self, call: &ApiCall<'_>) -> Result<HttpResponse, ClientError> {
        let deadline = self.options.total_timeout.filter(|_| !call.waits).map(|t| Instant::now() + t);
        let per_step = self.request_timeout().filter(|_| !call.waits);
        self.choose_if_due();
        self.try_in_order(call, TimeLimits { per_step, deadline, should_leave: None }, |_| {})
    }

    /// Like [`Client::call`], for an answer that may take any time. A member that is paused, or still starts, would never give it, so the
    /// member must first answer a request with the usual time limits.
    pub(crate) fn call_long(&mut self, call: ApiCall<'_>) -> Result<HttpResponse, ClientError> {
        self.call(&ApiCall { method: "OPTIONS", ..ApiCall::get("/history") })?;
        self.call(&ApiCall { waits: true, ..call })
    }

    /// Like [`Client::call`] for a watch. The answer is empty if the client has left the member.
    fn call_watch(&mut self, call: &ApiCall<'_>) -> Result<HttpResponse, ClientError> {
        if self.next_check.is_none() || !self.roster.has_choice() {
            return self.call(call);
        }
        self.choose_if_due();

        // The connection of this client is occupied by the watch.
        let checker = RefCell::new(self.sibling());
        let watched = RefCell::new(None);
        let should_leave = || watched.borrow().as_ref().is_some_and(|at| checker.borrow_mut().finds_better_than(at));
        let limits = TimeLimits { should_leave: Some(&should_leave), ..TimeLimits::default() };
        let response = self.try_in_order(call, limits, |endpoint| drop(watched.replace(Some(endpoint.clone()))))?;
        if response.body.is_empty() {
            self.check_soon();
        }
        Ok(response)
    }

    /// Sends `call` to one endpoint after the other. `announce` is called before each attempt.
    fn try_in_order(
        &mut self,
        call: &ApiCall<'_>,
        limits: TimeLimits<'_>,
        announce: impl Fn(&Endpoint),
    ) -> Result<HttpResponse, ClientError> {
        if self.endpoints.is_empty() {
            return Err(ClientError::NoEndpoints);
        }

        let (mut failures, mut of_etcd) = (Vec::new(), None);
        for endpoint in self.roster.order(self.begun.elapsed()) {
            announce(&endpoint);
            let (failure, health, may_have_acted) = match self.attempt(&endpoint, call, limits) {
                Ok(response) if response.status >= 500 => {
                    let said = Said::from(&response);
                    let may_have_acted = !(said.reason.contains(NO_LEADER) || said.reason.contains(REFUSED));
                    (Failure::Server(said), Health::Unavailable, may_have_acted)
                }
                // In a trial, another member may run ringd.
                Ok(response) if response.is_unknown_to_etcd() => {
                    of_etcd.get_or_insert(response);
                    continue;
                }
                Ok(response) => {
                    self.roster.use_member(&endpoint);
                    // Without checks, nothing else would end a failure.
                    if self.next_check.is_none() {
                        self.report(&endpoint, Health::Serving);
                    }
                    return Ok(response);
                }
                Err(ExchangeError::DeadlinePassed) => {
                    self.report(&endpoint, Health::Silent);
                    return of_etcd.filter(|_| call.may_repeat()).ok_or(ClientError::Deadline(failures));
                }
                Err(ExchangeError::Failed { failure, may_have_acted }) => {
                    (failure, Health::Unreachable, may_have_acted)
                }
            };

            self.report(&endpoint, health);
            failures.push(failure);
            if may_have_acted && !call.may_repeat() {
                return Err(ClientError::Unavailable(failures));
            }
        }
        of_etcd.ok_or(ClientError::Unavailable(failures))
    }

    fn report(&mut self, endpoint: &Endpoint, health: Health) {
        self.roster.report(endpoint, health, self.begun.elapsed());
    }

    /// Lets the next call check the members, if checks are enabled.
    fn check_soon(&mut self) {
        self.next_check = self.next_check.map(|_| self.begun);
    }

    fn choose_if_due(&mut self) {
        if self.roster.has_choice() && self.next_check.is_some_and(|due| due <= Instant::now()) {
            self.choose();
            self.next_check = Some(Instant::now() + CHECK_INTERVAL);
        }
    }

    /// Checks members until one serves, and uses and returns that one.
    fn choose(&mut self) -> Option<Endpoint> {
        let connect_timeout = self.request_timeout().unwrap_or(CONNECT_TIMEOUT);
        let limits = ChoiceLimits::new(connect_timeout, self.options.total_timeout.unwrap_or(Duration::MAX));
        let began = Instant::now();
        let mut order = self.roster.order(self.begun.elapsed());
        order.retain(|endpoint| self.may_have_password(endpoint));

        let first = order.first()?.clone();
        let health = self.check(&first, began + limits.first);
        self.report(&first, health);
        if health == Health::Serving {
            self.roster.use_member(&first);
            return Some(first);
        }

        // A silent member may only be slow, so it is checked again.
        let (deadline, (sender, results)) = (began + limits.all, mpsc::channel());
        for endpoint in order.into_iter().skip(usize::from(health != Health::Silent)) {
            self.report(&endpoint, Health::Silent);
            let (mut checker, sender) = (self.sibling(), sender.clone());
            // Without a thread, the member remains silent.
            thread::Builder::new().spawn(move || sender.send((checker.check(&endpoint, deadline), endpoint)).ok()).ok();
        }
        drop(sender);
        while let Ok((health, endpoint)) = results.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            self.report(&endpoint, health);
            if health == Health::Serving {
                self.roster.use_member(&endpoint);
                return Some(endpoint);
            }
        }
        None
    }

    /// Whether the member at `endpoint` can't serve, and another one can.
    fn finds_better_than(&mut self, endpoint: &Endpoint) -> bool {
        let health = self.check(endpoint, Instant::now() + CHECK_LIMIT);
        self.report(endpoint, health);
        health != Health::Serving && self.choose().is_some_and(|chosen| chosen != *endpoint)
    }

    /// Asks a member whether it can serve, without credentials. The next call can use the same connection.
    fn check(&mut self, endpoint: &Endpoint, deadline: Instant) -> Health {
        let limits = TimeLimits { deadline: Some(deadline), ..TimeLimits::default() };
        let (base, host) = (endpoint.base(), endpoint.authority());
        let request = format!("GET {base}{CHECK_PATH} HTTP/1.1\r\nHost: {host}\r\n{AGENT}\r\n");
        let body = self.connect(endpoint, limits).and_then(|mut connection| {
            let (response, keeps) = connection.exchange(request.as_bytes(), None, limits)?;
            self.connection = keeps.then_some(connection);
            Ok(response.body)
        });
        match body {
            Ok(body) => Health::of_response(&body),
            Err(ExchangeError::DeadlinePassed) => Health::Silent,
            Err(ExchangeError::Failed { .. }) => Health::Unreachable,
        }
    }

    /// Takes the kept-alive connection if it leads to `endpoint` and is still open, or else opens a new one.
    fn connect(&mut self, endpoint: &Endpoint, limits: TimeLimits<'_>) -> Result<HttpConnection, ExchangeError> {
        match self.connection.take().filter(|kept| kept.endpoint() == endpoint && kept.is_open()) {
            Some(connection) => Ok(connection),
            None => self.open(endpoint, limits),
        }
    }

    fn request_timeout(&self) -> Option<Duration> {
        Some(self.options.request_timeout).filter(|timeout| !timeout.is_zero())
    }

    fn open(&self, endpoint: &Endpoint, limits: TimeLimits<'_>) -> Result<HttpConnection, ExchangeError> {
        let timeout = self.request_timeout().unwrap_or(CONNECT_TIMEOUT);
        HttpConnection::open(endpoint, &self.options.tls, self.prepare_socket, timeout, limits)
    }

    /// Sends one GET request to `endpoint` only, without credentials. Returns the answer with any status.
    ///
    /// # Errors
    /// The connection failed, or the answer is invalid.
    pub(crate) fn ask_one(&mut self, endpoint: &Endpoint, path: &str) -> Result<HttpResponse, Failure> {
        let deadline = self.options.total_timeout.map(|timeout| Instant::now() + timeout);
        let limits = TimeLimits { per_step: self.request_timeout(), deadline, should_leave: None };
        let (base, host) = (endpoint.base(), endpoint.authority());
        let request = format!("GET {base}{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        let exchanged = self
            .open(endpoint, limits)
            .and_then(|mut connection| connection.exchange(request.as_bytes(), None, limits));
        match exchanged {
            Ok((response, _)) => Ok(response),
            Err(ExchangeError::Failed { failure, .. }) => Err(failure),
            Err(ExchangeError::DeadlinePassed) => Err(Failure::HeaderTimeout { endpoint: endpoint.to_string() }),
        }
    }

    /// Sends one GET request for `path` to `endpoint` only, without credentials. Returns the status and the body.
    ///
    /// # Errors
    /// The connection failed, or the answer is invalid.
    pub fn fetch(&mut self, endpoint: &Endpoint, path: &str) -> Result<(u16, Vec<u8>), Failure> {
        self.ask_one(endpoint, path).map(|response| (response.status, response.body))
    }

    /// The page `path` of `endpoint`. The login is only sent if the server asks for one.
    pub fn fetch_with_login(&mut self, endpoint: &Endpoint, path: &str) -> Option<Vec<u8>> {
        let mut response = self.ask_one(endpoint, path).ok()?;
        if response.status == 401 && self.has_login() {
            response = self.only_at(endpoint).call(&ApiCall::get(path)).ok()?;
        }
        (response.status == 200).then_some(response.body)
    }

    /// Sends a call to one endpoint and follows redirects.
    fn attempt(
        &mut self,
        endpoint: &Endpoint,
        call: &ApiCall<'_>,
        limits: TimeLimits<'_>,
    ) -> Result<HttpResponse, ExchangeError> {
        if !self.may_have_password(endpoint) {
            return Err(password_withheld(endpoint, "without TLS, which other endpoints have"));
        }
        let (mut current, mut target) = (endpoint.clone(), format!("{}{}", endpoint.base(), call.target));
        for _ in 0..=REDIRECTS_MAX {
            let response = self.exchange(&current, &target, call, limits)?;
            if response.status / 100 != 3 {
                return Ok(response);
            }
            let location = response.location.ok_or_else(|| invalid_redirect(&current, "location header not set"))?;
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
        limits: TimeLimits<'_>,
    ) -> Result<HttpResponse, ExchangeError> {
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
            let mut connection = self.connect(endpoint, limits)?;
            let reused = connection.reused();
            match connection.exchange(&request, call.reader, limits) {
                Ok((response, keeps)) => {
                    self.connection = keeps.then_some(connection);
                    return Ok(response);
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

    fn parse_keys_response(&self, http: &HttpResponse) -> Result<Response, ClientError> {
        if matches!(http.status, 200 | 201) {
            if http.body.is_empty() {
                return Err(ClientError::EmptyBody);
            }
            let read = deep::read(&http.body, self.depth_max);
            let mut response: Response = read.map_err(|_| ClientError::InvalidJson(http.into()))?;
            response.index = http.etcd_index;
            return Ok(response);
        }
        match serde_json::from_slice::<ApiError>(&http.body) {
            Ok(error) if error.error_code != 0 || !error.message.is_empty() => Err(ClientError::Api(error)),
            Ok(_) => Err(ClientError::UnexpectedStatus(http.into())),
            Err(_) => Err(ClientError::InvalidJson(http.into())),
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
    /// Whether `next` is from a request that ended without an event, and not from the caller or an event.
    is_next_inferred: bool,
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
            let http = self.client.call_watch(&call)?;
            // The time limit of the server has passed, or the client has left the member, which may have missed events.
            if http.status == 200 && http.body.is_empty() {
                if self.next == 0 && http.etcd_index != 0 {
                    (self.next, self.is_next_inferred) = (http.etcd_index.saturating_add(1), true);
                }
                continue;
            }

            let response = match self.client.parse_keys_response(&http) {
                Err(ClientError::Api(error)) if error.error_code == INDEX_CLEARED && self.is_next_inferred => {
                    self.next = 0;
                    continue;
                }
                response => response?,
            };
            self.is_next_inferred = false;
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
