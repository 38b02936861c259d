//! The services of both APIs. Each API call is a function, which answers at once or tells what the request has to wait
//! for.
//!
//! The parameter `is_current` tells that a ReadIndex has succeeded since the request arrived, so that this member's
//! state is current. A ReadIndex that several calls share is called a round.
//!
//! `routes` selects the service of an HTTP request, and `permissions` enforces the table in [`crate::api::access`]. `v2` and `v3`
//! have the two APIs, and `ops` the routes for operators, such as the console, the metrics and the key history.

pub(crate) mod differing;
pub(crate) mod etcd;
pub(crate) mod ops;
pub(crate) mod permissions;
pub(crate) mod routes;
pub(crate) mod v2;
pub(crate) mod v3;
