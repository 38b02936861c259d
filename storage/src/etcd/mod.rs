//! etcd's data directory: reading it, keeping it valid during a trial, and exchanging it for ringd's files at the takeover.
//! "etcd's data directory" in `FORMAT.md` describes the files. All functions block.

pub mod dir;
mod error;
pub mod exchange;
mod layout;
mod locks;
pub mod snap;
pub(crate) mod temporary;
pub mod trial_files;
pub(crate) mod wal_format;
pub mod wal_reader;
pub mod wal_scan;
mod wal_writer;
