//! The process and its executor thread: clock, signals, file descriptors, random numbers, CPU profiles and notifications
//! for systemd.

pub mod clock;
pub mod ending;
pub mod executor;
pub mod interval;
pub mod memory;
pub mod messages;
pub mod notify;
pub mod pace;
pub mod process;
pub mod profiler;
pub mod random;
pub mod raw;
pub mod readiness;
pub mod ring;
pub(crate) mod supervisor;
pub mod throttle;
pub mod worker;
