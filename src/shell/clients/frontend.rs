//! State that all connections share.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use glommio::sync::Semaphore;

use super::call::responder::Responder;
use super::connection::table::ConnectionTable;
use super::fan_out::FanOut;
use super::service::etcd::leases::LeaderConnections;
use super::service::v2::large::LargeSlots;
use super::service::v3::kv::KEYS_AT_ONCE;
use super::version;
use crate::api::v3::rpc::Method;
use crate::config::{LogClients, LogLevel, RingKind, V3Limits};
use crate::core::effects::Unavailability;
use crate::metrics::CallName;
use crate::shell::auth::access::AccessControl;
use crate::shell::auth::failures::FailedLogins;
use crate::shell::auth::passwords::Passwords;
use crate::shell::clients::service::ops::console_keys::Decoder;
use crate::shell::host::process;
use crate::shell::host::profiler::Profiler;
use crate::shell::member::driver::LocalMember;
use crate::shell::memory::requests::DECOMPRESSIONS_MAX;
use crate::shell::net::headers::CorsLayer;
use crate::shell::net::listen::Audience;
use crate::shell::net::tls::files::TlsContext;
use crate::shell::net::turns::Turns;
use crate::shell::searches::{HistoryFiles, Searches};
use crate::wire::http_request::Limits;

/// Parts of the process that `main.rs` creates before the start of the shell.
pub struct Services {
    pub set_log_level: Box<dyn Fn(LogLevel)>,
    /// Number of log messages that were lost, because an output was too slow or failed.
    pub lost_log_lines: Box<dyn Fn() -> u64>,
    pub ring: RingKind,
}

/// What the web console needs to request the metrics of other members, and to decode values.
pub struct Console {
    pub peer_tls: Rc<TlsContext>,
    /// Number of requests in progress.
    pub asking: Cell<u32>,
    pub decoder: Decoder,
}

impl Console {
    pub fn new(peer_tls: Rc<TlsContext>) -> Self {
        Self { peer_tls, asking: Cell::new(0), decoder: Decoder::default() }
    }
}

/// Limits for a request.
#[derive(Clone, Copy, Debug)]
pub struct RequestLimits {
    pub http1: Limits,
    pub v3: V3Limits,
}

/// The state that all connections share.
pub struct Frontend {
    /// The member that serves the connections.
    pub member: Rc<LocalMember>,
    pub connections: RefCell<ConnectionTable>,
    /// Identifies clients, and checks their permissions.
    pub access: AccessControl,
    pub passwords: Rc<Passwords>,
    pub failed_logins: FailedLogins,
    /// The details about a client that are stored with raft log entries.
    pub log_clients: LogClients,
    /// The version of etcd in responses to clients.
    pub etcd_version: String,
    /// The hash of `--initial-cluster-token`.
    pub cluster_token: u64,
    pub responder: Responder,
    pub limits: RequestLimits,
    pub services: Services,
    pub profiler: Profiler,
    /// `None` if `--ringd-ui` is disabled.
    pub console: Option<Console>,
    /// Searches in the history of keys.
    pub searches: Searches,
    /// Number of file descriptors that were open when this value was created.
    pub fds_at_start: u64,
    /// When the current iteration of the loop in `engine.rs` began, by the monotonic clock.
    pub now: Cell<Instant>,
    /// Seconds since the start, for time limits.
    pub second: Cell<u32>,
    /// Number of [`V3Limits::progress_step`]s since the start. May wrap.
    pub progress_step: Cell<u32>,
    /// The TLS configurations for clients and for members.
    pub tls: [Rc<TlsContext>; 2],
    /// Number of bytes that were sent to clients.
    pub sent_bytes: Cell<u64>,

    pub decompressions: Turns,
    pub fan_out: FanOut,
    /// Limits the number of large responses to GETs.
    pub large_gets: LargeSlots,
    pub leader_connections: LeaderConnections,
    is_ready: Cell<bool>,
    is_stopping: Cell<bool>,
    /// Closed when the process stops. It never has permits.
    running: Semaphore,
}

/// Settings of the front end.
pub struct FrontendOptions {
    pub access: AccessControl,
    pub passwords: Rc<Passwords>,
    pub log_clients: LogClients,
    pub etcd_version: String,
    /// The hash of `--initial-cluster-token`.
    pub cluster_token: u64,
    pub limits: RequestLimits,
    pub cors: CorsLayer,
    pub services: Services,
    pub profiler: Profiler,
    pub console: Option<Console>,
    pub history: HistoryFiles,
    pub tls: [Rc<TlsContext>; 2],
}

