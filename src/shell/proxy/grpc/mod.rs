//! `ringd grpc-proxy start`: passes calls of the v3 API to members. Equal watches and lease renewals of different
//! clients share a request.

mod client;
mod leases;
mod link;
mod members;
mod state;
mod watches;

use std::cell::Cell;
use std::io;
use std::num::NonZeroU32;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::FutureExt as _;

use super::endpoints::{self, resolve_listener};
use crate::api::health;
use crate::api::v3::namespace::Namespace;
use crate::config::Timeouts;
use crate::config::commands::{GrpcProxy, split};
use crate::config::url::ListenAddress;
use crate::metrics;
use crate::shell::boot::StartError;
use crate::shell::host::clock;
use crate::shell::host::process;
use crate::shell::memory::budget::MemoryBudget;
use crate::shell::memory::proxy::{ConnectionMemory, ProxyMemory};
use crate::shell::net::headers::DateHeader;
use crate::shell::net::listen::{Audience, ListenProtocol, Listener, open_all};
use crate::shell::net::stream::Stream;
use crate::shell::net::tls::files::{TlsContext, TlsPurpose};
use crate::shell::net::turns::ClientNetwork;
use crate::shell::net::{gzip, http_client, tls, transfer};
use crate::shell::proxy::requests::{Arrival, ClientConnection, RequestLimits};
use crate::wire::http_body::{BodyLimit, HttpRequest};
use crate::wire::http_request::{Limits, RequestError};
use crate::wire::http_response::{JSON, ResponseHead, TEXT, append_response_bytes};
use leases::RenewalGroups;
use members::MemberConnections;
use state::GrpcProxyState;
use watches::WatchGroups;

/// A client that acknowledges nothing for this time is disconnected.
const SILENCE_LIMIT: Duration = Duration::from_secs(60);
/// Timeouts for requests with HTTP/1.1, as in members.
const TIMEOUTS: Timeouts = Timeouts {
    idle: NonZeroU32::new(300),
    head: NonZeroU32::new(60),
    body: NonZeroU32::new(300),
    write: NonZeroU32::new(60),
};
/// Time limit for `/metrics` of a member.
const METRICS_LIMIT: Duration = Duration::from_secs(1);
/// Number of file descriptors that are reserved for other purposes than clients.
const DESCRIPTORS_KEPT: u64 = 64;

