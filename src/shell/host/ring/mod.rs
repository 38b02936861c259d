//! The io_uring implementation that glommio runs on.
//!
//! glommio expects three io_uring instances per thread. This module emulates them inside the process on top of one epoll
//! instance ([`epoll`]). Only disk operations are executed elsewhere: by the kernel's io_uring, or by a thread pool
//! ([`disk`]). The choice is made once, before the executor is built. It also applies to sockets in a [`batch`].
//!
//! The linker redirects liburing's system calls to [`seam`] (see `src/build.rs`). Every program that runs a glommio
//! executor must therefore be linked with the arguments of that script.

mod abi;
pub mod batch;
mod calls;
mod disk;
mod epoll;
mod kernel;
mod queues;
mod seam;
pub mod spin;
#[cfg(test)]
mod tests;
mod workers;
mod write;

pub use disk::{choose, warn_of_threads};
pub use seam::expire_timeouts;
pub use write::write_and_sync;
