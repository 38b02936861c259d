//! Command line code that `ringctl`, `ringwal`, `ringbench` and `ringsim` share.

pub mod arguments;
pub mod edit_distance;
pub mod man;
pub mod point;
