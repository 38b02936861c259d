//! A JSON parser that accepts what Go's `encoding/json` accepts, and reports errors in the same words.
//!
//! As in Go, names of members match in any case. Of several equal names, the last one whose value is not null counts.
//! Go differs for lists and pointers, which a later null resets.

/// No request needs more than four levels. Go allows 10,000.
const DEPTH_MAX: usize = 64;

/// A JSON value. No request uses numbers or booleans, so their values aren't kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JsonValue {
    /// Lookups treat a member with this value as missing.
    Null,
    Bool,
    Number,
    /// Each byte of invalid UTF-8 became U+FFFD.
    Text(String),
    Array(Vec<JsonValue>),
    /// Members in the order of the document.
    Object(Vec<(String, JsonValue)>),
}

impl JsonValue {
    /// The name of this type in Go's errors.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool => "bool",
            Self::Number => "number",
            Self::Text(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }
}

/// A value's type doesn't fit the Go field that etcd reads it into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrongType;

/// Looks up a member of an object. `None` if it is missing or null, or if `value` itself is null.
///
/// # Errors
/// `value` isn't an object.
pub fn member<'v>(value: &'v JsonValue, name: &str) -> Result<Option<&'v JsonValue>, WrongType> {
    match value {
        JsonValue::Null => Ok(None),
        JsonValue::Object(members) => {
            let found =
                members.iter().rev().find(|(key, value)| key.eq_ignore_ascii_case(name) && *value != JsonValue::Null);
            Ok(found.map(|(_, value)| value))
        }
        _ => Err(WrongType),
    }
}

/// A member that is a string, or an empty string if it is missing or null.
///
/// # Errors
/// The member isn't a string, or `value` isn't an object.
pub fn text<'v>(value: &'v JsonValue, name: &str) -> Result<&'v str, WrongType> {
    match member(value, name)? {
        None => Ok(""),
        Some(JsonValue::Text(text)) => Ok(text),
        Some(_) => Err(WrongType),
    }
}

/// A member that is a list of strings. Nulls in the list become empty strings.
///
/// # Errors
/// The member isn't such a list, or `value` isn't an object.
pub fn texts<'v>(value: &'v JsonValue, name: &str) -> Result<Option<Vec<&'v str>>, WrongType> {
    match member(value, name)? {
        None => Ok(None),
        Some(JsonValue::Array(items)) => items
            .iter()
            .map(|item| match item {
                JsonValue::Text(text) => Ok(text.as_str()),
                JsonValue::Null => Ok(""),
                _ => Err(WrongType),
            })
            .collect::<Result<Vec<_>, _>>()
            .map(Some),
        Some(_) => Err(WrongType),
    }
}

/// Reads a document that is a single value, like Go's `Unmarshal`.
///
/// # Errors
/// Go's text for the first error.
pub fn parse(bytes: &[u8]) -> Result<JsonValue, String> {
    let mut parser = Parser { bytes, at: 0 };
    let value = parser.value(0)?;
    parser.skip_blanks();
    match parser.peek() {
        None => Ok(value),
        Some(byte) => Err(invalid(byte, "after top-level value")),
    }
}

/// Reads the first value and ignores all bytes after it, like Go's `Decoder`.
///
/// # Errors
/// Go's text for the first error, except for incomplete input, where Go says `EOF` or `unexpected EOF`.
pub fn parse_first(bytes: &[u8]) -> Result<JsonValue, String> {
    Parser { bytes, at: 0 }.value(0)
}

struct Parser<'a> {
    bytes: &'a [u8],
    at: usize,
}

/// A character inside quotes, as Go's errors show it. The caller escapes the quotes themselves.
pub(super) fn escaped(character: char) -> String {
    let code = u32::from(character);
    match character {
        '\\' => r"\\".to_owned(),
        '\x07' => r"\a".to_owned(),
        '\x08' => r"\b".to_owned(),
        '\x0c' => r"\f".to_owned(),
        '\n' => r"\n".to_owned(),
        '\r' => r"\r".to_owned(),
        '\t' => r"\t".to_owned(),
        '\x0b' => r"\v".to_owned(),
        '\0'..='\x1f' | '\x7f' => format!(r"\x{code:02x}"),
        // The unprintable characters of Latin-1. Go also escapes unprintable characters beyond Latin-1.
        '\u{80}'..='\u{a0}' | '\u{ad}' => format!(r"\u{code:04x}"),
        _ => character.to_string(),
    }
}

/// Shows a byte as Go's errors do, which treat it as a code point.
fn quoted(byte: u8) -> String {
    if byte == b'\'' { r"'\''".to_owned() } else { format!("'{}'", escaped(byte.into())) }
}

fn invalid(byte: u8, context: &str) -> String {
    format!("invalid character {} {context}", quoted(byte))
}

fn ended() -> String {
    "unexpected end of JSON input".to_owned()
}

