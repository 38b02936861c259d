//! Accepts connections.
//!
//! Each listener has its own limit for connections. Only listeners with the same audience share file descriptors, so that clients
//! can't use up the connections of other members.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use futures_lite::AsyncWrite as _;
use futures_lite::future::or;
use glommio::timer::Timer;

use super::pre_start::PreStart;
use crate::metrics;
use crate::shell::clients::frontend::Frontend;
use crate::shell::host::executor;
use crate::shell::net::listen::{Audience, ListenProtocol, Listener};
use crate::shell::net::socket::Socket;
use crate::shell::net::stream::Stream;
use crate::shell::net::{tls, transfer};
use crate::wire::http_response::TOO_MANY_CONNECTIONS;

/// Maximum of [`ConnectionLimits::rejected`].
const REJECTING_MAX: usize = 256;
/// A listener reserves `1 / REJECTING_PART` of its file descriptors for rejected clients.
const REJECTING_PART: usize = 16;
/// Other listeners can't take `1 / RESERVED_PART` of the file descriptors of a listener, so that an operator can connect there.
const RESERVED_PART: usize = 8;
/// Time limit for the first byte at a peer port with TLS. Such a connection counts for
/// the connection limit, but [`close_idle_peer`] can't close it before its protocol is known.
const QUIET_PEER_LIMIT: Duration = Duration::from_secs(10);
/// Number of connections that a listener for clients accepts while memory is short, so that an operator can connect. As many
/// TLS handshakes of each listener continue.
const SHORT_OF_MEMORY_MAX: usize = 64;
/// How often a full listener checks before the start whether a connection has ended.
const RECHECK_EVERY: Duration = Duration::from_millis(50);

/// How many connections the listeners of an audience may have at the same time.
#[derive(Clone, Debug)]
pub struct ConnectionLimits {
    /// The limit of a listener while the others have few connections.
    pub open: usize,
    pub together: usize,
    /// The part of `together` that remains for each listener.
    reserved: usize,
    /// The weak references of each listener's entry are its connections.
    listeners: Rc<RefCell<Vec<Rc<()>>>>,
    /// Rejected clients of each listener that receive a response. Further connections are closed without one.
    pub rejected: usize,
}

impl ConnectionLimits {
    /// Limits the number of open connections of each listener to `setting`, and all connections to `descriptors`.
    #[must_use]
    pub fn of(setting: u64, descriptors: u64, listeners: usize) -> Self {
        let each = usize::try_from(descriptors / listeners.max(1) as u64).unwrap_or(usize::MAX).max(2);
        let rejected = (each / REJECTING_PART).clamp(1, REJECTING_MAX);
        let (together, reserved) =
            ((each - rejected).saturating_mul(listeners), (each - rejected).div_ceil(RESERVED_PART));
        let open = together - reserved * listeners.saturating_sub(1);
        let open = usize::try_from(setting).unwrap_or(usize::MAX).min(open);
        Self { open, together, reserved, listeners: Rc::default(), rejected }
    }

    /// Returns the value to which the connections of a new listener refer.
    fn add_listener(&self) -> Rc<()> {
        let open = Rc::new(());
        self.listeners.borrow_mut().push(Rc::clone(&open));
        open
    }

    /// The current limit of a listener.
    fn open_max(&self, own: &Rc<()>) -> usize {
        let listeners = self.listeners.borrow();
        let others = listeners.iter().filter(|other| !Rc::ptr_eq(other, own));
        let taken = others.map(|other| Rc::weak_count(other).max(self.reserved)).sum();
        self.open.min(self.together.saturating_sub(taken))
    }
}

