//! The write-ahead log: its format, appends and syncs ([`wal`]), readers ([`frames`]), and what a start does with a damaged log
//! ([`recover`], [`verdict`], [`salvage`]).
//!
//! It may use `io`, `payload`, `snapshot`, `archive` and `dir::history_files`.

pub mod finder;
pub mod format;
pub mod frames;
mod hole;
#[doc(hidden)]
pub mod live;
pub mod log_reader;
pub mod outline;
mod positions;
pub mod prepare;
pub mod record;
pub mod recover;
#[doc(hidden)]
pub mod rejoin_notes;
pub mod remedy;
pub mod salvage;
pub mod scan;
pub(crate) mod segment;
pub mod sync;
pub mod verdict;
pub mod wal;
pub mod walk;
