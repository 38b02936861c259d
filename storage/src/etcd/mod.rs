//! All of etcd's files. Its data directory ([`dir`]) is read, kept valid during a trial, and exchanged for ringd's files at the
//! takeover. Its database and its snapshots are bbolt files, which `file` reads and `import` converts. "etcd's data directory" in
//! `FORMAT.md` describes the files. `inspect` reads them for tools, despite damage and a running etcd. `rescue` finds
//! what is left of a damaged database. All functions block.
//!
//! It may use `io`, `log`, `payload`, `snapshot` and `dir`.

#[doc(hidden)]
pub mod bolt;
#[doc(hidden)]
pub mod bolt_reader;
#[doc(hidden)]
pub mod bolt_writer;
pub mod dir;
mod error;
pub mod exchange;
#[doc(hidden)]
pub mod file;
#[doc(hidden)]
pub mod foreign;
#[doc(hidden)]
pub mod hash;
#[doc(hidden)]
pub mod import;
#[doc(hidden)]
pub mod inspect;
pub(crate) mod layout;
mod locks;
#[doc(hidden)]
pub mod notes;
#[doc(hidden)]
pub mod output;
#[doc(hidden)]
pub mod rescue;
#[doc(hidden)]
pub mod schema;
pub mod snap;
pub(crate) mod temporary;
pub mod trial_files;
pub(crate) mod wal_format;
pub mod wal_reader;
pub mod wal_scan;
mod wal_writer;
