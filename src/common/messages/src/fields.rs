//! The fields of each message as data, for code that handles messages of any type, such as the JSON gateway.

pub struct MessageSchema {
    pub name: &'static str,
    pub fields: &'static [FieldSchema],
}

pub struct FieldSchema {
    /// The name in the `.proto` file, which JSON also uses.
    pub name: &'static str,
    pub number: u32,
    pub kind: FieldKind,
    pub is_list: bool,
}

/// The type of a field, or of the items of a list.
#[derive(Clone, Copy)]
pub enum FieldKind {
    Bytes,
    String,
    Int64,
    Uint64,
    Uint32,
    Bool,
    /// The names of the values, which are numbered from 0.
    Enum(&'static [&'static str]),
    Message(&'static MessageSchema),
}

impl MessageSchema {
    /// The field with this name, which can also be in camel case: `rangeEnd` for `range_end`.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&'static FieldSchema> {
        self.fields.iter().find(|field| field.name == name || is_camel_case(field.name, name))
    }

    #[must_use]
    pub fn numbered(&self, number: u32) -> Option<&'static FieldSchema> {
        self.fields.iter().find(|field| field.number == number)
    }
}

/// Whether `camel` is the camel case form of `name`.
fn is_camel_case(name: &str, camel: &str) -> bool {
    let mut letters = camel.bytes();
    let mut is_capital = false;
    for byte in name.bytes() {
        if byte == b'_' {
            is_capital = true;
        } else if letters.next() != Some(if std::mem::take(&mut is_capital) { byte.to_ascii_uppercase() } else { byte })
        {
            return false;
        }
    }
    letters.next().is_none()
}
