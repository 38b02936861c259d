//! Writes to standard output and standard error. On a terminal, control characters in the text are escaped.
//!
//! The functions that return a [`V2Exit`] print an error first, in the format of etcdctl's commands of the v2 API.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use ringd_client::ClientError;

use crate::hints::{login_flaw, v2_hint};
use crate::terminal::{Highlight, escape_controls, highlight, highlight_error, stderr_is_terminal};

/// The exit codes of the v2 API, which are those of etcdctl.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum V2Exit {
    /// Wrong usage, an error that the client found itself, or a failed call about members, users or roles.
    BadArguments = 1,
    /// No endpoint answered the request for the list of members, which precedes the command.
    NoConnection = 2,
    /// The command or help topic doesn't exist.
    NoTopic = 3,
    /// The server rejected the request, or no endpoint answered it.
    Server = 4,
    /// A member isn't healthy.
    NotHealthy = 5,
}

/// The result of a command. An `Err` has only the exit code, because the message was already printed.
pub type V2Result = Result<(), V2Exit>;

pub fn print(text: &str) {
    write_bytes(escape_controls(text, io::stdout().is_terminal()).as_bytes());
}

/// Prints bytes without a conversion, except to a terminal.
pub fn print_bytes(bytes: &[u8]) {
    if io::stdout().is_terminal() { print(&String::from_utf8_lossy(bytes)) } else { write_bytes(bytes) }
}

/// Prints a line, in colour if standard output supports colours.
pub fn print_highlighted(line: &str, color: Highlight) {
    let line = escape_controls(line, io::stdout().is_terminal());
    write_bytes(format!("{}\n", highlight(&line, color)).as_bytes());
}

/// If the reader of a pipe has closed it, the program ends successfully, like other filters.
fn write_bytes(bytes: &[u8]) {
    let mut out = io::stdout().lock();
    if let Err(e) = out.write_all(bytes).and_then(|()| out.flush()) {
        if e.kind() == io::ErrorKind::BrokenPipe {
            std::process::exit(0);
        }
        eprintln(&format!("ringctl: cannot write to standard output: {e}"));
        std::process::exit(V2Exit::BadArguments as i32);
    }
}

/// Writes a line to standard error. If standard error is closed, the command continues without its messages.
pub fn eprintln(line: &(impl Display + ?Sized)) {
    writeln!(io::stderr().lock(), "{}", escape_controls(&line.to_string(), stderr_is_terminal())).ok();
}

/// Writes a line to standard error, in colour if standard error supports colours. The colour codes surround the line, because
/// programs that control a terminal, such as `expect`, search for its complete text.
pub fn eprintln_error(line: &str) {
    let line = highlight_error(&escape_controls(line, stderr_is_terminal()), Highlight::Bad);
    writeln!(io::stderr().lock(), "{line}").ok();
}

/// The first names, separated by commas, for a message.
pub fn list_names<T: Display>(names: impl ExactSizeIterator<Item = T>) -> String {
    const NAMES_MAX: usize = 5;
    let more = if names.len() > NAMES_MAX { ", ..." } else { "" };
    names.take(NAMES_MAX).map(|name| name.to_string()).collect::<Vec<_>>().join(", ") + more
}

/// Prints a failed call after `Error:`, with all details.
pub fn call_error(error: &ClientError, exit: V2Exit) -> V2Exit {
    eprintln_error(&format!("Error:  {error}"));
    if let Some(detail) = error.detail() {
        eprintln(&detail);
    }
    print_answers_and_hint(error);
    exit
}

/// Prints the answers of servers that the text of `error` omits, and a hint for people.
fn print_answers_and_hint(error: &ClientError) {
    error.said().into_iter().for_each(eprintln);
    if let Some(flaw) = login_flaw().filter(|_| error.is_about_login()) {
        eprintln(flaw);
    }
    if let Some(hint) = v2_hint(error).filter(|_| stderr_is_terminal()) {
        eprintln(hint);
    }
}

/// Prints a failed call without `Error:`, like etcdctl's commands on members, users and roles.
pub fn plain_call_error(error: &ClientError) -> V2Exit {
    plain_call_error_as(error, error)
}

/// [`plain_call_error`] with another text.
pub fn plain_call_error_as(text: &(impl Display + ?Sized), error: &ClientError) -> V2Exit {
    eprintln(text);
    print_answers_and_hint(error);
    V2Exit::BadArguments
}

/// Prints `Error:`, followed by the text of an error that the client found itself.
pub fn usage_error(text: &str) -> V2Exit {
    eprintln_error(&format!("Error:  {text}"));
    V2Exit::BadArguments
}

/// [`usage_error`] without `Error:`.
pub fn plain_error(text: &(impl Display + ?Sized)) -> V2Exit {
    eprintln(text);
    V2Exit::BadArguments
}
