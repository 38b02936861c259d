//! Standard output.

use std::io::Write as _;

use ringd_input::terminal::{report, stdout};

pub fn lines(lines: &[String]) -> String {
    lines.iter().flat_map(|line| [line, "\n"]).collect()
}

/// Prints results. If that fails, the program ends.
pub fn print(text: &str) {
    if let Err(error) = stdout().write_all(text.as_bytes()) {
        report(&format!("ringbench: cannot write the output: {error}"));
        std::process::exit(1);
    }
}