/// Starts the proxy. It accepts clients when this function returns.
///
/// # Errors
/// There are no endpoints, a port is in use, or a certificate can't be used.
pub async fn start(settings: &GrpcProxy) -> Result<(), StartError> {
    let mut endpoints = match &settings.srv {
        Some(srv) => endpoints::discover(srv).await.map_err(StartError::Config)?,
        None => Vec::new(),
    };
    if endpoints.is_empty() {
        endpoints.clone_from(&settings.endpoints);
    }
    if endpoints.is_empty() {
        return Err(StartError::Config("no endpoints found".to_owned()));
    }

    settings.notices.iter().for_each(|notice| tracing::warn!("{notice}"));

    let address = resolve_listener(&settings.listen).await?;
    let host = match split(&settings.listen) {
        Some((host, _)) if !host.is_empty() => host.to_owned(),
        _ => address.ip().to_string(),
    };

    let open = |settings, purpose| {
        let context = TlsContext::open(settings, vec![host.clone()], purpose, Rc::default());
        context.map(Rc::new).map_err(StartError::Config)
    };
    let listening = open(&settings.client_tls, TlsPurpose::Clients)?;
    let asking = open(&settings.member_tls, TlsPurpose::Clients)?;
    if let Some(name) = asking.common_name() {
        // Members would take this name for the user of all clients without a token.
        return Err(StartError::Config(format!("cert has non empty Common Name ({name}), please remove the CN")));
    }
    let http_tls = open(&settings.member_tls, TlsPurpose::Proxied)?;
    let mut contexts = vec![Rc::clone(&listening), Rc::clone(&asking), Rc::clone(&http_tls)];

    let namespace = Some(settings.namespace.as_str()).filter(|prefix| !prefix.is_empty()).map(Namespace::below);
    let namespace = Rc::new(namespace);
    let members = Rc::new(MemberConnections::new(endpoints, asking));
    let shared = Rc::new(GrpcProxyState {
        settings: settings.clone(),
        watches: WatchGroups::new(&members, &namespace),
        renewals: RenewalGroups::new(&members),
        namespace,
        members,
        http_tls,
        memory: ProxyMemory::start(&MemoryBudget::of_proxy(None), client::message_bytes_max(settings)),
        date: DateHeader::default(),
        last_client: Cell::new(0),
        clients: Cell::new(0),
    });

    let protocol =
        if settings.client_tls.has_certificate() { ListenProtocol::Tls(listening) } else { ListenProtocol::Plain };
    let sockets = open_all(&[ListenAddress::Tcp(address)], false).await?;
    shared.members.failover.start(&shared.members).await;
    for socket in sockets {
        let listener = Listener::new(socket, protocol.clone());
        glommio::spawn_local(accept(Rc::clone(&shared), listener, Audience::Clients)).detach();
    }

    if let Some(url) = &settings.metrics {
        let address = match url.listen_address() {
            Ok(address) => address,
            // The URL has no IP address, but a host name or no host.
            Err(_) => ListenAddress::Tcp(resolve_listener(&url.host_port()).await?),
        };
        let protocol = if url.is_secure() {
            // `Proxied` doesn't offer HTTP/2, which most clients would prefer, but this listener rejects.
            let context = open(&settings.client_tls, TlsPurpose::Proxied)?;
            contexts.push(Rc::clone(&context));
            ListenProtocol::Tls(context)
        } else {
            ListenProtocol::Plain
        };
        for socket in open_all(&[address], false).await? {
            let listener = Listener::new(socket, protocol.clone());
            glommio::spawn_local(accept(Rc::clone(&shared), listener, Audience::Monitors)).detach();
        }
        tracing::info!("grpc-proxy: listening for metrics on {url}");
    }

    for context in contexts {
        glommio::spawn_local(tls::files::watch(context)).detach();
    }
    if !settings.resolver_prefix.is_empty() {
        glommio::spawn_local(state::keep_registered(Rc::clone(&shared))).detach();
    }

    tracing::info!("listening for grpc-proxy client requests on {}", settings.listen);
    Ok(())
}

async fn accept(shared: Rc<GrpcProxyState>, mut listener: Listener, audience: Audience) {
    let most = process::max_fds().saturating_sub(DESCRIPTORS_KEPT);
    loop {
        let socket = listener.accept().await;
        if shared.clients.get() >= most {
            continue;
        }
        let (shared, protocol) = (Rc::clone(&shared), listener.protocol.clone());
        shared.clients.set(shared.clients.get() + 1);
        glommio::spawn_local(async move {
            socket.watch_peer(SILENCE_LIMIT);
            let whose = ClientNetwork::of(socket.remote().map(|remote| remote.ip()));
            let serving = async |memory: &ConnectionMemory| {
                if let Some(stream) = tls::handshake::accept(&protocol, socket, TIMEOUTS.idle_limit()).await {
                    stream.send_at_once();
                    if let Err(error) = serve(&shared, stream, audience, memory).await {
                        tracing::debug!(%error, "a connection ended");
                    }
                }
            };
            if std::panic::AssertUnwindSafe(shared.memory.serve(whose, serving)).catch_unwind().await.is_err() {
                tracing::error!("a connection's task panicked; the connection was dropped");
            }
            shared.clients.set(shared.clients.get() - 1);
        })
        .detach();
    }
}

/// The parts of an HTTP/1.1 request that determine the response.
struct TextRequest {
    /// Empty if the method isn't GET. The response is then an error.
    path: Vec<u8>,
    /// The method is HEAD.
    head_only: bool,
    accepts_gzip: bool,
    http_minor: u8,
    keep_alive: bool,
}

