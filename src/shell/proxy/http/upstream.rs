//! The state of the v2 proxy, and its connections to members. Idle connections are reused.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use futures_lite::AsyncRead as _;
use glommio::timer::Timer;
use ringd_failover::CHECK_PATH;

use crate::config::joining::ProxySettings;
use crate::config::url::Url;
use crate::metrics::ProxyMetrics;
use crate::shell::memory::proxy::ProxyMemory;
use crate::shell::net::headers::{CorsLayer, DateHeader};
use crate::shell::net::input::Input;
use crate::shell::net::stream::Stream;
use crate::shell::net::tls::files::TlsContext;
use crate::shell::net::transfer::{limited, poll_receive, within};
use crate::shell::net::{dial, http_client};
use crate::shell::proxy::failover::{Failover, MemberCheck, MemberFault};
use crate::shell::proxy::requests::RequestLimits;

/// Minimum time between log messages about requests that can't be passed on.
const COMPLAINT_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of idle connections per member, as in etcd.
pub const IDLE_MAX: usize = 128;
/// Connections that are idle for longer are closed at the next refresh of the member list.
const IDLE_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for connecting without `--proxy-dial-timeout`. The kernel gives up after about this time.
const DIAL_LIMIT_MAX: Duration = Duration::from_secs(130);
/// Maximum size of further requests that are buffered while a request is in progress.
const INPUT_MAX: usize = 64 << 10;
/// While a client's input buffer is full, the proxy can't notice that the client has left. The connection is then
/// closed if the member sends nothing for this time. Usually, only watches take longer than this.
const CROWDED_LIMIT: Duration = Duration::from_secs(10);

/// The state of the v2 proxy.
pub struct HttpProxy {
    pub settings: ProxySettings,
    pub limits: RequestLimits,
    /// Maximum size of a request to the JSON API for v3.
    pub call_bytes_max: u64,
    pub connections_max: usize,
    pub memory: Rc<ProxyMemory>,
    pub cors: CorsLayer,
    pub date: DateHeader,
    pub failover: Rc<Failover>,
    pub pool: Pool,
    /// TLS settings for the members' client URLs.
    pub client_tls: Rc<TlsContext>,
    /// TLS settings for the members' peer URLs.
    pub peer_tls: Rc<TlsContext>,
    pub metrics: ProxyMetrics,
    pub peer_urls: RefCell<Vec<String>>,
    /// The path of the file with `peer_urls`.
    pub cluster_file: PathBuf,
    pub begun: Instant,
    pub connections: Cell<usize>,
    /// [`HttpProxy::log_rejection`] logs no message before this time.
    pub quiet_until: Cell<Duration>,
}

impl HttpProxy {
    /// Time since the start.
    pub fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Logs a message, but at most one per [`COMPLAINT_PAUSE`].
    pub fn log_rejection(&self, why: &str) {
        let now = self.now();
        if now >= self.quiet_until.get() {
            self.quiet_until.set(now + COMPLAINT_PAUSE);
            tracing::warn!("{why}");
        }
    }

    /// Records that a request to a member has failed.
    pub fn failed(&self, url: &Rc<Url>, error: &io::Error) {
        self.pool.forget(url);
        self.failover.failed(url, &MemberFault::unreachable(error));
    }
}

impl MemberCheck for HttpProxy {
    async fn check(self: Rc<Self>, url: &Rc<Url>) -> Result<(), MemberFault> {
        let response = async { http_client::get_on(&mut open(&self, url, false).await?.stream, url, CHECK_PATH).await };
        MemberFault::check_response(&response.await.map_err(|error| MemberFault::unreachable(&error))?.body)
    }
}

struct Idle {
    stream: Stream,
    since: Duration,
}

/// Idle connections by URL. All requests on them are complete.
#[derive(Default)]
pub struct Pool {
    idle: RefCell<BTreeMap<Rc<Url>, Vec<Idle>>>,
}

impl Pool {
    /// Returns the newest idle connection that is still open.
    pub async fn take(&self, url: &Url) -> Option<Stream> {
        loop {
            let mut idle = self.idle.borrow_mut().get_mut(url)?.pop()?;
            // Members don't send anything without a request, so available data means that the connection was closed.
            let is_open = poll_fn(|context| {
                let mut byte = [0];
                Poll::Ready(Pin::new(&mut idle.stream).poll_read(context, &mut byte).is_pending())
            });
            if is_open.await {
                return Some(idle.stream);
            }
        }
    }

    /// Adds a connection on which all requests are complete.
    pub fn put(&self, url: &Rc<Url>, stream: Stream, now: Duration) {
        let mut pool = self.idle.borrow_mut();
        let idle = pool.entry(Rc::clone(url)).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(Idle { stream, since: now });
        }
    }

    /// Removes the connections to a member that has failed.
    pub fn forget(&self, url: &Url) {
        let forgotten = self.idle.borrow_mut().remove(url);
        drop(forgotten);
    }

    /// Closes connections that have been idle for too long.
    pub fn prune(&self, now: Duration) {
        self.idle.borrow_mut().retain(|_, idle| {
            idle.retain(|connection| now.saturating_sub(connection.since) < IDLE_LIMIT);
            !idle.is_empty()
        });
    }
}

/// An open connection to a member.
pub struct Upstream {
    pub stream: Stream,
    /// Whether the connection was used for an earlier request.
    pub is_used: bool,
}

/// Returns an idle or a new connection to a member.
///
/// # Errors
/// The error of the resolver, the kernel or TLS, or `TimedOut`.
pub async fn open(proxy: &HttpProxy, url: &Rc<Url>, may_reuse: bool) -> io::Result<Upstream> {
    if may_reuse && let Some(stream) = proxy.pool.take(url).await {
        return Ok(Upstream { stream, is_used: true });
    }
    let limit = proxy.settings.dial_timeout.unwrap_or(DIAL_LIMIT_MAX);
    let stream = limited(limit, dial::reach_within(&proxy.client_tls, url, limit)).await?;
    Ok(Upstream { stream, is_used: false })
}

/// The result of waiting for a member.
pub enum Received {
    /// Number of bytes from the member, or 0 at the end of the stream.
    Bytes(usize),
    /// The client has closed its connection, or can't be observed any more ([`CROWDED_LIMIT`]).
    ClientGone,
}

/// Waits for data from a member. Meanwhile, it buffers further requests of the client in `input`, and notices if the
/// client leaves.
///
/// # Errors
/// The error of the member's stream, or `TimedOut`.
pub async fn receive(
    proxy: &HttpProxy,
    upstream: &mut Stream,
    into: &mut Vec<u8>,
    client: &mut Stream,
    input: &mut Input,
) -> io::Result<Received> {
    let mut timeout: Option<Timer> = None;
    let arrival = poll_fn(|context| {
        if let Poll::Ready(read) = poll_receive(upstream, context, |bytes| into.extend_from_slice(bytes)) {
            return Poll::Ready(read.map(Received::Bytes));
        }
        while input.len() < INPUT_MAX {
            match poll_receive(client, context, |bytes| input.extend(bytes)) {
                Poll::Ready(Ok(1..)) => {}
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(Ok(Received::ClientGone)),
                Poll::Pending => return Poll::Pending,
            }
        }
        let timeout = timeout.get_or_insert_with(|| Timer::new(CROWDED_LIMIT));
        ready!(Pin::new(timeout).poll(context));
        proxy.log_rejection("closed the connection of a client that sent many requests while a member didn't respond");
        Poll::Ready(Ok(Received::ClientGone))
    });
    within(proxy.settings.read_timeout, arrival).await
}
