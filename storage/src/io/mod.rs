//! Access to files: the traits that hide where they are ([`medium`]), a file system with its memory maps ([`fs`], [`region`]),
//! and a disk in memory that can crash ([`memory`]).
//!
//! It may use `log`, `archive` and `dir`, for the names of files, their owner and their removal.

pub mod fs;
pub mod medium;
pub mod memory;
pub mod region;
