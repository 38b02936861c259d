//! Tests of the whole key space: comparisons with a model, and single cases.

mod cases;
mod costs;
mod exports;
mod hashes;
mod holds;
mod layers;
mod model;
mod placement;
