//! Query strings and forms, decoded as Go does in `url.ParseQuery`, `Request.ParseForm` and `mime.ParseMediaType`, with
//! the same error texts. Queries and forms without escapes are read without allocating.

use super::error::{ApiError, ErrorCode};
use crate::api::go_json::escaped;
use crate::api::scan::plain_prefix;

/// The maximum number of parameters in a content type, because the check for duplicates takes quadratic time. Usual
/// clients send one at most.
const PARAMETERS_MAX: usize = 16;
const FORM_TYPE: &[u8] = b"application/x-www-form-urlencoded";

/// The text of a name or value: a part of the input, or a range of the buffer of decoded text.
#[derive(Clone, Copy)]
pub(crate) enum ParamText<'a> {
    Input(&'a [u8]),
    Decoded { from: usize, to: usize },
}

impl<'a> ParamText<'a> {
    pub(crate) fn text(self, decoded: &'a [u8]) -> &'a [u8] {
        match self {
            Self::Input(text) => text,
            Self::Decoded { from, to } => &decoded[from..to],
        }
    }
}

/// Calls `pair` with each name and value of a query or form. The name is only valid during the call. Malformed pairs are
/// skipped, and then reported like in Go: the first bad escape, or a semicolon if there is one.
pub(crate) fn walk_pairs<'a>(
    text: &'a [u8],
    decoded: &mut Vec<u8>,
    mut pair: impl FnMut(&[u8], ParamText<'a>),
) -> Result<(), Vec<u8>> {
    if text.is_empty() {
        return Ok(());
    }

    let is_special = |byte| (byte == b'&') | (byte == b';') | (byte == b'%') | (byte == b'+');
    if plain_prefix(text, is_special) == text.len() {
        // The common case is a single pair without escapes.
        let (name, value) = cut_pair(text);
        pair(name, ParamText::Input(value));
        return Ok(());
    }

    let (mut has_semicolon, mut bad_escape) = (false, None);
    let mut rest = Some(text);
    while let Some(text) = rest {
        let end = plain_prefix(text, |byte| byte == b'&');
        let part = &text[..end];
        rest = text.get(end + 1..);
        if plain_prefix(part, |byte| byte == b';') < part.len() {
            has_semicolon = true;
            continue;
        }
        if part.is_empty() {
            continue;
        }

        let (name, value) = cut_pair(part);
        let start = decoded.len();
        let result = decode_text(name, decoded).and_then(|name| Ok((name, decode_text(value, decoded)?)));
        match result {
            Ok((name, value)) => pair(name.text(decoded), value),
            Err(bad) => {
                decoded.truncate(start);
                bad_escape.get_or_insert_with(|| escape_error(bad));
            }
        }
    }

    if has_semicolon {
        return Err(b"invalid semicolon separator in query".to_vec());
    }
    bad_escape.map_or(Ok(()), Err)
}

/// Splits a pair at the first `=`.
fn cut_pair(pair: &[u8]) -> (&[u8], &[u8]) {
    let cut = pair.iter().position(|&byte| byte == b'=').unwrap_or(pair.len());
    (&pair[..cut], pair.get(cut + 1..).unwrap_or_default())
}

/// Decodes `%XX` and `+`. The error is the input from the bad escape on.
fn decode_text<'a>(text: &'a [u8], decoded: &mut Vec<u8>) -> Result<ParamText<'a>, &'a [u8]> {
    if plain_prefix(text, |byte| (byte == b'%') | (byte == b'+')) == text.len() {
        return Ok(ParamText::Input(text));
    }
    let from = decoded.len();
    decode_percent(text, true, decoded)?;
    Ok(ParamText::Decoded { from, to: decoded.len() })
}

/// Appends `text` with its escapes decoded. `plus_is_space` decodes `+`, too.
///
/// # Errors
/// The rest of `text` from the first bad escape on.
pub(crate) fn decode_percent<'a>(text: &'a [u8], plus_is_space: bool, out: &mut Vec<u8>) -> Result<(), &'a [u8]> {
    let mut rest = text;
    loop {
        let run = plain_prefix(rest, |byte| (byte == b'%') | ((byte == b'+') & plus_is_space));
        out.extend_from_slice(&rest[..run]);
        rest = &rest[run..];
        if rest.is_empty() {
            return Ok(());
        }
        if rest[0] == b'+' {
            out.push(b' ');
            rest = &rest[1..];
            continue;
        }
        match (rest.get(1).copied().and_then(hex_digit), rest.get(2).copied().and_then(hex_digit)) {
            (Some(high), Some(low)) => out.push(high << 4 | low),
            _ => return Err(rest),
        }
        rest = &rest[3..];
    }
}

