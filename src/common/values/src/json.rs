//! Indents JSON. Only white space changes: a parsed tree would round long numbers and drop repeated names.

use serde::de::IgnoredAny;

use crate::INDENTED_BYTES_MAX;

/// `None` unless the text is an object or an array.
pub(crate) fn indent(text: &str) -> Option<String> {
    if !text.trim_start().starts_with(['{', '[']) {
        return None;
    }
    serde_json::from_str::<IgnoredAny>(text).ok()?;

    let (mut out, mut depth, mut previous) = (String::new(), 0, "");
    for token in tokens(text) {
        let (is_first, is_end) = (matches!(previous, "{" | "["), matches!(token, "}" | "]"));
        depth = depth + usize::from(is_first) - usize::from(is_end);
        if is_first != is_end || previous == "," {
            out.push('\n');
            out += &"  ".repeat(depth);
        } else if previous == ":" {
            out.push(' ');
        }

        out += token;
        previous = token;
        if out.len() > INDENTED_BYTES_MAX {
            return None;
        }
    }
    Some(out + "\n")
}

/// Splits JSON into strings and other single characters, without white space.
pub(crate) fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        rest = rest.trim_ascii_start();
        let mut end = rest.chars().next()?.len_utf8();
        if rest.starts_with('"') {
            loop {
                end += memchr::memchr2(b'"', b'\\', rest.as_bytes().get(end..)?)? + 1;
                if rest.as_bytes()[end - 1] == b'"' {
                    break;
                }
                end += 1;
            }
        }

        let token;
        (token, rest) = rest.split_at(end);
        Some(token)
    })
}
