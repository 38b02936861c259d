//! TLS configurations, verification of certificates, and handshakes.

pub mod expiry;
pub mod files;
pub mod handshake;
pub(crate) mod own_certificate;
mod self_signed;
pub(crate) mod verify;
pub mod worker;