fn hex_digit(byte: u8) -> Option<u8> {
    (byte as char).to_digit(16).map(|digit| digit as u8)
}

/// Go's text for a bad escape: at most three bytes of it, quoted like in Go.
fn escape_error(bad: &[u8]) -> Vec<u8> {
    let mut words = b"invalid URL escape \"".to_vec();
    for chunk in bad[..bad.len().min(3)].utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' => words.extend_from_slice(b"\\\""),
                _ => words.extend_from_slice(escaped(character).as_bytes()),
            }
        }
        for byte in chunk.invalid() {
            words.extend_from_slice(format!("\\x{byte:02x}").as_bytes());
        }
    }
    words.push(b'"');
    words
}

/// Whether the content type is that of a form.
///
/// # Errors
/// [`ErrorCode::InvalidForm`] with Go's text if the type is malformed.
pub fn is_form(content_type: Option<&[u8]>) -> Result<bool, ApiError> {
    match content_type {
        None | Some(b"") => Ok(false),
        Some(text) if text == FORM_TYPE => Ok(true),
        Some(text) => is_form_media_type(text).map_err(|words| ApiError::request(ErrorCode::InvalidForm, words)),
    }
}

#[cold]
fn is_form_media_type(text: &[u8]) -> Result<bool, &'static str> {
    let cut = text.iter().position(|&byte| byte == b';').unwrap_or(text.len());
    let base = text[..cut].trim_ascii().to_ascii_lowercase();
    let (kind, rest) = take_token(&base);

    if kind.is_empty() {
        return Err("mime: no media type");
    }
    if !rest.is_empty() {
        let Some(rest) = rest.strip_prefix(b"/") else {
            return Err("mime: expected slash after first token");
        };
        let (subtype, rest) = take_token(rest);
        if subtype.is_empty() {
            return Err("mime: expected token after slash");
        }
        if !rest.is_empty() {
            return Err("mime: unexpected content after media subtype");
        }
    }

    let mut seen: Vec<Vec<u8>> = Vec::new();
    let mut rest = text[cut..].trim_ascii_start();
    while !rest.is_empty() {
        let Some((name, after)) = take_parameter(rest) else {
            if rest.trim_ascii() == b";" {
                break;
            }
            return Err("mime: invalid media parameter");
        };
        if seen.len() == PARAMETERS_MAX {
            return Err("mime: invalid media parameter");
        }
        if seen.contains(&name) {
            return Err("mime: duplicate parameter name");
        }
        seen.push(name);
        rest = after.trim_ascii_start();
    }

    Ok(base == FORM_TYPE)
}

/// Reads one `; name=value`, and returns the name in lower case and the rest.
fn take_parameter(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let rest = text.strip_prefix(b";")?.trim_ascii_start();
    let (name, rest) = take_token(rest);
    if name.is_empty() {
        return None;
    }
    let rest = rest.trim_ascii_start().strip_prefix(b"=")?.trim_ascii_start();
    let after = match rest.strip_prefix(b"\"") {
        Some(quoted) => skip_quoted(quoted)?,
        None => {
            let (value, after) = take_token(rest);
            if value.is_empty() {
                return None;
            }
            after
        }
    };
    Some((name.to_ascii_lowercase(), after))
}

/// Returns the text after the closing quote.
fn skip_quoted(text: &[u8]) -> Option<&[u8]> {
    let mut at = 0;
    loop {
        match *text.get(at)? {
            b'"' => return Some(&text[at + 1..]),
            b'\r' | b'\n' => return None,
            b'\\' if text.get(at + 1).copied().is_some_and(is_special) => at += 2,
            _ => at += 1,
        }
    }
}

fn take_token(text: &[u8]) -> (&[u8], &[u8]) {
    let end = text.iter().position(|&byte| !byte.is_ascii_graphic() || is_special(byte)).unwrap_or(text.len());
    text.split_at(end)
}

/// Whether a character is one of the `tspecials` of RFC 2045, which tokens can't contain.
fn is_special(byte: u8) -> bool {
    b"()<>@,;:\\\"/[]?=".contains(&byte)
}

