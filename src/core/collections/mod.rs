//! Containers for millions of elements, which never copy or free many of them at once.
//!
//! It may use no other folder.

pub(crate) mod chunked_queue;
pub(crate) mod path_index;
pub(crate) mod slab;
pub(crate) mod sparse;
pub(crate) mod unsaved;
