//! Writes YAML in the layout of kubectl. Parsers of YAML 1.1 and 1.2 read the same values from it.
//!
//! Long lines aren't folded, so that a change of one field changes one line.

use std::borrow::Cow;

use ringd_input::terminal::{Layout, escape};
use serde_json::Value;

use crate::INDENTED_BYTES_MAX;

/// YAML requires a `?` before longer keys.
const IMPLICIT_KEY_BYTES_MAX: usize = 1000;
/// Words that aren't strings without quotes.
const KEYWORDS: [&str; 12] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n", "nan", "inf", "infinity"];

/// `None` if the text would be too long.
pub(crate) fn write(value: &Value) -> Option<String> {
    let mut writer = Writer(String::new());
    writer.value(value, 0)?;
    Some(writer.0 + "\n")
}

struct Writer(String);

impl Writer {
    /// Continues the current line with a value, whose further lines are indented by `depth`.
    fn value(&mut self, value: &Value, depth: usize) -> Option<()> {
        match value {
            Value::Object(fields) if !fields.is_empty() => {
                for (index, (name, value)) in fields.iter().enumerate() {
                    if index > 0 {
                        self.new_line(depth)?;
                    }
                    self.field(name, value, depth)?;
                }
            }
            Value::Array(items) if !items.is_empty() => {
                for (index, item) in items.iter().enumerate() {
                    if index > 0 {
                        self.new_line(depth)?;
                    }
                    self.0 += "- ";
                    self.value(item, depth + 1)?;
                }
            }
            Value::String(text) if text.contains('\n') && fits_block(text) => self.block(text, depth)?,
            Value::String(text) => self.0 += &string(text),
            Value::Number(number) => {
                // In YAML 1.1, an exponent needs a fraction.
                let number = number.to_string();
                self.0 += &if number.contains('.') { number } else { number.replace('e', ".0e") };
            }
            other => self.0 += &other.to_string(),
        }
        Some(())
    }

    fn field(&mut self, name: &str, value: &Value, depth: usize) -> Option<()> {
        let name = string(name);
        if name.len() > IMPLICIT_KEY_BYTES_MAX {
            self.0 += &format!("? {name}");
            self.new_line(depth)?;
        } else {
            self.0 += &name;
        }
        self.0.push(':');

        let depth = depth + usize::from(!value.is_array());
        match value {
            Value::Object(fields) if !fields.is_empty() => self.new_line(depth)?,
            Value::Array(items) if !items.is_empty() => self.new_line(depth)?,
            _ => self.0.push(' '),
        }
        self.value(value, depth)
    }

    fn block(&mut self, text: &str, depth: usize) -> Option<()> {
        self.0.push('|');
        if text.starts_with([' ', '\t', '\n']) {
            self.0.push('2');
        }
        if text.ends_with("\n\n") {
            self.0.push('+');
        } else if !text.ends_with('\n') {
            self.0.push('-');
        }

        for line in text.split_terminator('\n') {
            self.new_line(if line.is_empty() { 0 } else { depth })?;
            self.0 += line;
        }
        Some(())
    }

    fn new_line(&mut self, depth: usize) -> Option<()> {
        self.0.push('\n');
        self.0 += &"  ".repeat(depth);
        (self.0.len() <= INDENTED_BYTES_MAX).then_some(())
    }
}

/// A block has no escapes.
fn fits_block(text: &str) -> bool {
    !text.trim().is_empty() && escape(text, Layout::Lines) == text && !text.contains(['\u{fffe}', '\u{ffff}'])
}

fn string(text: &str) -> Cow<'_, str> {
    if is_plain(text) {
        return Cow::Borrowed(text);
    }

    let quoted = Value::from(text).to_string();
    escape(&quoted, Layout::OneLine).replace('\u{fffe}', "\\ufffe").replace('\u{ffff}', "\\uffff").into()
}

/// Whether the text certainly needs no quotes.
fn is_plain(text: &str) -> bool {
    let is_string = match text.as_bytes() {
        [b'.'] | [b'/' | b'(' | b'$', ..] | [b'-', b'-', b'a'..=b'z', ..] => true,
        [b'a'..=b'z' | b'A'..=b'Z', ..] => !KEYWORDS.iter().any(|word| word.eq_ignore_ascii_case(text)),
        // Quantities, IP addresses and UIDs, which can't be numbers or dates.
        [b'0'..=b'9', ..] => {
            text.ends_with(['i', 'm', 's', '%']) || text.matches('.').count() > 2 || text.matches('-').count() > 3
        }
        _ => false,
    };
    let has_syntax = text.ends_with([' ', ':']) || text.contains(": ") || text.contains(" #");
    is_string && !has_syntax && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}
