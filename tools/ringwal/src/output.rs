//! Standard output, which has a pager for long output at a terminal.

use std::io::{BufWriter, Write};
use std::process::{Command, Stdio};

use ringd_input::terminal::{self, Output};

use crate::{CommandError, ExitStatus};

pub type Out = Output<BufWriter<Box<dyn Write>>>;

/// Standard output with a buffer.
pub fn buffered() -> Out {
    terminal::stdout().map(|stdout| BufWriter::new(Box::new(stdout.lock()) as Box<dyn Write>))
}

/// Passes the output through `less`, if standard output is a terminal and `less` exists.
pub fn through_pager(
    write: impl FnOnce(&mut Out) -> Result<ExitStatus, CommandError>,
) -> Result<ExitStatus, CommandError> {
    let less = || Command::new("less").arg("-FRX").stdin(Stdio::piped()).spawn().ok();
    let mut out = buffered();
    let mut pager = if out.is_terminal() { less() } else { None };
    if let Some(input) = pager.as_mut().and_then(|pager| pager.stdin.take()) {
        out = out.map(|_| BufWriter::new(Box::new(input) as Box<dyn Write>));
    }

    let result = write(&mut out);
    let result = finish(out, result);
    if let Some(mut pager) = pager {
        pager.wait()?;
    }
    result
}

/// Flushes and closes the output of a command that has ended with `result`.
pub fn finish(mut out: Out, result: Result<ExitStatus, CommandError>) -> Result<ExitStatus, CommandError> {
    let flushed = out.flush();
    match result? {
        // A closed pipe counts as success, and must not hide the damage.
        ExitStatus::Damaged => Ok(ExitStatus::Damaged),
        status => Ok(flushed.map(|()| status)?),
    }
}
