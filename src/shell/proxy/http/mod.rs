//! The v2 proxy (`--proxy`): passes the requests of clients to the members of a cluster.
//!
//! 1. The file `<data-dir>/proxy/cluster` contains the peer URLs from the last member list. A restart uses them instead
//!    of the settings.
//! 2. The number of client connections is limited by `--ringd-connections-max`, and the number of idle connections per
//!    member by [`IDLE_MAX`](upstream::IDLE_MAX). At most one read from a member is buffered per client. Large request
//!    bodies share a limit (`memory/proxy.rs`).
//! 3. State is never borrowed across an `await`.

mod serve;
mod upstream;

use std::cell::{Cell, RefCell};
use std::io;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::FutureExt as _;
use glommio::timer::Timer;
use ringd_storage::dir::private;

use crate::api::peer_members;
use crate::api::v2::proxy::{self, CLUSTER_FILE_BYTES_MAX};
use crate::config::joining::ProxyMode;
use crate::config::server::Config;
use crate::config::url::Url;
use crate::core::cluster::membership::Member;
use crate::metrics::ProxyMetrics;
use crate::shell::boot::StartError;
use crate::shell::boot::role;
use crate::shell::host::clock;
use crate::shell::host::random::random_u64;
use crate::shell::memory::budget::MemoryBudget;
use crate::shell::memory::proxy::{ConnectionMemory, ProxyMemory};
use crate::shell::net::headers::{CorsLayer, DateHeader};
use crate::shell::net::listen::{ListenProtocol, Listener, open_all, spoken_at};
use crate::shell::net::tls::files::{TlsContext, TlsPurpose};
use crate::shell::net::tls::worker::HandshakeWorker;
use crate::shell::net::turns::ClientNetwork;
use crate::shell::net::{http_client, tls, transfer};
use crate::shell::proxy::failover::Failover;
use crate::shell::proxy::requests::RequestLimits;
use upstream::{HttpProxy, Pool};

/// Number of clients above the limit that receive an error response at the same time. The connections of further
/// clients are dropped.
const REJECTING_MAX: usize = 256;
/// Time limit for requesting the member list from a member.
const MEMBERS_LIMIT: Duration = Duration::from_secs(3);
/// Mode of the directory `proxy`, as in etcd.
const DIRECTORY_MODE: u32 = 0o700;

/// Starts the proxy. It accepts clients when this function returns.
///
/// # Errors
/// The cluster can't be found, a port is in use, or the data directory can't be used.
pub async fn start(config: &Config) -> Result<(), StartError> {
    tracing::info!("proxy: this proxy supports v2 API only!");
    let dir = config.data_dir.join("proxy");
    make_directory(&dir)?;
    let file = dir.join("cluster");

    let peer_urls = match read_file(&file)? {
        Some(bytes) => {
            let ignored = |what| {
                tracing::warn!(
                    "{what} ignored since the proxy has already been initialized. Valid cluster file found at {:?}",
                    file.display()
                );
            };
            if config.joining.discovery.is_some() {
                ignored("discovery token");
            }
            if config.joining.srv.is_some() {
                ignored("DNS SRV discovery");
            }
            let urls = proxy::parse_cluster_file(&bytes).map_err(|why| {
                StartError::Config(format!("{}: {why}; move the file aside to use the settings again", file.display()))
            })?;
            tracing::info!("proxy: using peer urls {urls:?} from cluster file {:?}", file.display());
            urls
        }
        None => {
            let urls = role::peers_for_proxy(config).await?;
            tracing::info!("proxy: using peer urls {urls:?}");
            urls
        }
    };

    let [listening_tls, client_tls, peer_tls] = open_tls(config)?;
    let listeners = open_all(&config.listen_client_addresses, config.reuse_port).await?;

    let proxy = Rc::new(HttpProxy {
        settings: config.proxy,
        limits: RequestLimits { heads: config.limits, timeouts: config.timeouts },
        call_bytes_max: config.v3_limits.json_bytes_max() as u64,
        connections_max: usize::try_from(config.connections_max).unwrap_or(usize::MAX),
        memory: ProxyMemory::start(&MemoryBudget::of_proxy(Some(config)), 0),
        cors: CorsLayer::new(config),
        date: DateHeader::default(),
        failover: Failover::new(Vec::new(), config.proxy.failure_wait, log_change),
        pool: Pool::default(),
        client_tls,
        peer_tls,
        metrics: ProxyMetrics::default(),
        peer_urls: RefCell::new(peer_urls),
        cluster_file: file,
        begun: clock::monotonic(),
        connections: Cell::new(0),
        quiet_until: Cell::new(Duration::ZERO),
    });

    refresh(&proxy).await?;
    proxy.failover.start(&proxy).await;

    glommio::spawn_local(keep_fresh(Rc::clone(&proxy))).detach();
    for context in [&listening_tls, &proxy.client_tls, &proxy.peer_tls] {
        glommio::spawn_local(tls::files::watch(Rc::clone(context))).detach();
    }

    for (listener, address) in listeners.into_iter().zip(&config.listen_client_addresses) {
        let protocol = spoken_at(address, &config.listen_client_urls, &listening_tls);
        glommio::spawn_local(accept(Rc::clone(&proxy), Listener::new(listener, protocol))).detach();
    }
    for url in &config.listen_client_urls {
        tracing::info!("v2 proxy started listening on client requests on \"{url}\"");
    }

    if !config.listen_metrics_urls.is_empty() {
        tracing::warn!("proxy: ignored --listen-metrics-urls, as in etcd: /metrics is available on the client URLs");
    }
    if config.proxy.mode == ProxyMode::ReadOnly {
        tracing::info!("proxy: only GET requests are accepted");
    }
    Ok(())
}

