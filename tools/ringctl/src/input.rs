//! Environment variables, lists, names, passwords and lines of standard input, as people and tools write them.
//!
//! `ringd-input` has the rules. White space and quotes around a value are removed if the value can't contain them. Names and
//! passwords are used as they are: new ones are rejected if they contain invisible characters, and a failed login
//! reports a probable mistake in them.

use std::io::{self, IsTerminal as _, Read};

use ringd_input::{Flaw, bare, decode, flaw, terminal};
use rustix::process::{Signal, kill_current_process_group};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

use crate::output::{self, V2Exit};

/// Longer lines of standard input are cut.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// Disables a special character of a terminal (`_POSIX_VDISABLE`).
const NO_KEY: u8 = 0;

/// The value of an environment variable, without white space and quotes around it; `None` if nothing is left.
pub fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name)?;
    Some(bare(&value.to_string_lossy()).to_owned()).filter(|value| !value.is_empty())
}

/// The value of an environment variable for [`list_items`], with all quotes, because the first and the last quote can belong to
/// different items.
pub fn list_variable(name: &str) -> Option<String> {
    variable(name).and_then(|_| exact_variable(name))
}

/// The value of an environment variable as it is; `None` if it is empty or not UTF-8.
pub fn exact_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The items of a list of URLs. Items can have quotes, as in etcdctl's CSV format. The complete list can also have quotes,
/// because Docker doesn't remove them. Empty items are skipped, because lists often end with a comma.
///
/// # Errors
/// A quote that isn't closed, or several URLs without a comma between them.
pub fn list_items(list: &str) -> Result<Vec<String>, String> {
    let mut found = Vec::new();
    let mut open = None;
    for part in list.split([',', '\n']) {
        let mut item = bare(part);
        if let (None, Some(quote @ ('"' | '\''))) = (open, item.chars().next()) {
            (open, item) = (Some(quote), &item[1..]);
        }
        if let Some(rest) = open.and_then(|quote| item.strip_suffix(quote)) {
            (open, item) = (None, rest);
        }
        let item = bare(item);
        if item.matches("://").count() > 1 {
            return Err(format!("{item:?} has several URLs: separate them with commas"));
        }
        if !item.is_empty() {
            found.push(item.to_owned());
        }
    }
    match open {
        None => Ok(found),
        // The words and the column of Go's CSV reader.
        Some(quote) => Err(format!(
            "parse error on line 1, column {}: extraneous or missing {quote} in quoted-field",
            list.len() + 1
        )),
    }
}

/// Rejects a new name or password with invisible characters, which can't be typed at the next login. `what` begins the message.
///
/// # Errors
/// The message.
pub fn check_new(what: &str, text: &str) -> Result<(), String> {
    match flaw(text) {
        Some(flaw @ (Flaw::CarriageReturn | Flaw::Invisible(_))) => Err(format!("{what} {flaw}")),
        _ => Ok(()),
    }
}

/// Prints `prompt` to standard output, and reads a password from standard input. A terminal doesn't show the password.
pub fn password(prompt: &str) -> Result<String, V2Exit> {
    let stdin = io::stdin();
    let shown = tcgetattr(&stdin).ok();
    let mut interrupt = None;
    if let Some(shown) = &shown {
        let mut hidden = shown.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        // Ctrl-C only ends the line, so that the terminal's settings can be restored before the process ends.
        let keys = &mut hidden.special_codes;
        let key = std::mem::replace(&mut keys[SpecialCodeIndex::VINTR], NO_KEY);
        keys[SpecialCodeIndex::VEOL] = key;
        interrupt = Some(key).filter(|key| *key != NO_KEY);
        tcsetattr(&stdin, OptionalActions::Flush, &hidden)
            .map_err(|e| output::usage_error(&format!("cannot hide the password: {e}")))?;
    }

    // The prompt follows after the input is hidden, so that the beginning of the password can't be visible.
    output::print(&terminal::item(prompt));
    let line = line_bytes(interrupt);

    if let Some(shown) = &shown {
        // An error means that the terminal is gone.
        tcsetattr(&stdin, OptionalActions::Flush, shown).ok();
    }
    output::print("\n");

    let line = match line {
        Ok(Some(bytes)) => text_of_line(bytes),
        Ok(None) => {
            // Ctrl-C at any other time also signals the whole process group, which can include a script.
            kill_current_process_group(Signal::INT).ok();
            Err("it was interrupted".to_owned())
        }
        Err(error) => Err(error.to_string()),
    };
    line.map_err(|why| output::usage_error(&format!("cannot read the password: {why}")))
}