/// Accepts connections until the member stops, also before there is a node. `idle_limit` is the time limit for the
/// first byte at a port with TLS.
pub async fn accept(
    pre_start: Rc<PreStart>,
    mut listener: Listener,
    limits: ConnectionLimits,
    audience: Audience,
    idle_limit: Option<Duration>,
) {
    // Each connection has a weak reference until it is closed, so `weak_count` returns the number of connections.
    let (open, rejected, handshakes) = (limits.add_listener(), Rc::new(()), Rc::new(()));
    let idle_limit = if audience == Audience::Members { Some(QUIET_PEER_LIMIT) } else { idle_limit };
    loop {
        if Rc::weak_count(&open) > limits.open_max(&open) {
            // Connections that `close_idle_peer` has chosen are closed when the engine serves them.
            executor::yield_now().await;
        }

        // As with etcd, further clients wait in the kernel's backlog until the member has started.
        while pre_start.engine().is_none()
            && Rc::weak_count(&open) >= limits.open_max(&open).min(pre_start.connections_max)
        {
            Timer::new(RECHECK_EVERY).await;
        }

        let stopped = async {
            pre_start.opened().await.front.wait_for_stop().await;
            None
        };
        // gRPC takes a refused connection for a member that is down, but fails calls on one that is accepted and closed.
        let Some(socket) = or(stopped, async { Some(listener.accept().await) }).await else { return };
        let front = pre_start.engine().map(|engine| engine.front);
        if front.is_some_and(|front| front.is_closing(audience)) {
            return;
        }

        let is_restricted = audience != Audience::Members && is_short(&pre_start);
        let open_max = limits.open_max(&open).min(if is_restricted { SHORT_OF_MEMORY_MAX } else { usize::MAX });
        if Rc::weak_count(&open) >= open_max && !front.is_some_and(|front| close_idle_peer(front, audience)) {
            if let Some(front) = front {
                metrics::add(&front.member.metrics.turned_away, 1);
                if Rc::weak_count(&rejected) < limits.rejected {
                    reject(socket, Rc::downgrade(&rejected));
                }
            }
            continue;
        }

        if let Some(front) = front {
            metrics::add(&front.member.metrics.accepted, 1);
        }
        let counted = Rc::downgrade(&open);
        match &listener.protocol {
            ListenProtocol::Plain => serve(Rc::clone(&pre_start), Stream::Plain(socket), audience, counted),
            protocol => {
                let (protocol, pre_start, handshake) =
                    (protocol.clone(), Rc::clone(&pre_start), Rc::downgrade(&handshakes));
                glommio::spawn_local(async move {
                    socket.send_at_once();
                    // Needs no waker, because a handshake takes more memory only when its task is woken.
                    let evicted = poll_fn(|_| {
                        let is_evicted = handshake.weak_count() > SHORT_OF_MEMORY_MAX && is_short(&pre_start);
                        if is_evicted { Poll::Ready(None) } else { Poll::Pending }
                    });
                    if let Some(stream) = or(evicted, tls::handshake::accept(&protocol, socket, idle_limit)).await {
                        serve(pre_start, stream, audience, counted);
                    }
                })
                .detach();
            }
        }
    }
}

fn is_short(pre_start: &PreStart) -> bool {
    pre_start.engine().is_some_and(|engine| engine.front.member.memory.process.is_short())
}

/// Closes a connection at a peer URL that waits for a request, so that another member can connect.
fn close_idle_peer(front: &Frontend, audience: Audience) -> bool {
    let connections = front.connections.borrow();
    let mut of_peers = connections.iter().filter(|conn| conn.is_peer());
    let idle = if audience == Audience::Members { of_peers.find(|conn| conn.deadline.hurry()) } else { None };
    idle.map(|conn| conn.wake()).is_some()
}

/// Passes a connection to the engine, when there is one.
fn serve(pre_start: Rc<PreStart>, mut stream: Stream, audience: Audience, counted: Weak<()>) {
    if let Some(engine) = pre_start.engine() {
        return engine.add(stream, audience, counted, None);
    }
    glommio::spawn_local(async move {
        if let Ok(Some((engine, received))) = pre_start.receive(&mut stream, audience).await {
            engine.add(stream, audience, counted, received);
        }
    })
    .detach();
}

/// Tells a client that there are too many connections.
fn reject(mut stream: Socket, counted: Weak<()>) {
    glommio::spawn_local(async move {
        // The response fits into the empty send buffer.
        let sent = poll_fn(|context| Pin::new(&mut stream).poll_write(context, TOO_MANY_CONNECTIONS)).await;
        if sent.is_ok() {
            let _ = transfer::linger(&mut stream).await;
        }
        drop(counted);
    })
    .detach();
}

#[test]
fn a_listener_gets_the_descriptors_that_the_others_do_not_need() {
    let limits = ConnectionLimits::of(u64::MAX, 16_512, 2);
    let (fleet, local) = (limits.add_listener(), limits.add_listener());
    assert_eq!(limits.open_max(&fleet), 15_000);

    let connect = |listener, count| (0..count).map(|_| Rc::downgrade(listener)).collect::<Vec<_>>();
    let workers = connect(&fleet, 15_000);
    assert_eq!(limits.open_max(&local), 1000);
    drop(workers);
    let _others = connect(&local, 6000);
    assert_eq!(limits.open_max(&fleet), 10_000);
}
