//! Text that people write: environment variables, password files, certificates, lists.
//!
//! Such text may have been saved on Windows, exported from a spreadsheet, quoted for a shell or filled in by a template.
//! This crate has the rules for all readers in ringd and its tools:
//!
//! - [`decode`] converts the bytes of a file to text, and recognizes the encoding.
//! - [`bare`] removes white space and quotes around a value in which they have no meaning: numbers, URLs, lists.
//! - [`flaw`] finds a probable mistake in a value that has to be used unchanged: names, paths, passwords. The caller rejects
//!   the value or logs a warning.
//! - [`pem`] prepares the text of certificates and keys for a parser.
//! - [`parse_size`] reads a number of bytes with a unit, [`parse_duration_nanos`] a duration, and [`socket_path`] the URL of
//!   a Unix socket.
//!
//! The module [`terminal`] is for the other direction: text that people read.
//!
//! Messages never contain the value itself, because it may be a password. A caller may add the value of a variable unless
//! [`may_be_secret`] returns true for the variable's name.

mod duration;
mod size;
pub mod terminal;

use std::borrow::Cow;
use std::fmt;

pub use duration::parse_duration_nanos;
pub use size::{SizeError, parse_size};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Opening and closing quotes, as shells, Docker and word processors write them.
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('\u{201c}', '\u{201d}'), ('\u{2018}', '\u{2019}')];

/// Parts of the names of variables for passwords, tokens, keys and the like.
const SECRET_NAMES: [&str; 11] =
    ["AUTH", "CRED", "JWT", "KEY", "LOGIN", "PASS", "PRIVATE", "PW", "SECRET", "TOKEN", "USER"];

/// A probable mistake in a value. In messages, the text of `Display` follows the name of the variable, flag or file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The value ends with `\r`.
    CarriageReturn,
    /// The value contains an invisible character.
    Invisible(char),
    /// The value begins or ends with a space.
    Space,
    /// The value is in quotes.
    Quotes,
    /// The value contains a placeholder of a shell, a container tool or a template.
    Placeholder,
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CarriageReturn => f.write_str(
                "ends with a carriage return, because its file has Windows line ends: remove them with \
                 `sed -i 's/\\r$//' FILE`",
            ),
            Self::Invisible(BYTE_ORDER_MARK) => {
                f.write_str("contains a byte order mark (U+FEFF), which is invisible: save the file as UTF-8 without one")
            }
            Self::Invisible(character) => write!(
                f,
                "contains the invisible character U+{:04X}: type the value again instead of copying it",
                u32::from(*character)
            ),
            Self::Space => f.write_str("begins or ends with a space: remove it"),
            Self::Quotes => f.write_str(
                "is in quotes, which are part of the value, because Docker and others don't remove them: write it without \
                 quotes",
            ),
            Self::Placeholder => f.write_str(
                "contains a placeholder that was not replaced, such as ${NAME}: check the template, or set the variable that \
                 it names",
            ),
        }
    }
}

/// The text of a file: UTF-8, or UTF-16 with a byte order mark. The mark is not part of the text.
///
/// # Errors
/// The reason why the bytes aren't text, and the remedy. In messages, this text follows the name of the file.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    let wide = |order: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes[2..].as_chunks::<2>();
        let text: Result<String, _> = char::decode_utf16(pairs.iter().map(|pair| order(*pair))).collect();
        match text {
            Ok(text) if rest.is_empty() => Ok(Cow::Owned(text)),
            _ => Err("is damaged UTF-16: save it as UTF-8".to_owned()),
        }
    };
    match bytes {
        [0xff, 0xfe, ..] => return wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => return wide(u16::from_be_bytes),
        _ => {}
    }
    let text = std::str::from_utf8(bytes)
        .map_err(|error| format!("is not UTF-8 from byte {} on: save it as UTF-8", error.valid_up_to() + 1))?;
    if text.contains('\0') {
        return Err("contains NUL bytes, as UTF-16 without a byte order mark does: save it as UTF-8".to_owned());
    }
    Ok(Cow::Borrowed(text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text)))
}

/// The value without the white space, invisible characters and quotes around it.
#[must_use]
pub fn bare(value: &str) -> &str {
    let mut value = value;
    loop {
        let trimmed = value.trim_matches(|character| character == ' ' || is_invisible(character));
        match unquoted(trimmed) {
            Some(inner) => value = inner,
            None => return trimmed,
        }
    }
}

/// The first probable mistake in a value that is used unchanged.
#[must_use]
pub fn flaw(value: &str) -> Option<Flaw> {
    if value.ends_with('\r') {
        Some(Flaw::CarriageReturn)
    } else if let Some(character) = value.chars().find(|&character| is_invisible(character)) {
        Some(Flaw::Invisible(character))
    } else if value.starts_with(' ') || value.ends_with(' ') {
        Some(Flaw::Space)
    } else if unquoted(value).is_some() {
        Some(Flaw::Quotes)
    } else if has_placeholder(value) {
        Some(Flaw::Placeholder)
    } else {
        None
    }
}

