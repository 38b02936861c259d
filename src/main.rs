//! The program `ringd`.

/// The allocations of a request take less than half as many instructions as with the allocator of the C library.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    ringd::program::main()
}