/// The next line of standard input, without its end and without a byte order mark.
///
/// # Errors
/// The line can't be read, or isn't text.
pub fn line() -> Result<String, String> {
    let bytes = line_bytes(None).map_err(|error| error.to_string())?;
    text_of_line(bytes.unwrap_or_default())
}

/// Asks a question that has the answer yes or no. `None` if standard input isn't a terminal.
pub fn confirm(question: &str) -> Option<bool> {
    io::stdin().is_terminal().then(|| {
        output::eprintln(&format!("{question} [y/N]"));
        line().is_ok_and(|answer| matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
    })
}

/// The bytes of the next line of standard input, or `None` if `interrupt` is among them.
fn line_bytes(interrupt: Option<u8>) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    for byte in io::stdin().lock().take(LINE_BYTES_MAX).bytes() {
        let byte = byte?;
        if Some(byte) == interrupt {
            return Ok(None);
        }
        line.push(byte);
        if byte == b'\n' {
            break;
        }
    }
    Ok(Some(line))
}

fn text_of_line(mut bytes: Vec<u8>) -> Result<String, String> {
    if bytes.last() == Some(&b'\n') {
        bytes.pop();
    }
    // In big-endian UTF-16, the line feed is the second byte of a character. The first byte, which is zero, is still there.
    if matches!(bytes.as_slice(), [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) && bytes.len() % 2 == 1 {
        bytes.pop();
    }
    let text = decode(&bytes).map_err(|why| format!("standard input {why}"))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_can_have_quotes_and_white_space() {
        let both = vec!["http://a:1".to_owned(), "http://b:2".to_owned()];
        for list in [
            "http://a:1,http://b:2",
            "\"http://a:1\",\"http://b:2\"",
            "\"http://a:1,http://b:2\"",
            "'http://a:1,http://b:2'\r",
            " \"http://a:1\" , http://b:2 ,",
            "http://a:1,\nhttp://b:2\r\n",
            "\u{feff}http://a:1,\u{a0}http://b:2\u{a0}",
            ",http://a:1,,http://b:2,",
        ] {
            assert_eq!(list_items(list).as_ref(), Ok(&both), "{list:?}");
        }
        for list in ["", ",", " , \r", "\"\""] {
            assert_eq!(list_items(list), Ok(vec![]), "{list:?}");
        }
        for (list, why) in [
            ("\"http://a:1", "parse error on line 1, column 12: extraneous or missing \" in quoted-field"),
            ("http://a:1 http://b:2", "\"http://a:1 http://b:2\" has several URLs: separate them with commas"),
            ("http://a:1;http://b:2", "\"http://a:1;http://b:2\" has several URLs: separate them with commas"),
        ] {
            assert_eq!(list_items(list), Err(why.to_owned()));
        }
    }

    #[test]
    fn utf_16_and_byte_order_marks_are_supported() {
        let wide = |order: fn(u16) -> [u8; 2], text: &str| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
        let until_line_end = |bytes: Vec<u8>| {
            let end = bytes.iter().position(|byte| *byte == b'\n').map_or(bytes.len(), |at| at + 1);
            bytes[..end].to_vec()
        };
        for bytes in [
            b"pw x\n".to_vec(),
            b"pw x\r\n".to_vec(),
            b"pw x".to_vec(),
            "\u{feff}pw x\r\n".as_bytes().to_vec(),
            until_line_end(wide(u16::to_le_bytes, "\u{feff}pw x\r\nmore")),
            until_line_end(wide(u16::to_be_bytes, "\u{feff}pw x\r\nmore")),
        ] {
            assert_eq!(text_of_line(bytes.clone()).as_deref(), Ok("pw x"), "{bytes:x?}");
        }
        assert!(text_of_line(b"p\xe4\n".to_vec()).is_err_and(|why| why.starts_with("standard input is not UTF-8")));
    }

    #[test]
    fn invisible_characters_are_rejected_in_new_names() {
        assert_eq!(check_new("the name", "al"), Ok(()));
        assert_eq!(check_new("the password", "two words \""), Ok(()));
        for text in ["al\r", "\u{feff}al", "al\u{a0}", "a\u{200b}l"] {
            assert!(check_new("the name", text).is_err_and(|why| why.starts_with("the name ")), "{text:?}");
        }
    }
}
