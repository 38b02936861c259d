//! Text formats of Go's standard library and of etcdctl.

use std::fmt::Write as _;
use std::io;

use serde::Serialize;
use serde_json::ser::{CharEscape, CompactFormatter, Formatter, Serializer};
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

/// `bytes` in Go's format `%q`.
pub fn quoted(bytes: &[u8]) -> String {
    let mut out = String::from("\"");
    for part in bytes.utf8_chunks() {
        for c in part.valid().chars() {
            match c {
                '"' | '\\' => out.extend(['\\', c]),
                '\x07' => out.push_str("\\a"),
                '\x08' => out.push_str("\\b"),
                '\x0c' => out.push_str("\\f"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                '\x0b' => out.push_str("\\v"),
                _ if is_printable(c) => out.push(c),
                _ => escape(&mut out, c),
            }
        }
        part.invalid().iter().for_each(|byte| write!(out, "\\x{byte:02x}").expect("writing to a String cannot fail"));
    }
    out.push('"');
    out
}

fn escape(out: &mut String, c: char) {
    let written = match u32::from(c) {
        code @ ..0x80 => write!(out, "\\x{code:02x}"),
        code @ ..0x1_0000 => write!(out, "\\u{code:04x}"),
        code => write!(out, "\\U{code:08x}"),
    };
    written.expect("writing to a String cannot fail");
}

/// Whether Go prints a character without an escape.
fn is_printable(c: char) -> bool {
    c == ' ' || !matches!(c.general_category_group(), GeneralCategoryGroup::Separator | GeneralCategoryGroup::Other)
}

/// `\x..` for each byte.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut out, byte| {
        write!(out, "\\x{byte:02x}").expect("writing to a String cannot fail");
        out
    })
}

/// Parses the quoted text at the beginning of `text`. Returns its contents and the rest.
pub fn unquoted(text: &str) -> Option<(Vec<u8>, &str)> {
    if let Some(rest) = text.strip_prefix('`') {
        let (raw, rest) = rest.split_once('`')?;
        return Some((raw.as_bytes().to_vec(), rest));
    }
    let mut rest = text.strip_prefix('"')?;
    let mut out = Vec::new();
    loop {
        let c = rest.chars().next()?;
        rest = &rest[c.len_utf8()..];
        match c {
            '"' => return Some((out, rest)),
            '\n' => return None,
            '\\' => rest = unescape(rest, &mut out)?,
            _ => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
}

/// Parses the escape sequence after a backslash. Returns the rest.
fn unescape<'a>(text: &'a str, out: &mut Vec<u8>) -> Option<&'a str> {
    let kind = text.chars().next()?;
    let rest = &text[kind.len_utf8()..];
    let number = |digits: usize, radix| {
        let (number, rest) = rest.split_at_checked(digits)?;
        Some((u32::from_str_radix(number, radix).ok()?, rest))
    };

    let simple = match kind {
        'a' => 7,
        'b' => 8,
        'f' => 12,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 11,
        '\\' | '"' | '\'' => kind as u8,
        'x' => {
            let (byte, rest) = number(2, 16)?;
            out.push(byte as u8);
            return Some(rest);
        }
        'u' | 'U' => {
            let (code, rest) = number(if kind == 'u' { 4 } else { 8 }, 16)?;
            out.extend_from_slice(char::from_u32(code)?.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(rest);
        }
        '0'..='7' => {
            let (byte, rest) = text.split_at_checked(3)?;
            out.push(u8::from_str_radix(byte, 8).ok()?);
            return Some(rest);
        }
        _ => return None,
    };
    out.push(simple);
    Some(rest)
}

/// Splits a line into words, and removes the quotes around them. Like in etcdctl 3.4, words in single quotes are
/// truncated.
///
/// # Errors
/// A quoted word has an invalid escape sequence.
pub fn split_words(line: &str) -> Result<Vec<Vec<u8>>, &'static str> {
    let mut found: Vec<&str> = Vec::new();
    let mut rest = line;
    while let Some(c) = rest.chars().next() {
        let length = match c {
            '"' => closing_quote(rest),
            '\'' => rest[1..].find('\'').map(|at| at + 2),
            _ if c.is_whitespace() => None,
            _ => Some(rest.find(char::is_whitespace).unwrap_or(rest.len())),
        };
        // A quote without an end is skipped.
        let (word, behind) = rest.split_at(length.unwrap_or(c.len_utf8()));
        found.extend(length.map(|_| word));
        rest = behind;
    }
    let count = found.len();
    let word = |text: &str| match text.as_bytes()[0] {
        b'"' => unquoted(text).map(|(word, _)| word).ok_or("bad quoted text"),
        b'\'' => Ok(single_quoted(text, count)),
        _ => Ok(text.as_bytes().to_vec()),
    };
    found.into_iter().map(word).collect()
}

/// The text between single quotes. Like etcdctl 3.4, keeps only its first `count - 2` bytes, where `count` is the
/// number of words in the line.
fn single_quoted(text: &str, count: usize) -> Vec<u8> {
    let inner = &text.as_bytes()[1..text.len() - 1];
    inner[..count.saturating_sub(2).min(inner.len())].to_vec()
}

/// The length of the quoted text at the beginning of `text`. A quote after a backslash doesn't end it.
fn closing_quote(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    text.bytes().enumerate().skip(1).find_map(|(at, byte)| {
        let ends = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        ends.then_some(at + 1)
    })
}

