//! All decisions about memory: how it is divided, who may take how much, and what happens when the process grows too large.
//!
//! [`budget`] divides `--ringd-memory` at the start. [`limits`] and [`bodies`] enforce the parts by counting bytes. Counts miss
//! the overhead of the allocator and the kernel, so [`guard`] also measures the process.

pub mod bodies;
pub mod budget;
pub mod eviction;
pub mod guard;
pub mod limits;
pub(crate) mod proxy;
pub mod thresholds;
