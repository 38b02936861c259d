//! The part of `ringbench` that the benchmarks of ringd also use.

pub mod grpc;
