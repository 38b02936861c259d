//! The program. All code is in `lib.rs`, because container images combine several programs in one executable.

use std::process::ExitCode;

/// Replaying a log allocates and frees many keys.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ringwal::main()
}
