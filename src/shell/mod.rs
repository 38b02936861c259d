//! The part that does I/O: sockets, files, the clock and signals. It passes input to the core, and performs the core's effects.
//!
//! All tasks run on one thread, so they share state with `Rc<RefCell<_>>`, which is never borrowed across an `await`.
//! Only blocking work runs on other threads.

pub mod auth;
pub mod boot;
pub mod clients;
pub mod host;
pub mod member;
pub mod memory;
pub mod net;
pub mod peers;
pub mod proxy;
mod restart;
pub mod root_password;
pub mod run;
pub mod searches;