impl Frontend {
    /// Creates the state, which exists until the process ends. Clients are served after [`Frontend::begin_service`].
    #[must_use]
    pub fn new(member: Rc<LocalMember>, options: FrontendOptions) -> &'static Self {
        member.metrics.calls.begin(Method::ALL.iter().map(|method| {
            let (service, name) = method.names();
            CallName { service, method: name, kind: method.kind().label() }
        }));
        member.node.borrow_mut().mvcc_mut().pin_ranges_above(KEYS_AT_ONCE);
        let cluster = member.node.borrow().config().cluster;
        Box::leak(Box::new(Self {
            connections: RefCell::default(),
            access: options.access,
            passwords: options.passwords,
            failed_logins: FailedLogins::default(),
            decompressions: Turns::new(DECOMPRESSIONS_MAX),
            log_clients: options.log_clients,
            etcd_version: options.etcd_version,
            cluster_token: options.cluster_token,
            responder: Responder::new(cluster, options.cors, Rc::clone(&member.metrics)),
            limits: options.limits,
            services: options.services,
            profiler: options.profiler,
            console: options.console,
            searches: Searches::new(
                options.history,
                Arc::clone(&member.index),
                Arc::clone(&member.applied),
                Arc::clone(&member.memory.process.is_short),
            ),
            fds_at_start: process::list_fds(),
            now: Cell::new(member.clock.begun.0),
            second: Cell::new(0),
            progress_step: Cell::new(0),
            tls: options.tls,
            sent_bytes: Cell::new(0),
            leader_connections: LeaderConnections::default(),

            fan_out: FanOut::default(),
            large_gets: LargeSlots::default(),
            is_ready: Cell::new(false),
            is_stopping: Cell::new(false),
            running: Semaphore::new(0),
            member,
        }))
    }

    /// Logs how many messages were omitted, when that is due. Must be called once a second, and when the process stops.
    pub fn report_omitted(&self, is_last: bool) {
        self.member.changes.tick(is_last);
        self.member.full_prefixes.tick(is_last);
        self.failed_logins.tick(is_last);
    }

    /// Whether clients are served. Everything that was acknowledged before the start is applied before that.
    #[inline]
    pub fn is_ready(&self) -> bool {
        self.is_ready.get()
    }

    /// Whether clients are rejected, because the state of this member differs from that of the majority.
    #[inline]
    pub fn state_differs(&self) -> bool {
        self.member.node.borrow().state_differs()
    }

    /// Why this member moves its clients to the others, if it does.
    #[inline]
    pub fn unavailability(&self) -> Option<Unavailability> {
        self.member.node.borrow().unavailability()
    }

    /// See [`Unavailability::is_lagging`].
    pub fn is_lagging(&self) -> bool {
        self.member.node.borrow().is_lagging()
    }

    /// See [`Unavailability::is_stuck`].
    #[inline]
    pub fn is_stuck(&self) -> bool {
        self.unavailability().is_some_and(Unavailability::is_stuck)
    }

    /// Whether etcd can start on this member's data directory.
    pub fn is_way_back_open(&self) -> bool {
        self.member.disk.mirror.is_active()
    }

    /// The version of etcd that this member reports to clients.
    pub fn reported_version(&self) -> String {
        version::in_trial(&self.member, &self.etcd_version)
            .map_or_else(|| self.etcd_version.clone(), |release| release.to_string())
    }

    /// Starts to serve clients.
    pub fn begin_service(&self) {
        self.is_ready.set(true);
        self.wake_all();
    }

    /// Whether the process is stopping.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }

    /// Whether connections are closed after the requests in progress. This is also the case for clients of a removed
    /// member, which continues to serve other members.
    #[must_use]
    pub fn is_closing(&self, audience: Audience) -> bool {
        self.is_stopping() || (self.member.is_removed.get() && audience == Audience::Clients)
    }

    /// Closes all connections after the requests in progress.
    pub fn begin_stop(&self) {
        self.is_stopping.set(true);
        self.running.close();
        self.wake_all();
    }

    /// Waits for [`Frontend::begin_stop`].
    pub async fn wait_for_stop(&self) {
        drop(self.running.acquire(1).await);
    }

    /// Makes all connections check again what they wait for.
    pub fn wake_all(&self) {
        for conn in self.connections.borrow().iter() {
            conn.wake();
        }
    }
}
