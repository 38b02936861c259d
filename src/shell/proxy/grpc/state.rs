//! The state that all clients of the gRPC proxy share, and its registration for `--resolver-prefix`.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;

use super::leases::RenewalGroups;
use super::members::MemberConnections;
use super::watches::WatchGroups;
use crate::api::v3::namespace::Namespace;
use crate::api::v3::proto::{number_in, push_number};
use crate::api::v3::registry::{RegisteredProxy, proxies, push_question, push_registration};
use crate::api::v3::rpc::Method;
use crate::api::v3::status::{LEASE_NOT_FOUND, Status};
use crate::config::commands::GrpcProxy;
use crate::shell::memory::proxy::ProxyMemory;
use crate::shell::net::headers::DateHeader;
use crate::shell::net::tls::files::TlsContext;

/// Pause after a failed registration.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Number of renewals per TTL.
const RENEWALS: u64 = 3;

/// State that all clients share.
pub struct GrpcProxyState {
    pub settings: GrpcProxy,
    /// The prefix of all keys that clients can access, if configured.
    pub namespace: Rc<Option<Namespace>>,
    pub members: Rc<MemberConnections>,
    /// TLS settings for the metrics of members.
    pub http_tls: Rc<TlsContext>,
    pub watches: WatchGroups,
    pub renewals: RenewalGroups,
    pub memory: Rc<ProxyMemory>,
    pub date: DateHeader,
    /// Number of the last client.
    pub last_client: Cell<u64>,
    /// Number of open connections.
    pub clients: Cell<u64>,
}

impl GrpcProxyState {
    /// The registration of this proxy.
    pub fn own(&self) -> RegisteredProxy {
        let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        (name, self.settings.advertised.clone())
    }

    /// The prefix of all registrations, including the namespace.
    fn registry(&self) -> String {
        format!("{}{}", self.settings.namespace, self.settings.resolver_prefix)
    }

    /// The registered proxies. If there are none or no member answers, the result only contains this proxy.
    pub async fn registered(&self) -> Vec<RegisteredProxy> {
        let mut question = Vec::new();
        push_question(&mut question, &self.registry());
        let response = self.members.ask(Method::Range, &question).await;
        let found = response.and_then(|response| Ok(proxies(&response)?)).unwrap_or_default();
        if found.is_empty() { vec![self.own()] } else { found }
    }
}

/// Keeps the proxy registered while the process runs.
pub async fn keep_registered(shared: Rc<GrpcProxyState>) {
    loop {
        if let Err(status) = register(&shared).await {
            tracing::warn!("cannot register this proxy below {}: {status}; retrying", shared.registry());
        }
        Timer::new(RETRY_PAUSE).await;
    }
}

/// Registers the proxy, and renews the lease of the registration until that fails.
async fn register(shared: &GrpcProxyState) -> Result<(), Status> {
    let seconds = shared.settings.resolver_ttl;
    let message = |number: u64| {
        let mut out = Vec::new();
        push_number(&mut out, 1, number);
        out
    };
    let lease = number_in(&shared.members.ask(Method::LeaseGrant, &message(seconds)).await?, 2)?;
    let mut put = Vec::new();
    push_registration(&mut put, &shared.registry(), &shared.own(), lease);
    shared.members.ask(Method::Put, &put).await?;
    tracing::info!("registered {:?} with {seconds}-second lease", shared.settings.advertised);
    loop {
        Timer::new(Duration::from_secs(seconds) / RENEWALS as u32).await;
        let renewed = shared.members.ask(Method::LeaseKeepAlive, &message(lease.cast_unsigned())).await?;
        if number_in(&renewed, 3)? <= 0 {
            return Err(LEASE_NOT_FOUND);
        }
    }
}
