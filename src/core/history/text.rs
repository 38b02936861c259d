//! Formats keys, values and times as text.

use std::fmt::Write as _;

use ringd_storage::ids::UnixNanos;
use serde_json::{Map, Value};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Longer values are cut in lists of changes.
const VALUE_CHARS_MAX: usize = 80;

/// Formats bytes as text, in which control characters and invalid UTF-8 are escaped. With `quoted`, the text is in
/// quotes. Otherwise spaces are escaped, too.
pub fn escape(bytes: &[u8], quoted: bool) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    if quoted {
        out.push('"');
    }

    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\n' => out.push_str("\\n"),
                '\t' => out.push_str("\\t"),
                '\r' => out.push_str("\\r"),
                '\\' => out.push_str("\\\\"),
                '"' if quoted => out.push_str("\\\""),
                ' ' if !quoted => out.push_str("\\x20"),
                c if c.is_control() => {
                    let mut buffer = [0; 4];
                    push_hex(&mut out, c.encode_utf8(&mut buffer).as_bytes());
                }
                c => out.push(c),
            }
        }
        push_hex(&mut out, chunk.invalid());
    }

    if quoted {
        out.push('"');
    }
    out
}

/// Formats a value, in quotes if it is empty, contains a space, or needs escaping.
#[must_use]
pub fn shown_value(bytes: &[u8]) -> String {
    escape(bytes, !is_word(bytes))
}

fn is_word(bytes: &[u8]) -> bool {
    // Without an early exit, the loop for ASCII is vectorized.
    let is_plain = |byte: &u8| *byte > b' ' && !matches!(byte, b'"' | b'\\' | 0x7f);
    !bytes.is_empty()
        && bytes.iter().fold(true, |all, byte| all & is_plain(byte))
        && (bytes.is_ascii() || str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control)))
}

/// Like [`shown_value`], but long values are cut.
#[must_use]
pub fn short_value(bytes: &[u8]) -> String {
    let text = escape(&bytes[..bytes.len().min(char::MAX_LEN_UTF8 * (VALUE_CHARS_MAX + 1))], !is_word(bytes));
    match text.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

fn push_hex(out: &mut String, bytes: &[u8]) {
    for byte in bytes {
        write!(out, "\\x{byte:02x}").expect("writing to a String never fails");
    }
}

pub fn hex(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        write!(out, "{byte:02x}").expect("writing to a String never fails");
    }
    out
}

/// Adds a text field. If the bytes are not UTF-8, the field `<name>_hex` has their exact value.
pub fn put_bytes(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    object.insert(name.to_owned(), String::from_utf8_lossy(bytes).into());
    if std::str::from_utf8(bytes).is_err() {
        object.insert(format!("{name}_hex"), hex(bytes).into());
    }
}

/// Formats a time as RFC 3339 in UTC, with as many decimals as necessary.
pub fn instant(at: UnixNanos) -> String {
    let at = OffsetDateTime::from_unix_timestamp_nanos(at.get().into()).expect("64 bits last until 2554");
    at.format(&Rfc3339).expect("a year of four digits")
}

/// Formats a time in UTC with a precision of seconds.
pub fn seconds(at: UnixNanos) -> String {
    let text = instant(at);
    text.get(..19).unwrap_or(&text).replace('T', " ")
}

/// Formats the time of day in UTC with a precision of milliseconds.
pub fn time_of_day(at: UnixNanos) -> String {
    let millis = at.get() / 1_000_000 % 86_400_000;
    let (minutes, millis) = (millis / 60_000, millis % 60_000);
    format!("{:02}:{:02}:{:02}.{:03}", minutes / 60, minutes % 60, millis / 1000, millis % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_shown_without_loss() {
        assert_eq!(escape(b"/a b\xff\n", false), "/a\\x20b\\xff\\n");
        assert_eq!(escape("\"grün\u{7}\\".as_bytes(), true), "\"\\\"grün\\x07\\\\\"");
        let mut object = Map::new();
        put_bytes(&mut object, "value", b"\xff1");
        put_bytes(&mut object, "path", b"/a");
        assert_eq!(Value::from(object).to_string(), "{\"value\":\"\u{fffd}1\",\"value_hex\":\"ff31\",\"path\":\"/a\"}");
    }

    #[test]
    fn times_are_formatted_as_dates() {
        assert_eq!(instant(UnixNanos::ZERO), "1970-01-01T00:00:00Z");
        assert_eq!(instant(UnixNanos::new(951_782_400_500_000_000)), "2000-02-29T00:00:00.5Z");
        assert_eq!(instant(UnixNanos::new(1_735_689_599_000_000_001)), "2024-12-31T23:59:59.000000001Z");
        assert_eq!(instant(UnixNanos::MAX), "2554-07-21T23:34:33.709551615Z");
        let at = UnixNanos::new(951_840_059_500_000_000);
        assert_eq!((seconds(at), time_of_day(at)), ("2000-02-29 16:00:59".to_owned(), "16:00:59.500".to_owned()));
    }

    #[test]
    fn a_short_value_is_the_beginning_of_the_whole_one() {
        for (end, quote) in [("", ""), ("é", ""), (" ", "\""), ("\\", "\""), ("\u{9b}", "\"")] {
            let value = "🚀".repeat(200) + end;
            assert_eq!(
                short_value(value.as_bytes()),
                format!("{quote}{}…", "🚀".repeat(VALUE_CHARS_MAX - quote.len()))
            );
        }
    }
}
