//! The data directory as a whole: its layout and lock ([`datadir`]), new directories for restores ([`new_data_dir`]), and the
//! owner, the mode, the size and the removal of its files.
//!
//! It may use `io`, `log`, `snapshot`, `archive`, `change_index` and `etcd`.

pub mod datadir;
pub mod history_files;
pub(crate) mod incomplete;
pub mod kept;
pub mod new_data_dir;
pub mod ownership;
pub mod private;
pub mod removed;
#[doc(hidden)]
pub mod replaced;
pub mod usage;