/// Whether the value contains a placeholder that a shell, a container tool or a template should have replaced.
#[must_use]
pub fn has_placeholder(value: &str) -> bool {
    let encloses = |open: &str, close: &str| value.split_once(open).is_some_and(|(_, rest)| rest.contains(close));
    // systemd doesn't replace `$HOME/data` in an environment file.
    let is_variable = value.strip_prefix('$').is_some_and(|rest| {
        let name = rest.split('/').next().unwrap_or_default();
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_')
    });
    is_variable || encloses("${", "}") || encloses("$(", ")") || encloses("{{", "}}") || value.contains("<no value>")
}

/// Shows the invisible characters of a setting in a message about it, also in log files. To protect a terminal, use
/// [`terminal`].
#[must_use]
pub fn visible(text: &str) -> Cow<'_, str> {
    if !text.contains(is_invisible) {
        return Cow::Borrowed(text);
    }
    let escape = |character: char| match is_invisible(character) {
        true => character.escape_default().to_string(),
        false => character.to_string(),
    };
    text.chars().map(escape).collect()
}

/// Whether an unknown variable may contain a secret, such as a misspelled variable for a password. Messages must not
/// contain its value.
#[must_use]
pub fn may_be_secret(variable: &str) -> bool {
    // Invisible characters can be anywhere in the name.
    let name: String = variable.chars().filter(|character| character.is_ascii_graphic()).collect();
    let name = name.to_ascii_uppercase();
    SECRET_NAMES.iter().any(|part| name.contains(part))
}

/// PEM text without indentation, empty lines, quotes and a byte order mark. Parsers skip lines that they don't
/// recognize, so indentation or a byte order mark would remove a certificate from a bundle without an error. Files that
/// aren't text are returned unchanged.
#[must_use]
pub fn pem(bytes: &[u8]) -> Cow<'_, [u8]> {
    let Ok(text) = decode(bytes) else { return Cow::Borrowed(bytes) };
    // A variable that was written to a file may contain line ends as the two characters `\n`.
    let text = bare(&text).replace("\\r", "").replace("\\n", "\n");
    let mut lines = String::with_capacity(text.len() + 1);
    for line in text.split(['\r', '\n']).map(bare).filter(|line| !line.is_empty()) {
        lines.push_str(line);
        lines.push('\n');
    }
    Cow::Owned(lines.into_bytes())
}

/// The reason why a file has no PEM section of the expected kind, and the remedy. The text begins with a colon, so that
/// it can be appended to a message. Empty if the reason isn't known.
#[must_use]
pub fn why_no_pem(bytes: &[u8]) -> &'static str {
    let has = |part: &str| bytes.windows(part.len()).any(|window| window == part.as_bytes());
    if bytes.trim_ascii().is_empty() {
        ": the file is empty"
    } else if has("ENCRYPTED") {
        ": the key is encrypted, which is not supported: decrypt the key with `openssl pkey -in FILE -out NEW`"
    } else if bytes.starts_with(&[0x30]) && !bytes.is_ascii() {
        ": the file is in binary form (DER or PKCS #12): convert it to PEM with openssl"
    } else if has("-----BEGIN ") {
        ": the file has PEM data of another kind, or it is damaged"
    } else {
        ""
    }
}

/// The socket file of a URL with the scheme `unix` or `unixs`: `unix:///PATH` and `unix:/PATH` are absolute, `unix://PATH` and
/// `unix:PATH` are relative to the working directory. `None` for other URLs, for an empty path, and for `unix:PORT`, which is
/// an address of the host `unix`.
#[must_use]
pub fn socket_path(url: &str) -> Option<&str> {
    let (scheme, rest) = url.split_once(':')?;
    let is_unix = scheme.eq_ignore_ascii_case("unix") || scheme.eq_ignore_ascii_case("unixs");
    let path = rest.strip_prefix("//").unwrap_or(rest).trim_end_matches('/');
    (is_unix && !path.is_empty() && rest.parse::<u16>().is_err()).then_some(path)
}

/// The text inside the quotes around a value.
fn unquoted(value: &str) -> Option<&str> {
    QUOTES.iter().find_map(|&(open, close)| value.strip_prefix(open)?.strip_suffix(close))
}

