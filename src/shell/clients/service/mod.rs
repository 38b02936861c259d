//! The services of both APIs. Each API call is a function, which answers at once or tells what the request has to wait
//! for.
//!
//! The parameter `is_current` tells that a quorum has confirmed, since the request arrived, that this member's state is
//! current. A request for this confirmation is called a round.

pub(super) mod auth;
pub(super) mod cluster;
pub(super) mod console;
pub(super) mod differing;
pub(super) mod erase;
pub(super) mod health;
pub(super) mod history;
pub(super) mod kv;
pub(super) mod lease;
pub(super) mod locks;
pub(super) mod maintenance;
pub(super) mod pages;
pub(super) mod permissions;
pub(super) mod probes;
pub(super) mod profile;
pub(super) mod routes;
pub(super) mod status;
pub(super) mod v2_admin;
pub(super) mod v2_keys;
pub(super) mod v2_watch;
pub(super) mod watch;