impl Parser<'_> {
    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn skip_blanks(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\r' | b'\n')) {
            self.at += 1;
        }
    }

    /// Skips blanks, and consumes the next byte.
    fn next(&mut self) -> Result<u8, String> {
        self.skip_blanks();
        let byte = self.peek().ok_or_else(ended)?;
        self.at += 1;
        Ok(byte)
    }

    fn value(&mut self, depth: usize) -> Result<JsonValue, String> {
        if depth > DEPTH_MAX {
            return Err("exceeded max depth".to_owned());
        }
        let byte = self.next()?;
        match byte {
            b'{' => self.object(depth),
            b'[' => self.array(depth),
            b'"' => Ok(JsonValue::Text(self.string()?)),
            b't' => self.word(b"true", JsonValue::Bool),
            b'f' => self.word(b"false", JsonValue::Bool),
            b'n' => self.word(b"null", JsonValue::Null),
            b'-' | b'0'..=b'9' => self.number(byte),
            _ => Err(invalid(byte, "looking for beginning of value")),
        }
    }

    fn object(&mut self, depth: usize) -> Result<JsonValue, String> {
        let mut members = Vec::new();
        let mut byte = self.next()?;
        if byte == b'}' {
            return Ok(JsonValue::Object(members));
        }
        loop {
            if byte != b'"' {
                return Err(invalid(byte, "looking for beginning of object key string"));
            }
            let name = self.string()?;
            byte = self.next()?;
            if byte != b':' {
                return Err(invalid(byte, "after object key"));
            }
            members.push((name, self.value(depth + 1)?));
            match self.next()? {
                b'}' => return Ok(JsonValue::Object(members)),
                b',' => byte = self.next()?,
                other => return Err(invalid(other, "after object key:value pair")),
            }
        }
    }

    fn array(&mut self, depth: usize) -> Result<JsonValue, String> {
        let mut items = Vec::new();
        if self.next()? == b']' {
            return Ok(JsonValue::Array(items));
        }
        self.at -= 1;
        loop {
            items.push(self.value(depth + 1)?);
            match self.next()? {
                b']' => return Ok(JsonValue::Array(items)),
                b',' => {}
                other => return Err(invalid(other, "after array element")),
            }
        }
    }

    fn word(&mut self, word: &[u8], value: JsonValue) -> Result<JsonValue, String> {
        for &expected in &word[1..] {
            let byte = self.peek().ok_or_else(ended)?;
            if byte != expected {
                let (text, expected) = (String::from_utf8_lossy(word), quoted(expected));
                return Err(invalid(byte, &format!("in literal {text} (expecting {expected})")));
            }
            self.at += 1;
        }
        Ok(value)
    }

    fn digits(&mut self, context: &str) -> Result<(), String> {
        match self.peek() {
            Some(b'0'..=b'9') => {}
            Some(byte) => return Err(invalid(byte, context)),
            None => return Err(ended()),
        }
        while matches!(self.peek(), Some(b'0'..=b'9')) {
            self.at += 1;
        }
        Ok(())
    }

    fn number(&mut self, first: u8) -> Result<JsonValue, String> {
        if first == b'-' {
            if self.peek() == Some(b'0') {
                self.at += 1;
            } else {
                self.digits("in numeric literal")?;
            }
        } else if first != b'0' {
            while matches!(self.peek(), Some(b'0'..=b'9')) {
                self.at += 1;
            }
        }
        if self.peek() == Some(b'.') {
            self.at += 1;
            self.digits("after decimal point in numeric literal")?;
        }
        if matches!(self.peek(), Some(b'e' | b'E')) {
            self.at += 1;
            if matches!(self.peek(), Some(b'+' | b'-')) {
                self.at += 1;
            }
            self.digits("in exponent of numeric literal")?;
        }
        Ok(JsonValue::Number)
    }

    /// Reads the rest of a string after its opening quote.
    fn string(&mut self) -> Result<String, String> {
        let mut text = Vec::new();
        loop {
            let byte = self.peek().ok_or_else(ended)?;
            self.at += 1;
            match byte {
                b'"' => return Ok(lossy(&text)),
                b'\\' => self.escape(&mut text)?,
                0x00..0x20 => return Err(invalid(byte, "in string literal")),
                _ => text.push(byte),
            }
        }
    }

    fn escape(&mut self, text: &mut Vec<u8>) -> Result<(), String> {
        let byte = self.peek().ok_or_else(ended)?;
        self.at += 1;
        text.push(match byte {
            b'"' | b'\\' | b'/' => byte,
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'u' => {
                let unit = self.hex4()?;
                let character = match unit {
                    0xd800..0xdc00 => self.low_surrogate(unit)?,
                    _ => char::from_u32(unit),
                };
                let character = character.unwrap_or(char::REPLACEMENT_CHARACTER);
                text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                return Ok(());
            }
            _ => return Err(invalid(byte, "in string escape code")),
        });
        Ok(())
    }

    /// Reads the second half of a surrogate pair. If none follows, nothing is consumed.
    fn low_surrogate(&mut self, high: u32) -> Result<Option<char>, String> {
        if !self.bytes[self.at..].starts_with(b"\\u") {
            return Ok(None);
        }
        let before = self.at;
        self.at += 2;
        let low = self.hex4()?;
        if (0xdc00..0xe000).contains(&low) {
            return Ok(char::from_u32(0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00)));
        }
        self.at = before;
        Ok(None)
    }

    fn hex4(&mut self) -> Result<u32, String> {
        let mut unit = 0;
        for _ in 0..4 {
            let byte = self.peek().ok_or_else(ended)?;
            let digit =
                (byte as char).to_digit(16).ok_or_else(|| invalid(byte, "in \\u hexadecimal character escape"))?;
            unit = unit * 16 + digit;
            self.at += 1;
        }
        Ok(unit)
    }
}

