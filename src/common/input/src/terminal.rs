//! Standard output and standard error of all programs.
//!
//! Keys, values, names and errors come from other people, and can contain commands for a terminal, or characters that change
//! how the text around them looks. [`escape`] makes them harmless, and [`Output`] calls it for everything that goes to a
//! terminal. Pipes and files get the bytes as they are. `tests/tidy` rejects other ways to print.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{self, IsTerminal, Stderr, Stdout, Write};

/// Whether line breaks and tabs belong to a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// A value, or text that the program has laid out. Line breaks and tabs stay.
    Lines,
    /// A name, a cell or a message. A line break would look like the beginning of the next one.
    OneLine,
}

/// Escapes control characters, changes of the text direction, and characters without a width. The escapes are those of JSON,
/// so JSON keeps its meaning.
#[must_use]
pub fn escape(text: &str, layout: Layout) -> Cow<'_, str> {
    let is_harmful = |character: char| match character {
        '\n' | '\t' => layout == Layout::OneLine,
        // Marks, embeddings, overrides and isolates of the text direction.
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{206f}' => true,
        // Separators of lines and paragraphs.
        '\u{2028}' | '\u{2029}' => true,
        // Joiners have no width either, but ordinary text and emoji contain them.
        '\u{ad}' | '\u{200b}' | '\u{2060}' | '\u{feff}' => true,
        _ => character.is_control(),
    };
    if !text.contains(is_harmful) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        if is_harmful(character) {
            write!(escaped, "\\u{:04x}", u32::from(character)).expect("writing to a String cannot fail");
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

/// The codes of ANSI colours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Color {
    Good = 32,
    Bad = 31,
    Odd = 33,
    Dim = 2,
}

/// A writer that escapes text if it leads to a terminal. As [`Write`], it uses [`Layout::Lines`], and each write must end at
/// the end of a character.
#[derive(Debug)]
pub struct Output<W> {
    target: W,
    is_terminal: bool,
}

#[must_use]
pub fn stdout() -> Output<Stdout> {
    Output::new(io::stdout())
}

#[must_use]
pub fn stderr() -> Output<Stderr> {
    Output::new(io::stderr())
}

/// Writes a line to standard error. If standard error is closed, the program continues without its messages.
pub fn report(line: &str) {
    stderr().line(line.as_bytes()).ok();
}

/// Prepares a name or a cell for a text with several lines that goes to standard output.
#[must_use]
pub fn item(text: &str) -> Cow<'_, str> {
    let escaped = escape(text, Layout::OneLine);
    // Few texts need the system call.
    if matches!(escaped, Cow::Owned(_)) && stdout().is_terminal() { escaped } else { Cow::Borrowed(text) }
}

impl<W: IsTerminal> Output<W> {
    pub fn new(target: W) -> Self {
        Self { is_terminal: target.is_terminal(), target }
    }
}

impl<W> Output<W> {
    /// Replaces the target by a buffer or a pager that leads to it.
    pub fn map<V>(self, wrap: impl FnOnce(W) -> V) -> Output<V> {
        Output { target: wrap(self.target), is_terminal: self.is_terminal }
    }

    pub fn target(&self) -> &W {
        &self.target
    }

    pub fn into_target(self) -> W {
        self.target
    }

    pub fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// An empty `NO_COLOR` has no effect (<https://no-color.org>). A terminal of the type `dumb` has no colours.
    pub fn has_colors(&self) -> bool {
        let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        self.is_terminal && set("NO_COLOR").is_none() && set("TERM").is_none_or(|term| term != "dumb")
    }

    fn shown<'a>(&self, bytes: &'a [u8], layout: Layout) -> Cow<'a, [u8]> {
        if self.is_terminal {
            Cow::Owned(escape(&String::from_utf8_lossy(bytes), layout).into_owned().into_bytes())
        } else {
            Cow::Borrowed(bytes)
        }
    }
}

impl<W: Write> Output<W> {
    /// Writes `bytes` as exactly one line.
    ///
    /// # Errors
    /// Those of the target.
    pub fn line(&mut self, bytes: &[u8]) -> io::Result<()> {
        let line = [&*self.shown(bytes, Layout::OneLine), b"\n"].concat();
        self.target.write_all(&line)
    }

    /// Writes `parts` as exactly one line, each in its colour if the output has colours.
    ///
    /// # Errors
    /// Those of the target.
    pub fn colored_line(&mut self, parts: &[(impl AsRef<str>, Option<Color>)]) -> io::Result<()> {
        self.colored(parts, Layout::OneLine)
    }

    /// Writes a value, which keeps its tabs, and a line break.
    ///
    /// # Errors
    /// Those of the target.
    pub fn colored_value(&mut self, text: &str, color: Option<Color>) -> io::Result<()> {
        self.colored(&[(text, color)], Layout::Lines)
    }

    fn colored(&mut self, parts: &[(impl AsRef<str>, Option<Color>)], layout: Layout) -> io::Result<()> {
        let (mut line, has_colors) = (Vec::new(), self.has_colors());
        for (text, color) in parts {
            let text = self.shown(text.as_ref().as_bytes(), layout);
            match color.filter(|_| has_colors && !text.is_empty()) {
                Some(color) => line.extend([format!("\x1b[{}m", color as u8).as_bytes(), &text, b"\x1b[0m"].concat()),
                None => line.extend_from_slice(&text),
            }
        }
        line.push(b'\n');
        self.target.write_all(&line)
    }
}

impl<W: Write> Write for Output<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let shown = self.shown(bytes, Layout::Lines);
        self.target.write_all(&shown).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.target.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn harmful_characters_are_escaped() {
        let text = "a\tb\n\x1b]0;x\x07\r\u{9b}\x7f\u{202e}\u{2067}\u{61c}\u{2028}";
        let rest = r"\u001b]0;x\u0007\u000d\u009b\u007f\u202e\u2067\u061c\u2028";
        assert_eq!(escape(text, Layout::Lines), format!("a\tb\n{rest}"));
        assert_eq!(escape(text, Layout::OneLine), format!(r"a\u0009b\u000a{rest}"));
        for text in ["", r"é \u001b", "a\u{a0}b", "👩\u{200d}🚀", "שלום"] {
            assert_eq!(escape(text, Layout::OneLine), text);
        }
    }

    #[test]
    fn only_terminals_get_escapes() {
        let written = |is_terminal| {
            let mut output = Output { target: Vec::new(), is_terminal };
            output.write_all(b"\x1b\x9b\n").unwrap();
            output.line(b"a\nb").unwrap();
            output.colored_line(&[("c\n", None), ("", Some(Color::Bad))]).unwrap();
            output.target
        };
        assert_eq!(written(false), b"\x1b\x9b\na\nb\nc\n\n");
        assert_eq!(written(true), "\\u001b\u{fffd}\na\\u000ab\nc\\u000a\n".as_bytes());
    }
}
