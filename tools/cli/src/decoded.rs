//! Prints decoded values and their diffs in the same way in `ringctl` and `ringwal`.

use std::io::{self, Write};

use ringd_input::terminal::{Color, Output};
use ringd_values::{Decoded, Format, Secrets};
use serde_json::{Map, Value};

/// The note after output that omits data of a Secret.
pub const SECRETS_NOTE: &str = "the data of Secrets is hidden: --show-secrets shows it";
/// Stands for a Secret whose name can't be read.
pub const HIDDEN: &str = "(hidden)";

/// The meaning of `--show-secrets`.
#[must_use]
pub const fn secrets(are_shown: bool) -> Secrets {
    if are_shown { Secrets::Shown } else { Secrets::Hidden }
}

/// The difference between two values. With `is_complete`, it includes what kubectl hides.
#[doc(hidden)]
#[must_use]
pub fn diff(key: &[u8], [before, after]: [Option<&[u8]>; 2], secrets: Secrets, is_complete: bool) -> Decoded {
    (if is_complete { ringd_values::diff } else { ringd_values::short_diff })(key, before, after, secrets)
}

/// What a list of changes shows instead of the bytes of a Kubernetes object. `None` for other values.
#[must_use]
pub fn label(key: &[u8], value: &[u8]) -> Option<String> {
    ringd_values::summary(value).or_else(|| match ringd_values::decode(key, value, Secrets::Hidden) {
        Decoded { format: Format::Encrypted, .. } => Some("(encrypted)".to_owned()),
        Decoded { has_hidden, .. } => has_hidden.then(|| HIDDEN.to_owned()),
    })
}

/// The text of a value for a command that adds a line break. Plain text stays as it is.
#[must_use]
pub fn value_text(decoded: &Decoded) -> &str {
    decoded.text.strip_suffix('\n').filter(|_| decoded.format != Format::Text).unwrap_or(&decoded.text)
}

/// Adds the text as the field `name`, with the fields that `/history` has beside a diff.
pub fn add_fields(object: &mut Map<String, Value>, name: &str, decoded: &Decoded) {
    object.insert(name.to_owned(), decoded.text.as_str().into());
    object.insert("format".to_owned(), decoded.format.name().into());
    if decoded.has_hidden {
        object.insert("secretsHidden".to_owned(), true.into());
    }
}

/// Like [`add_fields`], but also removes the stored bytes if they contain what the text hides.
pub fn add_fields_and_hide(object: &mut Map<String, Value>, name: &str, decoded: &Decoded) {
    add_fields(object, name, decoded);
    if decoded.has_hidden {
        object.retain(|name, _| !["value", "valueBase64", "prevValue", "prevValueBase64"].contains(&name.as_str()));
    }
}

/// Writes the hunks of a unified diff, in colour if the output has colours.
///
/// # Errors
/// Those of the output.
pub fn write_diff(out: &mut Output<impl Write>, diff: &str) -> io::Result<()> {
    // `lines` would drop a carriage return, which may be the only difference.
    diff.split_terminator('\n').try_for_each(|line| {
        let color = match line.as_bytes().first() {
            Some(b'+') => Some(Color::Good),
            Some(b'-') => Some(Color::Bad),
            Some(b'@' | b'\\') => Some(Color::Dim),
            _ => None,
        };
        out.colored_value(line, color)
    })
}
