//! Command line code that `ringctl`, `ringwal`, `ringbench` and `ringsim` share.

pub mod arguments;
pub mod decoded;
pub mod edit_distance;
pub mod filters;
pub mod man;
pub mod point;
