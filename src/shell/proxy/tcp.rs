//! `ringd gateway start`: passes TCP connections to members without looking at their content.
//!
//! 1. New connections go to the members in turn. While a member can't be reached, its turns go to the next member in
//!    the list.
//! 2. Each direction of a connection buffers at most one read.
//! 3. The number of connections is limited, because a member would be considered unreachable if this process had no
//!    free file descriptor.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::AsyncWrite as _;
use glommio::timer::Timer;

use super::endpoints::{self, resolve, resolve_listener};
use super::memory::{ConnectionMemory, ProxyMemory};
use crate::config::commands::Gateway;
use crate::config::url::{ListenAddress, Url};
use crate::shell::boot::StartError;
use crate::shell::boot::memory::MemoryBudget;
use crate::shell::host::notify::Notify;
use crate::shell::host::process;
use crate::shell::net::dial::{CONNECT_LIMIT, connect_socket};
use crate::shell::net::listen::{ListenProtocol, Listener, open_all};
use crate::shell::net::socket::Socket;
use crate::shell::net::transfer::{linger, poll_receive};

/// Number of file descriptors that are reserved for other purposes than connections.
const DESCRIPTORS_KEPT: u64 = 64;
/// Number of reads of a connection after which other tasks run.
const READS_AT_ONCE: u32 = 8;

struct GatewayEndpoint {
    url: Url,
    is_active: Cell<bool>,
}

struct TcpProxy {
    endpoints: Vec<GatewayEndpoint>,
    next: Cell<usize>,
    retry_delay: Duration,
    /// Number of open connections.
    open: Cell<u64>,
    /// A connection has ended.
    ended: Notify,
    memory: Rc<ProxyMemory>,
}

/// Starts the gateway. It accepts connections when this function returns.
///
/// # Errors
/// There are no endpoints, the SRV lookup fails, a host name can't be resolved, or a port is in use. The messages are
/// etcd's.
pub async fn start(gateway: &Gateway) -> Result<(), StartError> {
    gateway.notices.iter().for_each(|notice| tracing::warn!("{notice}"));
    let mut endpoints = match &gateway.srv {
        Some(discovery) => endpoints::discover(discovery).await.map_err(StartError::Config)?,
        None => Vec::new(),
    };
    if endpoints.is_empty() {
        for address in &gateway.endpoints {
            resolve(address, "endpoint").await?;
            endpoints.push(Url::parse(&format!("http://{address}")).map_err(StartError::Config)?);
        }
    }
    if endpoints.is_empty() {
        return Err(StartError::Config("no endpoints found".to_owned()));
    }
    let listen = resolve_listener(&gateway.listen).await?;
    let shown: Vec<String> = endpoints.iter().map(Url::host_port).collect();
    let proxy = Rc::new(TcpProxy {
        endpoints: endpoints.into_iter().map(|url| GatewayEndpoint { url, is_active: Cell::new(true) }).collect(),
        next: Cell::new(0),
        retry_delay: gateway.retry_delay,
        open: Cell::new(0),
        ended: Notify::default(),
        memory: ProxyMemory::start(&MemoryBudget::of_proxy(None)),
    });
    for socket in open_all(&[ListenAddress::Tcp(listen)], false).await? {
        glommio::spawn_local(accept(Rc::clone(&proxy), Listener::new(socket, ListenProtocol::Plain))).detach();
    }
    glommio::spawn_local(retry(proxy)).detach();
    tracing::info!("ready to proxy client requests to {shown:?}");
    Ok(())
}

async fn accept(proxy: Rc<TcpProxy>, mut listener: Listener) {
    // Each connection needs two descriptors.
    let most = process::max_fds().saturating_sub(DESCRIPTORS_KEPT) / 2;
    loop {
        while proxy.open.get() >= most {
            proxy.ended.wait().await;
        }
        let client = listener.accept().await;
        proxy.open.set(proxy.open.get() + 1);
        let proxy = Rc::clone(&proxy);
        glommio::spawn_local(async move {
            let serving = async |memory: &ConnectionMemory| {
                let Some(member) = proxy.connect().await else { return };
                client.send_at_once();
                if let Err(error) = join(client, member, memory).await {
                    tracing::debug!(%error, "a connection ended");
                }
            };
            proxy.memory.serve(serving).await;
            proxy.open.set(proxy.open.get() - 1);
            proxy.ended.notify();
        })
        .detach();
    }
}

