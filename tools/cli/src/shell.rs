//! Quotes the arguments of commands that the user copies.

use ringd_input::terminal::{Layout, escape};
use ringd_storage::log::remedy::quoted;

/// An argument as a shell needs it. It stays on one line, and has no character that a terminal would hide.
#[must_use]
pub fn shell_word(word: &[u8]) -> String {
    match str::from_utf8(word) {
        Ok(text) if escape(text, Layout::OneLine) == text => quoted(text).into_owned(),
        _ => format!("$'{}'", word.escape_ascii()),
    }
}
