//! The calls of a connection: their states, their results, and their responses.

pub(crate) mod calls;
pub mod deliver;
pub(crate) mod failure;
pub(crate) mod long;
pub(crate) mod mailbox;
pub(crate) mod respond;
pub mod responder;
pub(crate) mod results;
pub(crate) mod session;
pub(crate) mod state;
pub(crate) mod task;
pub(crate) mod values;
pub(crate) mod writers;
