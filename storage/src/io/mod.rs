//! Access to files: the traits that hide where they are ([`medium`]), a file system ([`fs`]), a disk in memory that can crash
//! ([`memory`]), buffers for direct writes ([`pages`]), and warnings about what the system lacks ([`fallback`]).
//!
//! It may use `log::format`, and `archive::pieces` and `dir` for the names, the owner and the removal of files.

#[doc(hidden)]
pub mod damage;
pub mod fallback;
pub mod fs;
#[doc(hidden)]
pub mod huge_pages;
pub mod medium;
pub mod memory;
pub mod pace;
pub mod pages;
pub mod region;
pub(crate) mod sys;
