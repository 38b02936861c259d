//! Parses the command line of a program that uses clap.

use std::io::Write as _;

use clap::Parser;
use ringd_input::terminal::stderr;

/// Like [`Parser::parse`], but escapes the arguments that an error repeats.
pub fn parse<T: Parser>() -> T {
    T::try_parse().unwrap_or_else(|error| {
        if !error.use_stderr() {
            error.exit();
        }
        stderr().write_all(error.render().to_string().as_bytes()).ok();
        std::process::exit(error.exit_code())
    })
}
