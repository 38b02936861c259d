//! The calls of a connection: their states, their results, and their responses.
//!
//! | module | content |
//! |---|---|
//! | `session`, `calls` | which call runs next, and what a service can wait for |
//! | `long` | calls with several steps, such as a lock or a download |
//! | `values` | values on disk, for which a call waits while others are served |
//! | `deliver` | the results of a turn, which go to their connections |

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
