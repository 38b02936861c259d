//! `ringd gateway start`: passes TCP connections to members without looking at their content.
//!
//! 1. New connections go to the serving members in turn. Connections to a member that can't serve are closed, so that their
//!    clients connect again.
//! 2. Each direction of a connection buffers at most one read.
//! 3. The number of connections is limited, because a member would be considered unreachable if this process had no
//!    free file descriptor.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use futures_lite::AsyncWrite as _;
use futures_lite::future::or;
use glommio::timer::Timer;
use ringd_failover::CHECK_LIMIT;

use super::endpoints::{self, resolve, resolve_listener};
use super::failover::{Failover, MemberFault};
use super::tcp_check::GatewayCheck;
use crate::config::commands::Gateway;
use crate::config::url::{ListenAddress, Url};
use crate::shell::boot::StartError;
use crate::shell::host::notify::Notify;
use crate::shell::host::process;
use crate::shell::memory::budget::MemoryBudget;
use crate::shell::memory::proxy::{ConnectionMemory, ProxyMemory};
use crate::shell::net::dial::{CONNECT_LIMIT, connect_socket};
use crate::shell::net::listen::{ListenProtocol, Listener, open_all};
use crate::shell::net::socket::Socket;
use crate::shell::net::transfer::{linger, poll_receive};
use crate::shell::net::turns::ClientNetwork;

/// Number of file descriptors that are reserved for other purposes than connections.
const DESCRIPTORS_KEPT: u64 = 64;
/// Number of reads of a connection after which other tasks run.
const READS_AT_ONCE: u32 = 8;

struct TcpProxy {
    failover: Rc<Failover>,
    check: Rc<GatewayCheck>,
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
        failover: Failover::new(endpoints, gateway.retry_delay, log_change),
        check: Rc::new(GatewayCheck::new().map_err(StartError::Config)?),
        open: Cell::new(0),
        ended: Notify::default(),
        memory: ProxyMemory::start(&MemoryBudget::of_proxy(None), 0),
    });

    let sockets = open_all(&[ListenAddress::Tcp(listen)], false).await?;
    proxy.failover.start(&proxy.check).await;
    for socket in sockets {
        glommio::spawn_local(accept(Rc::clone(&proxy), Listener::new(socket, ListenProtocol::Plain))).detach();
    }

    tracing::info!("ready to proxy client requests to {shown:?}");
    Ok(())
}

fn log_change(url: &Url, failure: Option<&str>) {
    match failure {
        Some(reason) => tracing::warn!("deactivated endpoint {}: {reason}", url.host_port()),
        None => tracing::info!("activated {}", url.host_port()),
    }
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
            let whose = ClientNetwork::of(client.remote().map(|remote| remote.ip()));
            let serving = async |memory: &ConnectionMemory| {
                let Some((url, member)) = proxy.connect().await else { return };
                client.send_at_once();
                let has_responded = Cell::new(false);
                let joined = join(client, member, &has_responded, memory);
                if let Err(error) = or(joined, proxy.leave(&url, &has_responded)).await {
                    tracing::debug!(%error, "a connection ended");
                }
            };
            proxy.memory.serve(whose, serving).await;
            proxy.open.set(proxy.open.get() - 1);
            proxy.ended.notify();
        })
        .detach();
    }
}

impl TcpProxy {
    /// Connects to the best member that can be reached.
    async fn connect(&self) -> Option<(Rc<Url>, Socket)> {
        for url in self.failover.order_in_turn() {
            match connect_socket(&url, CONNECT_LIMIT).await {
                Ok(socket) => return Some((url, socket)),
                Err(error) => {
                    self.check.suspect(&url);
                    self.failover.failed(&url, &MemberFault::unreachable(&error));
                }
            }
        }
        None
    }

    /// Fails when a new connection to a member should be closed.
    async fn leave(&self, url: &Rc<Url>, has_responded: &Cell<bool>) -> io::Result<()> {
        let suspect = async {
            Timer::new(CHECK_LIMIT).await;
            if !has_responded.get() {
                self.check.suspect(url);
            }
            std::future::pending().await
        };
        or(self.failover.left(url), suspect).await;
        Err(io::Error::other("the member can't serve"))
    }
}

/// One direction of a connection.
#[derive(Default)]
struct Direction {
    /// Data that the receiver has not accepted yet.
    buffer: Vec<u8>,
    /// Number of bytes of `buffer` that were already sent.
    sent: usize,
    has_received: bool,
    is_over: bool,
}

impl Direction {
    /// Passes data on until the sender closes its side, which is passed on, too.
    fn poll(&mut self, from: &mut Socket, to: &mut Socket, context: &mut Context<'_>) -> Poll<io::Result<()>> {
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
            self.has_received = true;
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Passes data in both directions until the member has closed its side. Sets `has_responded` when the member sends data.
async fn join(
    mut client: Socket,
    mut member: Socket,
    has_responded: &Cell<bool>,
    memory: &ConnectionMemory,
) -> io::Result<()> {
    let [mut up, mut down] = <[Direction; 2]>::default();
    let passed = poll_fn(|context| {
        // The response is passed on first, because a member may close its socket after a response to an incomplete request.
        if let Poll::Ready(ended) = down.poll(&mut member, &mut client, context) {
            // After the member has closed its side, nothing more can arrive.
            return Poll::Ready(ended);
        }
        has_responded.set(down.has_received);
        // A client may close its side and still wait for the response.
        let _ = up.poll(&mut client, &mut member, context)?;
        memory.bytes.set(up.buffer.capacity() + down.buffer.capacity());
        Poll::Pending
    })
    .await;
    drop(member);
    // The client may still be sending its request. An error means that the client has left.
    let _ = linger(&mut client).await;
    passed
}
