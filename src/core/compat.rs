//! Paths and names of earlier releases, so that programs that use them still compile.

pub use super::v2 as store;