fn log_change(url: &Url, failure: Option<&str>) {
    match failure {
        Some(reason) => tracing::warn!("marked endpoint {url} unavailable: {reason}"),
        None => tracing::info!("marked endpoint {url} available, to retest connectivity"),
    }
}

/// Opens the TLS settings for clients, for the client URLs of members, and for their peer URLs. As in etcd, requests to
/// client URLs use the settings for clients (`--cert-file`), or those for peers (`--peer-cert-file`) if there are none.
fn open_tls(config: &Config) -> Result<[Rc<TlsContext>; 3], StartError> {
    let worker = Rc::new(HandshakeWorker::default());
    let hosts = || config.listen_client_urls.iter().map(|url| url.host().to_owned()).collect();
    let open = |settings| {
        let context = TlsContext::open(settings, hosts(), TlsPurpose::Proxied, Rc::clone(&worker));
        context.map(Rc::new).map_err(StartError::Config)
    };
    let (listening, peers) = (open(&config.client_tls)?, open(&config.peer_tls)?);
    let asks_as_client = config.client_tls.has_certificate() || config.client_tls.trusted_ca.is_some();
    let members = Rc::clone(if asks_as_client { &listening } else { &peers });
    if let Some(user) = members.common_name() {
        tracing::warn!(
            "members with --client-cert-auth treat all clients of this proxy as the user {user:?}, because this is the \
             common name of the proxy's certificate; use a certificate without a common name"
        );
    }
    Ok([listening, members, peers])
}

fn make_directory(dir: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    std::fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(dir)
}

/// Reads a file. Returns `None` if it doesn't exist.
fn read_file(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Ok(found) if found.len() > CLUSTER_FILE_BYTES_MAX => {
            Err(io::Error::new(io::ErrorKind::InvalidData, format!("{} is too large", path.display())))
        }
        _ => std::fs::read(path).map(Some),
    }
}

/// Replaces the file atomically.
fn write_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    use std::io::Write as _;
    let draft = path.with_extension("bak");
    let mut file = private::create(&draft)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&draft, path)?;
    std::fs::File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

async fn keep_fresh(proxy: Rc<HttpProxy>) {
    let mut has_logged = false;
    loop {
        let found: Vec<String> = proxy.failover.available().iter().map(ToString::to_string).collect();
        if !has_logged && !found.is_empty() {
            tracing::info!("endpoints found {found:?}");
            has_logged = true;
        }
        let pause = proxy::refresh_after(proxy.settings.refresh_interval, !found.is_empty());
        Timer::new(pause).await;
        proxy.pool.prune(proxy.now());
        if let Err(error) = refresh(&proxy).await {
            tracing::warn!("proxy: {error}");
        }
    }
}

