//! Command line code that `ringctl`, `ringwal`, `ringbench` and `ringsim` share.

pub mod arguments;
pub mod decoded;
pub mod edit_distance;
#[doc(hidden)]
pub mod etcd;
#[doc(hidden)]
pub mod feed;
pub mod filters;
pub mod man;
pub mod point;
mod shell;

#[doc(hidden)]
pub use shell::shell_word;