/// A number of bytes with a unit: `20 kB`, `1.2 MB`.
pub fn format_size(bytes: i64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let (mut size, mut unit) = (bytes.max(0) as f64, 0);
    while size >= 1000.0 && unit + 1 < UNITS.len() {
        size /= 1000.0;
        unit += 1;
    }
    let size = (size * 10.0 + 0.5).floor() / 10.0;
    if unit == 0 || size >= 10.0 { format!("{size:.0} {}", UNITS[unit]) } else { format!("{size:.1} {}", UNITS[unit]) }
}

struct GoFormatter;

impl Formatter for GoFormatter {
    fn write_string_fragment<W: ?Sized + io::Write>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        let mut rest = fragment;
        while let Some(at) = rest.find(['<', '>', '&', '\u{2028}', '\u{2029}']) {
            let special = rest[at..].chars().next().expect("`at` is the position of a character");
            write!(writer, "{}\\u{:04x}", &rest[..at], u32::from(special))?;
            rest = &rest[at + special.len_utf8()..];
        }
        writer.write_all(rest.as_bytes())
    }

    fn write_char_escape<W: ?Sized + io::Write>(&mut self, writer: &mut W, escape: CharEscape) -> io::Result<()> {
        match escape {
            CharEscape::Backspace => writer.write_all(b"\\u0008"),
            CharEscape::FormFeed => writer.write_all(b"\\u000c"),
            other => CompactFormatter.write_char_escape(writer, other),
        }
    }
}

/// JSON with the escapes of Go's encoder.
pub fn json(value: &impl Serialize) -> String {
    let mut bytes = Vec::new();
    let written = value.serialize(&mut Serializer::with_formatter(&mut bytes, GoFormatter));
    written.expect("answers can be serialized");
    String::from_utf8(bytes).expect("JSON is text")
}

/// Parses an integer. The error is that of Go's parser.
pub fn parse_int(text: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(text, radix).map_err(|error| parse_error("ParseInt", text, &error))
}

/// Parses a hexadecimal ID. The error is that of Go's parser.
pub fn parse_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|error| parse_error("ParseUint", text, &error))
}

fn parse_error(parser: &str, text: &str, error: &std::num::ParseIntError) -> String {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    let is_too_large = matches!(error.kind(), PosOverflow | NegOverflow);
    let why = if is_too_large { "value out of range" } else { "invalid syntax" };
    format!("strconv.{parser}: parsing {text:?}: {why}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn bytes_are_quoted_like_in_go() {
        // The output of etcdctl 3.4.23.
        for (bytes, wanted) in [
            (&b"a\"b\\'"[..], r#""a\"b\\'""#),
            (b"\0\x07\x08\t\n\x0b\x0c\r\x1b\x7f", r#""\x00\a\b\t\n\v\f\r\x1b\x7f""#),
            ("é☃\u{ad}\u{301}".as_bytes(), "\"é☃\\u00ad\u{301}\""),
            (b"\xff\xfe", r#""\xff\xfe""#),
        ] {
            assert_eq!(quoted(bytes), wanted);
        }
        assert_eq!(hex(b"x y"), r"\x78\x20\x79");
    }

    #[test]
    fn lines_are_split_like_in_etcdctl() {
        for (line, wanted) in [
            ("put a 1", vec!["put", "a", "1"]),
            ("  put\ta  \"two \\\"words\\\"\" ", vec!["put", "a", "two \"words\""]),
            ("put a 'single'", vec!["put", "a", "s"]),
            ("get --limit=2 'ab'", vec!["get", "--limit=2", "a"]),
            ("a\"b c\"", vec!["a\"b", "c\""]),
            ("", vec![]),
            ("put \"open", vec!["put", "open"]),
        ] {
            let words = split_words(line).expect(line).into_iter().map(|word| String::from_utf8(word).expect("text"));
            assert_eq!(words.collect::<Vec<_>>(), wanted, "{line}");
        }
        assert!(split_words("put \"\\q\"").is_err());
    }

    #[test]
    fn sizes_have_the_format_of_etcdctl() {
        for (bytes, wanted) in [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (20_480, "20 kB"),
            (24_576, "25 kB"),
            (1_250_000, "1.3 MB"),
            (9_960_000, "10 MB"),
            (-1, "0 B"),
        ] {
            assert_eq!(format_size(bytes), wanted);
        }
    }

    #[test]
    fn json_has_the_escapes_of_go() {
        // The output of etcdctl 3.4.23.
        let value = "\u{1}\u{8}\t\n\u{b}\u{c}\r\u{1b}\u{7f}\u{9b}\"\\/<>&'\u{2028}é";
        let wanted =
            "\"\\u0001\\u0008\\t\\n\\u000b\\u000c\\r\\u001b\u{7f}\u{9b}\\\"\\\\/\\u003c\\u003e\\u0026'\\u2028é\"";
        assert_eq!(json(&value), wanted);
        assert_eq!(json(&["", "<", "a<"]), "[\"\",\"\\u003c\",\"a\\u003c\"]");
    }

    proptest! {
        #[test]
        fn quoted_bytes_can_be_parsed(bytes in any::<Vec<u8>>()) {
            let text = quoted(&bytes);
            prop_assert_eq!(unquoted(&text), Some((bytes, "")));
        }

        #[test]
        fn any_line_can_be_split(line in "\\PC*") {
            let _ = split_words(&line);
            let _ = unquoted(&line);
        }
    }
}
