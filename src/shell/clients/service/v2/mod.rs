//! The services of the v2 API.

pub(crate) mod admin;
pub(crate) mod keys;
pub(crate) mod large;
pub(crate) mod watch;
