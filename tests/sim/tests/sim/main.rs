//! The tests of the simulator.

mod binary;
// Other builds can't turn mutations on (`CAN_BREAK`).
#[cfg(debug_assertions)]
mod mutations;
mod scenarios;
mod seeds;
