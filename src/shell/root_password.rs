//! `ETCD_ROOT_PASSWORD`: enables authentication in both APIs before clients are served.
//!
//! Every member with a password proposes the necessary writes until they are applied. An existing user root keeps its
//! password. Users root with the password of the variable get the same hash in both APIs, which makes them one account
//! (`core/root_account.rs`).

use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::Write;

use super::auth::credentials::BCRYPT_COST;
use super::auth::waiter::Waiter;
use super::clients::frontend::Frontend;
use crate::config::container::RootPassword;
use crate::core::disk::log_manager::{Admission, SizeChange};
use crate::core::node::Node;
use crate::core::state::root_account;
use crate::core::v2::auth::GUEST;
use crate::history::audit::own_client;
use crate::shell::host::clock;
use crate::shell::host::ending::die;
use crate::shell::member::driver::NO_CLIENT;

/// The size for which each write requests room in the log.
const WRITE_BYTES: usize = 256;
/// Interval between two checks of the applied state.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// A write that isn't applied within this time is proposed again.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// Number of attempts to give both users root the same hash. A member that can't write must still serve reads.
const SHARE_ATTEMPTS: usize = 3;

/// Enables authentication. Must be called when this member's state is current, and before clients are served.
pub async fn apply(front: &'static Frontend, password: &RootPassword) {
    if front.member.node.borrow().is_in_trial() {
        if !front.member.node.borrow().mvcc().auth().is_enabled() {
            die(
                "cannot use ETCD_ROOT_PASSWORD in a trial: run `ringctl auth enable`, or set the variable after the takeover",
            );
        }
        tracing::info!("ignoring ETCD_ROOT_PASSWORD, because etcd has enabled auth");
        return;
    }

    let stored = hashes(&front.member.node.borrow()).map(|hash| hash.map(str::to_owned));
    let mut known = [None, None];
    for (index, (api, client)) in [("v2", "ringctl"), ("v3", "ETCDCTL_API=3 etcdctl")].into_iter().enumerate() {
        let (Some(hash), credentials) = (stored[index].clone(), &front.access.credentials) else { continue };
        if credentials.is_password(password.reveal(), hash.clone()).await {
            known[index] = Some(hash);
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
    let is_known = known.iter().any(Option::is_some);
    let is_own = [0, 1].map(|index| stored[index].is_none() || known[index].is_some());

    if let [Some(of_v2), Some(of_v3)] = &known
        && of_v2 != of_v3
    {
        // Earlier versions have stored a hash for each API. A change in the v2 API ends no tokens.
        let is_unchanged = |node: &Node| hashes(node) == [Some(&**of_v2), Some(&**of_v3)];
        for _ in 0..SHARE_ATTEMPTS {
            if !is_unchanged(&front.member.node.borrow()) {
                break;
            }
            propose(front, Command::Auth(root_account::set_v2_hash(of_v3))).await;
        }
    }

    if !is_enabled(&front.member.node.borrow()) {
        if let Some(flaw) = password.flaw().filter(|_| !is_known) {
            die(&format!("cannot use ETCD_ROOT_PASSWORD: {flaw}"));
        }
        enable(front, password, is_own).await;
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
            enable(front, &password, is_own).await;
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

fn hashes(node: &Node) -> [Option<&str>; 2] {
    root_account::hashes(node.auth(), node.mvcc().auth())
}

/// `is_own` tells for each API whether its root stems from the variable, or didn't exist at the start.
async fn enable(front: &'static Frontend, password: &RootPassword, is_own: [bool; 2]) {
    let new_hash =
        match front.access.credentials.hash(password.reveal().to_owned(), BCRYPT_COST, Waiter::member()).await {
            Ok(hash) => hash,
            Err(error) => die(&format!("cannot use ETCD_ROOT_PASSWORD: {error}")),
        };

    while !is_enabled(&front.member.node.borrow()) {
        // Another member may have created the first root, or its password may have changed since.
        let own_hash = |(hash, is_own): (Option<&str>, bool)| hash.filter(|_| is_own).map(str::to_owned);
        let stored = hashes(&front.member.node.borrow()).into_iter().zip(is_own).find_map(own_hash);
        let hash = stored.as_ref().unwrap_or(&new_hash);
        let command = {
            let node = front.member.node.borrow();
            let of_v3 = || node.mvcc().auth().next_to_close(hash).map(|change| Command::V3(Write::Auth(change)));
            node.auth().next_to_close(hash).map(Command::Auth).or_else(of_v3)
        };
        propose(front, command.expect("an API has no authentication")).await;
    }
}

/// Proposes a write, and waits until users or roles have changed or the write has to be repeated.
async fn propose(front: &'static Frontend, command: Command<'_>) {
    let state = || {
        let node = front.member.node.borrow();
        (node.auth().version(), node.mvcc().auth().revision())
    };
    let (before, proposed) = (state(), clock::monotonic());
    if front.member.disk.admit(WRITE_BYTES, SizeChange::Unchanged) == Admission::Yes {
        front.member.propose(NO_CLIENT, command, own_client("ETCD_ROOT_PASSWORD"), clock::now());
    }

    while state() == before && proposed.elapsed() < RETRY_AFTER {
        Timer::new(CHECK_INTERVAL).await;
    }
}
