//! The gateway's check of a member.
//!
//! The gateway doesn't know the protocol of its endpoints, and has no certificate. It asks for `/health` without TLS, and then
//! with TLS. If neither works, the check only shows that the endpoint responds. Members log such attempts, so the check is
//! then only repeated after [`OTHER_PAUSE`], or when a client gets no response.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringd_failover::CHECK_PATH;

use super::failover::{MemberCheck, MemberFault};
use crate::config::tls::TlsSettings;
use crate::config::url::Url;
use crate::shell::host::clock;
use crate::shell::net::dial::{CONNECT_LIMIT, connect_socket};
use crate::shell::net::stream::Stream;
use crate::shell::net::tls::files::{TlsContext, TlsPurpose};
use crate::shell::net::{http_client, tls};

/// Time between two checks of an endpoint without a usable `/health`.
const OTHER_PAUSE: Duration = Duration::from_secs(600);

/// How an endpoint has answered its last check.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Plain,
    Tls,
    /// The endpoint requires a certificate, or has no `/health`. It was checked at this time.
    Other(Instant),
}

/// Checks whether a member can serve the clients of the gateway.
pub struct GatewayCheck {
    /// Accepts any certificate. A check contains no secret, and clients verify the member themselves.
    tls: TlsContext,
    protocols: RefCell<BTreeMap<Rc<Url>, Protocol>>,
}

impl GatewayCheck {
    /// # Errors
    /// TLS is not available.
    pub fn new() -> Result<Self, String> {
        let settings = TlsSettings { any_server: true, ..TlsSettings::default() };
        let tls = TlsContext::open(&settings, Vec::new(), TlsPurpose::Proxied, Rc::default())?;
        Ok(Self { tls, protocols: RefCell::default() })
    }

    /// Records that an endpoint hasn't responded to a client, so that the next check isn't skipped.
    pub fn suspect(&self, url: &Url) {
        let mut protocols = self.protocols.borrow_mut();
        if matches!(protocols.get(url), Some(Protocol::Other(_))) {
            protocols.remove(url);
        }
    }

    /// Returns the body of `/health`, or `None` if the endpoint doesn't offer it with this protocol.
    async fn health(&self, url: &Url, protocol: Protocol) -> io::Result<Option<Vec<u8>>> {
        let socket = connect_socket(url, CONNECT_LIMIT).await?;
        let response = async {
            let mut stream = match protocol {
                Protocol::Tls => tls::handshake::dial(&self.tls, url, socket).await?,
                _ => Stream::Plain(socket),
            };
            http_client::get_on(&mut stream, url, CHECK_PATH).await
        };
        Ok(response
            .await
            .ok()
            .filter(|response| matches!(response.head.status, 200 | 503))
            .map(|response| response.body))
    }
}

impl MemberCheck for GatewayCheck {
    async fn check(self: Rc<Self>, url: &Rc<Url>) -> Result<(), MemberFault> {
        let known = self.protocols.borrow().get(url).copied();
        let candidates = match known {
            Some(Protocol::Other(checked)) if checked.elapsed() < OTHER_PAUSE => return Ok(()),
            Some(Protocol::Tls) => [Protocol::Tls, Protocol::Plain],
            None if url.is_secure() => [Protocol::Tls, Protocol::Plain],
            _ => [Protocol::Plain, Protocol::Tls],
        };

        for protocol in candidates {
            if let Some(body) = self.health(url, protocol).await.map_err(|error| MemberFault::unreachable(&error))? {
                self.protocols.borrow_mut().insert(Rc::clone(url), protocol);
                return MemberFault::check_response(&body);
            }
        }

        // A member that is stopping or overloaded also closes connections without a response.
        if matches!(known, Some(Protocol::Plain | Protocol::Tls)) {
            self.protocols.borrow_mut().remove(url);
            return Err(MemberFault::silent());
        }
        self.protocols.borrow_mut().insert(Rc::clone(url), Protocol::Other(clock::monotonic()));
        Ok(())
    }
}
