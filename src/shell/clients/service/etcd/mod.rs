//! What a trial adds to the services: etcd's routes at the peer URLs, and requests about leases and learners to the leader.

pub(crate) mod leases;
pub(crate) mod promotion;
pub(crate) mod routes;