/// Replaces each byte of invalid UTF-8 by U+FFFD, as Go does. Rust's own conversion replaces whole sequences.
fn lossy(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(std::iter::repeat_n(char::REPLACEMENT_CHARACTER, chunk.invalid().len()));
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn errors_have_gos_words() {
        for (document, complaint) in [
            ("", "unexpected end of JSON input"),
            ("  ", "unexpected end of JSON input"),
            ("{bad", "invalid character 'b' looking for beginning of object key string"),
            ("{\"a\"1}", "invalid character '1' after object key"),
            ("{\"a\":1 2}", "invalid character '2' after object key:value pair"),
            ("[1 2]", "invalid character '2' after array element"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            ("{\"a\":1,}", "invalid character '}' looking for beginning of object key string"),
            ("nope", "invalid character 'o' in literal null (expecting 'u')"),
            ("{} x", "invalid character 'x' after top-level value"),
            ("01", "invalid character '1' after top-level value"),
            ("-x", "invalid character 'x' in numeric literal"),
            ("1.x", "invalid character 'x' after decimal point in numeric literal"),
            ("1e+x", "invalid character 'x' in exponent of numeric literal"),
            ("\"\n\"", "invalid character '\\n' in string literal"),
            ("\"\\x\"", "invalid character 'x' in string escape code"),
            ("\"\\u12g4\"", "invalid character 'g' in \\u hexadecimal character escape"),
            ("'", "invalid character '\\'' looking for beginning of value"),
            ("\"a", "unexpected end of JSON input"),
        ] {
            assert_eq!(parse(document.as_bytes()).unwrap_err(), complaint, "{document}");
        }
        for (byte, shown) in [
            (b'"', "\""),
            (b'\\', r"\\"),
            (0x07, r"\a"),
            (0x7f, r"\x7f"),
            (0x9f, r"\u009f"),
            (0xa0, r"\u00a0"),
            (0xad, r"\u00ad"),
            (0xe9, "é"),
        ] {
            let complaint = format!("invalid character '{shown}' after top-level value");
            assert_eq!(parse(&[b'0', byte]).unwrap_err(), complaint, "{byte:x}");
        }
        assert_eq!(parse(&[b'['; 100_000]).unwrap_err(), "exceeded max depth");
    }

    #[test]
    fn members_match_in_any_case_and_null_counts_as_missing() {
        let value = parse(br#"{"PeerURLs":["a",null],"peerurls":null,"x":"1","X":"2","n":[1]}"#).unwrap();
        assert_eq!(texts(&value, "peerURLs"), Ok(Some(vec!["a", ""])));
        assert_eq!(text(&value, "x"), Ok("2"));
        assert_eq!(text(&value, "missing"), Ok(""));
        assert_eq!(texts(&value, "x"), Err(WrongType));
        assert_eq!(texts(&value, "n"), Err(WrongType));
        assert_eq!(text(&JsonValue::Null, "x"), Ok(""));
        assert_eq!(text(&JsonValue::Number, "x"), Err(WrongType));
    }

    #[test]
    fn text_after_the_first_value_of_a_stream_is_ignored() {
        assert_eq!(parse_first(b" {} garbage"), Ok(JsonValue::Object(Vec::new())));
        assert!(parse_first(b"").is_err());
    }

    #[test]
    fn strings_are_unescaped_and_invalid_text_is_replaced() {
        let read = |bytes: &[u8]| parse(bytes);
        assert_eq!(read(br#""\u00e9\ud83d\ude00\ud83dx\n""#), Ok(JsonValue::Text("é😀\u{fffd}x\n".to_owned())));
        assert_eq!(read(b"\"a\xff\xfe\""), Ok(JsonValue::Text("a\u{fffd}\u{fffd}".to_owned())));
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_bytes_are_read_or_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = parse(&bytes).is_ok();
        }

        #[test]
        fn the_same_documents_are_valid_as_for_serde_json(text in "[\\[\\]{}\",:0-9a-e.nultrfs\\\\ -]{0,12}") {
            let theirs = serde_json::from_str::<serde_json::Value>(&text);
            // serde_json also rejects numbers beyond an f64 and lone surrogates.
            let words = theirs.as_ref().err().map(ToString::to_string).unwrap_or_default();
            prop_assume!(!words.contains("number out of range") && !words.contains("surrogate"));
            prop_assert_eq!(parse(text.as_bytes()).is_ok(), theirs.is_ok(), "{}", text);
        }
    }
}