/// Reads a bool like Go's `strconv.ParseBool`.
pub(super) fn parse_bool(text: &[u8]) -> Option<bool> {
    match text {
        b"1" | b"t" | b"T" | b"TRUE" | b"true" | b"True" => Some(true),
        b"0" | b"f" | b"F" | b"FALSE" | b"false" | b"False" => Some(false),
        _ => None,
    }
}

/// Reads a decimal number like Go's `strconv.ParseUint`: digits only, without overflow.
pub(super) fn parse_u64(text: &[u8]) -> Option<u64> {
    if text.is_empty() {
        return None;
    }
    text.iter().try_fold(0_u64, |number, &byte| {
        let digit = (byte as char).to_digit(10)?;
        number.checked_mul(10)?.checked_add(u64::from(digit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Result<Vec<(String, String)>, String> {
        let mut decoded = Vec::new();
        let mut found = Vec::new();
        walk_pairs(text.as_bytes(), &mut decoded, |name, value| found.push((name.to_vec(), value)))
            .map_err(|words| String::from_utf8(words).unwrap())?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(found.into_iter().map(|(name, value)| (text(&name), text(value.text(&decoded)))).collect())
    }

    #[test]
    fn pairs_are_split_and_decoded() {
        let found = pairs("a=1&&b&c=&%61=x%20y+z&=n&d=e=f").unwrap();
        let expected = [("a", "1"), ("b", ""), ("c", ""), ("a", "x y z"), ("", "n"), ("d", "e=f")]
            .map(|(a, b)| (a.into(), b.into()));
        assert_eq!(found, expected);
    }

    #[test]
    fn malformed_pairs_are_reported_in_gos_words() {
        assert_eq!(pairs("a=%zz").unwrap_err(), "invalid URL escape \"%zz\"");
        assert_eq!(pairs("a=%z").unwrap_err(), "invalid URL escape \"%z\"");
        assert_eq!(pairs("%=1").unwrap_err(), "invalid URL escape \"%\"");
        assert_eq!(pairs("a=%2\"").unwrap_err(), "invalid URL escape \"%2\\\"\"");
        assert_eq!(pairs("a=1;b=2").unwrap_err(), "invalid semicolon separator in query");
        assert_eq!(pairs("a=%q&a=%zz&b;").unwrap_err(), "invalid semicolon separator in query");
        assert_eq!(pairs("b;&a=%q").unwrap_err(), "invalid semicolon separator in query");
    }

    #[test]
    fn content_types_are_recognized() {
        let form = |text: &str| is_form(Some(text.as_bytes())).map_err(|error| String::from_utf8(error.cause).unwrap());
        for yes in [
            "application/x-www-form-urlencoded",
            "APPLICATION/X-WWW-FORM-URLENCODED",
            " application/x-www-form-urlencoded ; charset=UTF-8 ;",
            "application/x-www-form-urlencoded; a=\"q;\\\"\"",
        ] {
            assert_eq!(form(yes), Ok(true), "{yes}");
        }
        for no in ["", "text/plain", "form", "multipart/form-data; boundary=B"] {
            assert_eq!(form(no), Ok(false), "{no}");
        }
        for (bad, words) in [
            (";;;", "mime: no media type"),
            ("/x", "mime: no media type"),
            ("a b", "mime: expected slash after first token"),
            ("a/", "mime: expected token after slash"),
            ("a/b c", "mime: unexpected content after media subtype"),
            ("a/b; c", "mime: invalid media parameter"),
            ("a/b; c=", "mime: invalid media parameter"),
            ("a/b; c=\"d", "mime: invalid media parameter"),
            ("a/b; c=1; C=1", "mime: duplicate parameter name"),
        ] {
            assert_eq!(form(bad), Err(words.to_owned()), "{bad}");
        }
    }

    #[test]
    fn numbers_and_bools_are_strict() {
        assert_eq!(parse_u64(b"018446744073709551615"), Some(u64::MAX));
        for bad in ["", "-1", "+1", "1.5", "1_0", "18446744073709551616", "x", "１"] {
            assert_eq!(parse_u64(bad.as_bytes()), None, "{bad}");
        }
        assert_eq!([b"t".as_slice(), b"0", b"yes", b""].map(parse_bool), [Some(true), Some(false), None, None]);
    }
}