impl TcpProxy {
    /// Connects to the next endpoint that can be reached.
    async fn connect(&self) -> Option<Socket> {
        let first = self.next.replace(self.next.get().wrapping_add(1));
        for offset in 0..self.endpoints.len() {
            let endpoint = &self.endpoints[first.wrapping_add(offset) % self.endpoints.len()];
            if !endpoint.is_active.get() {
                continue;
            }
            match connect_socket(&endpoint.url, CONNECT_LIMIT).await {
                Ok(socket) => return Some(socket),
                Err(error) => {
                    endpoint.is_active.set(false);
                    let address = endpoint.url.host_port();
                    tracing::warn!("deactivated endpoint {address} for {:?}: {error}", self.retry_delay);
                }
            }
        }
        None
    }
}

/// Checks periodically whether inactive endpoints can be reached again.
async fn retry(proxy: Rc<TcpProxy>) {
    loop {
        // With `--retry-delay 0`, a minimum pause lets other tasks run.
        Timer::new(proxy.retry_delay.max(Duration::from_millis(1))).await;
        for endpoint in proxy.endpoints.iter().filter(|endpoint| !endpoint.is_active.get()) {
            let address = endpoint.url.host_port();
            match connect_socket(&endpoint.url, CONNECT_LIMIT).await {
                Ok(_) => {
                    endpoint.is_active.set(true);
                    tracing::info!("activated {address}");
                }
                Err(error) => {
                    tracing::warn!(
                        "failed to activate endpoint {address}, which stays inactive for {:?}: {error}",
                        proxy.retry_delay
                    );
                }
            }
        }
    }
}

/// One direction of a connection.
#[derive(Default)]
struct Direction {
    /// Data that the receiver has not accepted yet.
    buffer: Vec<u8>,
    /// Number of bytes of `buffer` that were already sent.
    sent: usize,
    is_over: bool,
}

impl Direction {
    /// Passes data on until the sender closes its side, which is passed on, too.
    fn poll(&mut self, (from, to): (&mut Socket, &mut Socket), context: &mut Context<'_>) -> Poll<io::Result<()>> {
        for _ in 0..READS_AT_ONCE {
            while self.sent < self.buffer.len() {
                self.sent += ready!(Pin::new(&mut *to).poll_write(context, &self.buffer[self.sent..]))?;
            }
            (self.buffer, self.sent) = (Vec::new(), 0);
            if self.is_over {
                return Poll::Ready(Ok(()));
            }
            if ready!(poll_receive(from, context, |bytes| self.buffer.extend_from_slice(bytes)))? == 0 {
                self.is_over = true;
                return Pin::new(&mut *to).poll_close(context);
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Passes data in both directions until the member has closed its side.
async fn join(mut client: Socket, mut member: Socket, memory: &ConnectionMemory) -> io::Result<()> {
    let [mut up, mut down] = <[Direction; 2]>::default();
    let passed = poll_fn(|context| {
        // The response is passed on first, because a member may close its socket after a response to an incomplete request.
        if let Poll::Ready(ended) = down.poll((&mut member, &mut client), context) {
            // After the member has closed its side, nothing more can arrive.
            return Poll::Ready(ended);
        }
        // A client may close its side and still wait for the response.
        let _ = up.poll((&mut client, &mut member), context)?;
        memory.bytes.set(up.buffer.capacity() + down.buffer.capacity());
        Poll::Pending
    })
    .await;
    drop(member);
    // The client may still be sending its request. An error means that the client has left.
    let _ = linger(&mut client).await;
    passed
}
