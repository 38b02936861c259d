//! Colours, progress bars and escaped control characters, which are only for terminals. Scripts get the text as it is.

use std::borrow::Cow;
use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use signal_hook::consts::SIGINT;
use signal_hook::flag::register_conditional_shutdown;

#[derive(Clone, Copy, Debug)]
pub enum Highlight {
    Good,
    Bad,
}

/// An empty `NO_COLOR` has no effect (<https://no-color.org>). A terminal of the type `dumb` has no colours.
fn has_colors(is_terminal: bool) -> bool {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    is_terminal && set("NO_COLOR").is_none() && set("TERM").is_none_or(|term| term != "dumb")
}

fn colored(text: &str, highlight: Highlight, has_colors: bool) -> String {
    let code = match highlight {
        Highlight::Good => 32,
        Highlight::Bad => 31,
    };
    // Trailing white space stays outside of the colour codes.
    let line = text.trim_end();
    let rest = &text[line.len()..];
    if has_colors { format!("\x1b[{code}m{line}\x1b[0m{rest}") } else { text.to_owned() }
}

/// Escapes control characters for a terminal like in JSON, because the keys and values of others could contain commands
/// for the terminal. Line breaks and tabs stay.
pub fn escape_controls(text: &str, is_terminal: bool) -> Cow<'_, str> {
    let harmful = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
    if is_terminal && text.contains(harmful) { escape(text, harmful).into() } else { text.into() }
}

/// A name in a list with one name per line. On a terminal, line breaks in the name are escaped as well.
pub fn escape_name(text: &str) -> Cow<'_, str> {
    if text.contains(char::is_control) && io::stdout().is_terminal() {
        escape(text, char::is_control).into()
    } else {
        text.into()
    }
}

fn escape(text: &str, is_harmful: impl Fn(char) -> bool) -> String {
    let mut out = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        if is_harmful(c) {
            out.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            out.push(c);
        }
    }
    out
}

/// Colours `text` for standard output, if standard output supports colours.
pub fn highlight(text: &str, highlight: Highlight) -> String {
    colored(text, highlight, has_colors(io::stdout().is_terminal()))
}

/// Colours `text` for standard error, if standard error supports colours.
pub fn highlight_error(text: &str, highlight: Highlight) -> String {
    colored(text, highlight, has_colors(stderr_is_terminal()))
}

/// Whether people can read hints on standard error.
pub fn stderr_is_terminal() -> bool {
    io::stderr().is_terminal()
}

/// Lets Ctrl-C end the program with the exit code `code`, even if a script has started the program in the background.
pub fn exit_on_interrupt(code: i32) -> io::Result<()> {
    register_conditional_shutdown(SIGINT, code, Arc::new(AtomicBool::new(true))).map(drop)
}

/// A progress bar on standard error that counts to `total`. It is hidden if standard error isn't a terminal.
pub fn progress(total: u64, what: &'static str, bytes: bool) -> ProgressBar {
    if !stderr_is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::with_draw_target(Some(total), ProgressDrawTarget::stderr());
    let counts = if bytes { "{bytes}/{total_bytes}" } else { "{pos}/{len}" };
    let bar_style = if has_colors(true) { "{bar:30.green}" } else { "{bar:30}" };
    let template = format!("{what} {bar_style} {counts} {{eta}}");
    bar.set_style(ProgressStyle::with_template(&template).expect("a fixed template"));
    bar.tick();
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colors_are_only_for_terminals() {
        assert!(!has_colors(false));
        assert_eq!(colored("x", Highlight::Good, false), "x");
        assert_eq!(colored("x", Highlight::Bad, true), "\x1b[31mx\x1b[0m");
        assert_eq!(colored("a\nb\n", Highlight::Good, true), "\x1b[32ma\nb\x1b[0m\n");
    }

    #[test]
    fn control_characters_are_escaped_on_a_terminal() {
        let hostile = "a\tb\n\x1b]0;x\x07\r\u{9b}2J\x7fé";
        assert_eq!(escape_controls(hostile, true), "a\tb\n\\u001b]0;x\\u0007\\u000d\\u009b2J\\u007fé");
        assert_eq!(escape_controls(hostile, false), hostile);
        assert_eq!(escape("a\nb", char::is_control), "a\\u000ab");
    }
}
