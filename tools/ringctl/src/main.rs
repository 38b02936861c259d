//! The `ringctl` program. Its code is in the library, so that the combined program of the container image can also call
//! it.

use std::process::ExitCode;

fn main() -> ExitCode {
    ringctl::main()
}