/// Control characters, white space other than a plain space, and characters without a width. The zero-width joiner and
/// non-joiner don't count, because ordinary text and emoji contain them.
fn is_invisible(character: char) -> bool {
    character.is_control()
        || (character.is_whitespace() && character != ' ')
        || matches!(
            character,
            '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}' | BYTE_ORDER_MARK
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_in_utf_8_and_utf_16_are_decoded() {
        let wide = |order: fn(u16) -> [u8; 2], text: &str| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
        for bytes in [
            "pässword\n".as_bytes().to_vec(),
            "\u{feff}pässword\n".as_bytes().to_vec(),
            wide(u16::to_le_bytes, "\u{feff}pässword\n"),
            wide(u16::to_be_bytes, "\u{feff}pässword\n"),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok("pässword\n"), "{bytes:x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
        for (bytes, why) in [
            (&b"p\xe4ss"[..], "not UTF-8 from byte 2"),
            (b"p\0a\0", "NUL bytes"),
            (b"\xff\xfep", "damaged UTF-16"),
            (b"\xff\xfe\x00\xd8", "damaged UTF-16"),
        ] {
            assert!(decode(bytes).unwrap_err().contains(why), "{bytes:x?}");
        }
    }

    #[test]
    fn white_space_and_quotes_around_values_are_removed() {
        for value in
            ["100", "100\r", " 100 ", "\"100\"", "'100'\r\n", "\u{a0}100", "\u{feff}\"100\"", "\u{201c}100\u{201d}"]
        {
            assert_eq!(bare(value), "100", "{value:?}");
        }
        for value in ["", "\r", "\"\"", " '' "] {
            assert_eq!(bare(value), "", "{value:?}");
        }
        assert_eq!((bare("\""), bare("a b"), bare("\"a"), bare("'a\"")), ("\"", "a b", "\"a", "'a\""));
    }

    #[test]
    fn flaws_are_found_and_ordinary_values_have_none() {
        for (value, flaw) in [
            ("infra1\r", Flaw::CarriageReturn),
            ("infra1\n", Flaw::Invisible('\n')),
            ("\u{feff}infra1", Flaw::Invisible('\u{feff}')),
            ("infra1\u{a0}", Flaw::Invisible('\u{a0}')),
            ("in\u{200b}fra1", Flaw::Invisible('\u{200b}')),
            ("infra1 ", Flaw::Space),
            ("\"infra1\"", Flaw::Quotes),
            ("\u{2018}infra1\u{2019}", Flaw::Quotes),
            ("${NAME}", Flaw::Placeholder),
            ("http://$(POD_IP):2380", Flaw::Placeholder),
            ("etcd-{{ ordinal }}", Flaw::Placeholder),
            ("<no value>", Flaw::Placeholder),
            ("$HOME/data", Flaw::Placeholder),
        ] {
            assert_eq!(super::flaw(value), Some(flaw), "{value:?}");
            assert!(!flaw.to_string().contains("infra1"));
        }
        for value in
            ["", "infra1", "my data", "a\"b", "pa$$word", "$ecret", "a # b", "\"", "ü", "👩\u{200d}🚀", "{a}", "x$(y"]
        {
            assert_eq!(super::flaw(value), None, "{value:?}");
        }
    }

    #[test]
    fn urls_of_unix_sockets_have_four_forms() {
        for (url, path) in [("unix:///a/b", "/a/b"), ("UNIXS:/a/b", "/a/b"), ("unix://a:1", "a:1"), ("unix:a/b", "a/b")]
        {
            assert_eq!(socket_path(url), Some(path), "{url}");
        }
        for url in ["unix", "unix:", "unix://", "unix:///", "unix:2379", "http://a:1", "unixx://a"] {
            assert_eq!(socket_path(url), None, "{url}");
        }
    }

    #[test]
    fn invisible_characters_are_shown() {
        assert_eq!(visible("a b"), "a b");
        assert_eq!(visible("ä\r\u{a0}"), "ä\\r\\u{a0}");
    }

    #[test]
    fn names_of_secrets_are_recognized() {
        for name in [
            "RINGD_ROOT_PASSWORD",
            "ETCD_ROOT_PASSWD",
            "ETCD_root_password",
            "ETCD_ROOT_PA\u{200b}SSWORD",
            "RINGD_ROOT_PW",
            "RINGD_PEER_SECRET",
            "ETCD_TOKEN",
            "ETCD_USER",
            "ETCD_BACKUP_ACCESS_KEY",
        ] {
            assert!(may_be_secret(name), "{name}");
        }
        for name in ["ETCD_NOPE", "ETCD_SERVICE_PORT_CLIENT", "ETCD_PORT_2379_TCP_ADDR", "ETCD_HTTP_WAIT"] {
            assert!(!may_be_secret(name), "{name}");
        }
    }

    #[test]
    fn pem_sections_begin_at_the_start_of_a_line() {
        let plain = "-----BEGIN X-----\nQUJD\n-----END X-----\n";
        for text in [
            plain.to_owned(),
            plain.replace('\n', "\r\n"),
            format!("\u{feff}{plain}"),
            plain.replace('\n', "\n    "),
            plain.trim_end().replace('\n', "\\n"),
            format!("\"{}\"", plain.replace('\n', "\\n")),
            plain.replace('\n', " \n\n"),
        ] {
            assert_eq!(pem(text.as_bytes()), plain.as_bytes(), "{text:?}");
        }
        assert_eq!(pem(b"\x30\x82\xff"), &b"\x30\x82\xff"[..]);
    }

    #[test]
    fn files_without_pem_sections_are_described() {
        for (bytes, why) in [
            (&b" \n"[..], "empty"),
            (b"\x30\x82\x03\xff", "DER"),
            (b"-----BEGIN ENCRYPTED PRIVATE KEY-----", "encrypted"),
            (b"-----BEGIN CERTIFICATE-----", "another kind"),
        ] {
            assert!(why_no_pem(bytes).contains(why), "{why}");
        }
        assert_eq!(why_no_pem(b"hello"), "");
    }
}
