//! The programs of the container image in one file, so that their common code is stored once. The name by which the
//! file is called selects the program.

use std::path::PathBuf;
use std::process::ExitCode;

/// The allocations of a request take less than half as many instructions as with the allocator of the C library.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let program = std::env::args_os().next().map(PathBuf::from).unwrap_or_default();
    match program.file_name().and_then(|name| name.to_str()) {
        Some("ringctl" | "etcdctl" | "etcdutl") => ringctl::main(),
        Some("ringwal") => ringwal::main(),
        _ => ringd::program::main(),
    }
}
