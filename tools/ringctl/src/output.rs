//! Writes to standard output and standard error. [`ringd_input::terminal`] escapes the text for a terminal.
//!
//! The functions that return a [`V2Exit`] print an error first, in the format of etcdctl's commands of the v2 API.

use std::fmt::Display;
use std::io::{self, Stdout, Write};

use ringd_client::ClientError;
use ringd_input::terminal::{Color, Output, report, stderr, stdout};

use crate::hints::{V2_IS_OFF, login_flaw, v2_hint};
use crate::terminal::stderr_is_terminal;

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

/// Prints a value or a text with several lines. Names in the text need [`ringd_input::terminal::item`].
pub fn print(text: &str) {
    print_bytes(text.as_bytes());
}

/// [`print()`] for bytes that may not be text.
pub fn print_bytes(bytes: &[u8]) {
    write(|out| out.write_all(bytes));
}

/// Prints exactly one line.
pub fn println(line: &str) {
    write(|out| out.line(line.as_bytes()));
}

/// Prints a line, in colour if standard output supports colours.
pub fn print_highlighted(line: &str, color: Color) {
    write(|out| out.colored_line(&[(line, Some(color))]));
}

/// Prints the hunks of a unified diff.
pub fn print_diff(diff: &str) {
    write(|out| ringd_cli::decoded::write_diff(out, diff));
}

/// If the reader of a pipe has closed it, the program ends successfully, like other filters.
fn write(write: impl FnOnce(&mut Output<Stdout>) -> io::Result<()>) {
    let mut out = stdout();
    if let Err(e) = write(&mut out).and_then(|()| out.flush()) {
        if e.kind() == io::ErrorKind::BrokenPipe {
            std::process::exit(0);
        }
        eprintln(&format!("ringctl: cannot write to standard output: {e}"));
        std::process::exit(V2Exit::BadArguments as i32);
    }
}

/// Writes exactly one line to standard error.
pub fn eprintln(line: &(impl Display + ?Sized)) {
    report(&line.to_string());
}

/// [`eprintln()`] in red, if standard error supports colours.
pub fn eprintln_highlighted(line: &str) {
    stderr().colored_line(&[(line, Some(Color::Bad))]).ok();
}

/// Writes a text with several lines to standard error.
pub fn eprint_lines(text: &str) {
    stderr().write_all(format!("{text}\n").as_bytes()).ok();
}

/// Writes a line to standard error, in colour if standard error supports colours. The colour codes surround the line, because
/// programs that control a terminal, such as `expect`, search for its complete text.
pub fn eprintln_error(line: &str) {
    stderr().colored_line(&[(line, Some(Color::Bad))]).ok();
}

/// The lines of `text`, which describes `error`. Only the failures of several endpoints have a line each. Other line breaks
/// come from a server.
pub fn lines_of<'a>(text: &'a str, error: &ClientError) -> Vec<&'a str> {
    if matches!(error, ClientError::Unavailable(_)) { text.split('\n').collect() } else { vec![text] }
}

/// The first names, separated by commas, for a message.
pub fn list_names<T: Display>(names: impl ExactSizeIterator<Item = T>) -> String {
    const NAMES_MAX: usize = 5;
    let more = if names.len() > NAMES_MAX { ", ..." } else { "" };
    names.take(NAMES_MAX).map(|name| name.to_string()).collect::<Vec<_>>().join(", ") + more
}

/// Prints a failed call after `Error:`, with all details.
pub fn call_error(error: &ClientError, exit: V2Exit) -> V2Exit {
    lines_of(&format!("Error:  {error}"), error).into_iter().for_each(eprintln_error);
    if let Some(detail) = error.detail() {
        eprint_lines(&detail);
    }
    print_responses_and_hint(error);
    exit
}

/// Prints the answers of servers that the text of `error` omits, and a hint for people.
fn print_responses_and_hint(error: &ClientError) {
    error.said().into_iter().for_each(eprintln);
    if error.is_v2_off() {
        eprintln(V2_IS_OFF);
    }
    if let Some(flaw) = login_flaw().filter(|_| error.is_about_login()) {
        eprintln(flaw);
    }
    if let Some(hint) = v2_hint(error).filter(|_| stderr_is_terminal()) {
        eprint_lines(hint);
    }
}

/// Prints a failed call without `Error:`, like etcdctl's commands on members, users and roles.
pub fn plain_call_error(error: &ClientError) -> V2Exit {
    plain_call_error_as(error, error)
}

/// [`plain_call_error`] with another text.
pub fn plain_call_error_as(text: &(impl Display + ?Sized), error: &ClientError) -> V2Exit {
    lines_of(&text.to_string(), error).into_iter().for_each(eprintln);
    print_responses_and_hint(error);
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
