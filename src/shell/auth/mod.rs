//! Authentication of clients, and their permissions.

pub mod access;
pub mod credentials;
pub mod failures;
pub mod history_access;
pub mod identity;
pub mod passwords;
pub mod tokens;
pub mod waiter;
