//! The files of the change index, which says which entries have changed which keys. `FORMAT.md` describes the bytes.
//!
//! The index is derived from the log, and has no values. Any part of it may be missing or damaged, so writes aren't synced.
//!
//! It may use `io`, `log::format`, `payload` and `dir::ownership`.

mod files;
mod filter;
mod notes;

#[doc(hidden)]
pub use files::parse_file_name;
pub use files::{BlockReader, DIRECTORY_NAME, IndexFiles, StoredBlock};
pub use filter::FilterItem;
pub use notes::{Note, NoteBlock, NoteKind, NotedEntry, NotedState};
