//! Connections: the listener, the table of open connections, and the task that serves them.

mod batches;
pub mod engine;
pub mod listener;
pub mod pre_start;
pub(crate) mod ready;
pub mod state;
pub mod sweeper;
pub mod table;
mod watch_share;
