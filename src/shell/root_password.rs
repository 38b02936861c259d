//! `ETCD_ROOT_PASSWORD`: enables authentication in both APIs before clients are served.
//!
//! Every member with a password proposes the necessary writes until they are applied. An existing user root keeps its
//! password.

use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::{Command, FormatLevel};

use super::auth::credentials::BCRYPT_COST;
use super::clients::frontend::Frontend;
use crate::config::container::RootPassword;
use crate::core::auth::{GUEST, ROOT};
use crate::core::event::{ClientToken, Input};
use crate::core::log_manager::{Admission, SizeChange};
use crate::core::node::Node;
use crate::core::v3::auth::StoredUser;
use crate::shell::host::clock;
use crate::shell::host::ending::die;

/// A token that belongs to no connection. The writes need no response, because [`enable`] polls the applied state.
const NO_CLIENT: ClientToken = ClientToken { slot: u32::MAX, generation: 0, seq: 0 };
/// The size for which each write requests room in the log.
const WRITE_BYTES: usize = 256;
/// Interval between two checks of the applied state.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// A write that isn't applied within this time is proposed again.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// Enables authentication. Must be called when this member's state is current, and before clients are served.
pub async fn apply(front: &'static Frontend, password: &RootPassword) {
    let (stored, stored_v3) = {
        let node = front.member.node.borrow();
        let of_v3 = node.mvcc().auth().user(ROOT).and_then(StoredUser::password_hash).map(str::to_owned);
        (node.auth().password_hash(ROOT).map(str::to_owned), of_v3)
    };
    let mut is_known = false;
    for (api, hash, client) in [("v2", stored, "ringctl"), ("v3", stored_v3, "ETCDCTL_API=3 etcdctl")] {
        let (Some(hash), credentials) = (hash, &front.access.credentials) else { continue };
        if credentials.is_password(password.reveal(), hash.clone()).await {
            is_known = true;
        } else if credentials.is_password(&format!("\u{feff}{}", password.reveal()), hash).await {
            // Release 0.1.0 took the byte order mark of a file for a part of the password.
            tracing::warn!(
                "the password of user root of the {api} API begins with a byte order mark (U+FEFF), followed by the \
                 password in ETCD_ROOT_PASSWORD_FILE: change it with `{client} user passwd root`"
            );
        } else {
            tracing::warn!(
                "user root of the {api} API has another password than ETCD_ROOT_PASSWORD, and keeps it: the variable counts \
                 when there is no user root yet; change it with `{client} user passwd root`"
            );
        }
    }
    if !is_enabled(&front.member.node.borrow()) {
        if let Some(flaw) = password.flaw().filter(|_| !is_known) {
            die(&format!("cannot use ETCD_ROOT_PASSWORD: {flaw}"));
        }
        enable(front, password).await;
        tracing::info!("auth is on, as ETCD_ROOT_PASSWORD asks for");
    }
    if !front.member.node.borrow().mvcc().auth().is_enabled() {
        // Some members don't have the v3 API yet. Authentication is enabled in this API when they are upgraded or
        // removed.
        let password = password.clone();
        glommio::spawn_local(async move {
            while front.member.node.borrow().format_level() < FormatLevel::LEVEL_2 {
                Timer::new(CHECK_INTERVAL).await;
            }
            enable(front, &password).await;
        })
        .detach();
    }
    let guest = front.member.node.borrow().auth().role(GUEST);
    if guest.is_ok_and(|may| may.read.iter().chain(&may.write).any(|patterns| !patterns.is_empty())) {
        tracing::warn!("requests without a password may do what the role guest allows: see `ringctl role get guest`");
    }
}

/// Whether authentication is enabled in all APIs of the cluster.
fn is_enabled(node: &Node) -> bool {
    let has_v3 = node.format_level() >= FormatLevel::LEVEL_2;
    node.auth().is_enabled() && (node.mvcc().auth().is_enabled() || !has_v3)
}

async fn enable(front: &'static Frontend, password: &RootPassword) {
    let hash = match front.access.credentials.hash(password.reveal().to_owned(), BCRYPT_COST, None).await {
        Ok(hash) => hash,
        Err(error) => die(&format!("cannot use ETCD_ROOT_PASSWORD: {error}")),
    };
    let state = || {
        let node = front.member.node.borrow();
        (node.auth().version(), node.mvcc().auth().revision())
    };
    loop {
        if is_enabled(&front.member.node.borrow()) {
            return;
        }
        let before = state();
        if front.member.disk.admit(WRITE_BYTES, SizeChange::Unchanged) == Admission::Yes {
            let command = {
                let node = front.member.node.borrow();
                let of_v3 = || node.mvcc().auth().next_to_close(&hash).map(|change| Command::V3(Write::Auth(change)));
                node.auth().next_to_close(&hash).map(Command::Auth).or_else(of_v3)
            };
            if let Some(command) = command {
                front.member.input(Input::Propose { token: NO_CLIENT, command });
            }
        }
        let proposed = clock::monotonic();
        while state() == before && proposed.elapsed() < RETRY_AFTER {
            Timer::new(CHECK_INTERVAL).await;
        }
    }
}
