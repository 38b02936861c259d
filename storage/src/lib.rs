//! Everything that ringd stores on the disk: the write-ahead log, snapshots, and the data directory. `FORMAT.md` documents the
//! files.
//!
//! This crate doesn't depend on raft-rs, HTTP, or an executor. Its caller performs the syncs of the log: see [`wal`].

pub mod archive;
pub mod bolt;
pub mod bolt_reader;
pub mod bolt_writer;
pub mod change_index;
pub mod codec;
mod compat;
pub mod conf_change;
pub mod datadir;
pub mod entry_finder;
pub mod etcd;
pub mod etcd_file;
pub mod etcd_hash;
pub mod etcd_import;
pub mod etcd_schema;
pub mod foreign;
pub mod format;
pub mod fs;
pub mod history_files;
pub mod ids;
mod incomplete;
pub mod log_reader;
pub mod medium;
pub mod members;
pub mod memory;
pub mod mix;
pub mod mutation;
pub mod new_data_dir;
pub mod outline;
pub mod ownership;
pub mod payload;
pub mod positions;
pub mod prepare;
pub mod private;
pub mod record;
pub mod recover;
pub mod region;
pub mod remedy;
pub mod removed;
pub mod salvage;
pub mod scan;
mod segment;
pub mod snapshot;
pub mod step;
mod sync;
pub mod usage;
pub mod verdict;
pub mod wal;
pub mod walk;

#[doc(hidden)]
pub use compat::writer;
pub use record::ENTRY_OVERHEAD_BYTES;