/// Updates the endpoints and the file from the member list of the cluster.
async fn refresh(proxy: &HttpProxy) -> io::Result<()> {
    let known = proxy.peer_urls.borrow().clone();
    let Some(members) = ask_members(&proxy.peer_tls, &known).await else {
        tracing::warn!("proxy: could not retrieve cluster information from the given URLs");
        // The endpoints remain, because the members may be back before the next refresh.
        return Ok(());
    };
    let parse =
        |text: &String| Url::parse(text).inspect_err(|why| tracing::warn!("proxy: ignored an endpoint: {why}")).ok();
    proxy.failover.replace(proxy::client_urls(&members, random_u64()?).iter().filter_map(parse).collect());
    let found = proxy::peer_urls(&members);
    let (path, bytes) = (proxy.cluster_file.clone(), proxy::render_cluster_file(&found));
    let written = glommio::executor().spawn_blocking(move || {
        if read_file(&path)?.as_deref() == Some(bytes.as_slice()) { Ok(()) } else { write_file(&path, &bytes) }
    });
    if let Err(error) = written.await {
        tracing::warn!("proxy: error on writing urls to {}: {error}", proxy.cluster_file.display());
        return Ok(());
    }
    if found != known {
        tracing::info!("proxy: updated peer urls in cluster file from {known:?} to {found:?}");
        *proxy.peer_urls.borrow_mut() = found;
    }
    Ok(())
}

async fn ask_members(tls: &TlsContext, peer_urls: &[String]) -> Option<Vec<Member>> {
    for text in peer_urls {
        let response = async {
            let url = Url::parse(text)?;
            let response = transfer::limited(MEMBERS_LIMIT, http_client::get(tls, &url, "/members")).await;
            let response = response.map_err(|error| error.to_string())?;
            if response.head.status != 200 {
                return Err(format!("it answered with status {}", response.head.status));
            }
            peer_members::parse(&response.body)
        };
        match response.await {
            Ok(members) if !members.is_empty() => return Some(members),
            Ok(_) => tracing::warn!("could not get cluster response from {text}: its member list is empty"),
            Err(error) => tracing::warn!("could not get cluster response from {text}: {error}"),
        }
    }
    None
}

async fn accept(proxy: Rc<HttpProxy>, mut listener: Listener) {
    loop {
        let socket = listener.accept().await;
        let open = proxy.connections.get();
        if open >= proxy.connections_max.saturating_add(REJECTING_MAX) {
            continue;
        }
        let reject = open >= proxy.connections_max;
        let (proxy, protocol) = (Rc::clone(&proxy), listener.protocol.clone());
        proxy.connections.set(open + 1);
        glommio::spawn_local(async move {
            let whose = ClientNetwork::of(socket.remote().map(|remote| remote.ip()));
            let serving = async |memory: &ConnectionMemory| {
                // Rejected clients receive a plain response, because a TLS handshake would be as expensive as a request.
                let protocol = if reject { &ListenProtocol::Plain } else { &protocol };
                let idle_limit = proxy.limits.timeouts.idle_limit();
                if let Some(stream) = tls::handshake::accept(protocol, socket, idle_limit).await {
                    serve::serve(&proxy, stream, memory, reject).await;
                }
            };
            let served = AssertUnwindSafe(proxy.memory.serve(whose, serving)).catch_unwind().await;
            if served.is_err() {
                tracing::error!("a connection's task panicked; the connection was dropped");
            }
            proxy.connections.set(proxy.connections.get() - 1);
        })
        .detach();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_replaced_and_its_size_is_limited() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let proxy_dir = dir.path().join("data/proxy");
        make_directory(&proxy_dir).unwrap();
        make_directory(&proxy_dir).unwrap();
        let file = proxy_dir.join("cluster");
        assert_eq!(read_file(&file).unwrap(), None);
        for bytes in [&b"first and longer"[..], b"second"] {
            write_file(&file, bytes).unwrap();
            assert_eq!(read_file(&file).unwrap().as_deref(), Some(bytes));
        }
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::write(&file, vec![b' '; usize::try_from(CLUSTER_FILE_BYTES_MAX).unwrap() + 1]).unwrap();
        assert!(read_file(&file).is_err());
    }
}