impl TextRequest {
    fn new(request: &HttpRequest<'_>) -> Self {
        let head = &request.head;
        Self {
            path: if head.method == b"GET" { head.path.to_vec() } else { Vec::new() },
            head_only: head.method == b"HEAD",
            accepts_gzip: gzip::is_accepted(head),
            http_minor: head.http_minor,
            keep_alive: request.keep_alive,
        }
    }
}

/// Serves a connection. HTTP/1.1 is only available for health checks and metrics, and HTTP/2 only for calls, which listeners for
/// monitors don't accept.
async fn serve(
    shared: &Rc<GrpcProxyState>,
    stream: Stream,
    audience: Audience,
    memory: &ConnectionMemory,
) -> io::Result<()> {
    let limits = RequestLimits { heads: Limits::default(), timeouts: TIMEOUTS };
    let mut connection = ClientConnection::new(stream, limits, memory);
    loop {
        let arrival = connection.next(|_| BodyLimit::Nothing, |request, _| TextRequest::new(request)).await?;
        let keep_alive = match arrival {
            Arrival::Request(request, length) => {
                connection.discard(length);
                respond(shared, &request, &mut connection.out).await;
                request.keep_alive
            }
            Arrival::Http2 if audience == Audience::Monitors => {
                connection.out.extend_from_slice(RequestError::Http2Preface.response());
                false
            }
            Arrival::Http2 => {
                client::serve(shared, connection.stream, connection.input.unread().to_vec(), memory).await;
                return Ok(());
            }
            Arrival::Rejected | Arrival::TooManyBodies => false,
            Arrival::Gone => return Ok(()),
        };
        if !keep_alive {
            return connection.finish().await;
        }
        connection.flush().await?;
    }
}

async fn respond(shared: &GrpcProxyState, request: &TextRequest, out: &mut Vec<u8>) {
    let date = shared.date.at(clock::now());
    let &TextRequest { http_minor, keep_alive, head_only, .. } = request;
    let head = ResponseHead { http_minor, keep_alive, head_only, ..ResponseHead::new(200, &date) };
    match request.path.as_slice() {
        b"/health" | b"/proxy/health" => {
            let is_healthy = shared.members.can_serve().await;
            let head = ResponseHead { status: if is_healthy { 200 } else { 503 }, content_type: JSON, ..head };
            let reason = (!is_healthy).then_some("GET ERROR:no healthy member");
            append_response_bytes(out, &head, health::health(reason).as_bytes());
        }
        b"/metrics" => match member_metrics(shared).await {
            Some(text) => {
                let head = ResponseHead { content_type: metrics::CONTENT_TYPE, ..head };
                gzip::append_text(out, &head, request.accepts_gzip, &text);
            }
            None => append_response_bytes(out, &ResponseHead { status: 500, ..head }, b""),
        },
        b"/proxy/metrics" => {
            let mut text = Vec::new();
            metrics::render_process(&mut text, &process::read(shared.clients.get()));
            let head = ResponseHead { content_type: metrics::CONTENT_TYPE, ..head };
            gzip::append_text(out, &head, request.accepts_gzip, &text);
        }
        _ => {
            let head = ResponseHead { status: 404, content_type: TEXT, nosniff: true, ..head };
            append_response_bytes(out, &head, b"404 page not found\n");
        }
    }
}

/// Returns the metrics of the best member that responds.
async fn member_metrics(shared: &GrpcProxyState) -> Option<Vec<u8>> {
    for url in shared.members.failover.order() {
        let request = http_client::get(&shared.http_tls, &url, "/metrics");
        match transfer::limited(METRICS_LIMIT, request).await {
            Ok(response) if response.head.status == 200 => return Some(response.body),
            Ok(_) => {}
            Err(error) => tracing::warn!("no answer from the member at {}: {error}", url.host_port()),
        }
    }
    None
}
