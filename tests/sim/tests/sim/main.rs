//! The tests of the simulator. `search.rs` is a program of its own.
//!
//! No test calls `catch_panics`, because that would hide the messages of all failed assertions.

mod binary;
// Other builds can't turn mutations on (`CAN_BREAK`).
#[cfg(debug_assertions)]
mod detections;
#[cfg(debug_assertions)]
mod mutations;
mod scenarios;
mod seeds;
mod sickness;
