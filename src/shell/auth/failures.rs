//! Log messages about failed logins: calls of `Authenticate`, and passwords that come with a request.

use std::net::IpAddr;

use crate::core::node::Node;
use crate::history::audit::quoted;
use crate::shell::host::throttle::{Omitted, Throttle};

const LINES_MAX: u32 = 5;
const PERIOD_SECONDS: u32 = 10;

pub struct FailedLogins(Throttle);

impl Default for FailedLogins {
    fn default() -> Self {
        Self(Throttle::new(LINES_MAX, PERIOD_SECONDS))
    }
}

impl FailedLogins {
    pub fn log(&self, node: &Node, user: &str, address: Option<IpAddr>) {
        // Any other name may be a password in the wrong field.
        let exists = node.auth().password_hash(user).is_some() || node.mvcc().auth().user(user).is_some();
        let (who, why) = match exists {
            true => (format!("the user {}", quoted(user)), "wrong password"),
            false => ("a client".to_owned(), "no such user"),
        };

        let place = address.map(|address| format!(" at {address}")).unwrap_or_default();
        if let Some(line) = self.0.pass(address, &who, format!("failed login of {who}{place}: {why}")) {
            tracing::warn!("{line}");
        }
    }

    /// See [`Throttle::tick`].
    pub fn tick(&self, is_last: bool) {
        if let Some(Omitted { count, last }) = self.0.tick(is_last) {
            tracing::warn!("{count} further failed logins were not logged; the last one: {last}");
        }
    }
}
