//! Shows values and their differences as text: Kubernetes objects as YAML, indented JSON, text, or a hex dump.
//!
//! All functions accept any bytes. Results contain text from the value, which callers escape for terminals and pages.

mod content;
mod hunks;
mod intent;
mod json;
mod kubernetes;
mod plain;
mod yaml;

use content::Content;
#[doc(hidden)]
pub use intent::{Intent, intent, is_routine_key};
pub use kubernetes::keys::is_in_namespace;
pub use kubernetes::metadata::{field_manager, summary};
#[doc(hidden)]
pub use kubernetes::undo;

/// The Kubernetes objects among the keys, in any root.
#[doc(hidden)]
pub mod objects {
    pub use crate::kubernetes::keys::{ObjectKey, ROOT, may_belong_to};
    pub use crate::kubernetes::manifest::Manifest;
    pub use crate::kubernetes::object::{Object, begins_deletion, belongs_to, has_deletion_begun, needed_key};
    pub use crate::kubernetes::work::Work;
}

/// Indentation can multiply the size of a value. If YAML or JSON would be longer, the value is shown as it is stored.
const INDENTED_BYTES_MAX: usize = 8 << 20;

const ONLY_MANAGED_FIELDS: &str = "\\ No change outside of managedFields and the last-applied copy\n";

/// Whether the data of Kubernetes Secrets appears in a result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Secrets {
    #[default]
    Hidden,
    Shown,
}

/// What a value contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// An object in protobuf or JSON, shown as YAML.
    Kubernetes,
    Json,
    Text,
    /// Encrypted by a kube-apiserver, shown as a label.
    Encrypted,
    /// Anything else, shown as a hex dump.
    Binary,
}

impl Format {
    /// The name in responses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Kubernetes => "kubernetes",
            Self::Json => "json",
            Self::Text => "text",
            Self::Encrypted => "encrypted",
            Self::Binary => "binary",
        }
    }
}

/// A value or a difference as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    pub format: Format,
    pub text: String,
    /// The text omits data of a Secret, so the stored bytes must not be shown beside it.
    pub has_hidden: bool,
}

/// Shows a whole value. [`Format::Text`] is unchanged, and all other formats end with a line break.
#[must_use]
pub fn decode(key: &[u8], value: &[u8], secrets: Secrets) -> Decoded {
    let content = Content::read(value);
    if secrets == Secrets::Hidden && content.is_secret(key) { content.hide(None) } else { content.show() }
}

/// The hunks of a unified diff, without a file header. `None` means that the key doesn't exist.
///
/// The text is empty only if the values are equal. The format is that of the last value.
#[must_use]
pub fn diff(key: &[u8], before: Option<&[u8]>, after: Option<&[u8]>, secrets: Secrets) -> Decoded {
    compare(key, [before, after], secrets, Content::read)
}

/// Like [`diff`], but without `managedFields` and the last-applied copy of Kubernetes objects.
#[doc(hidden)]
#[must_use]
pub fn short_diff(key: &[u8], before: Option<&[u8]>, after: Option<&[u8]>, secrets: Secrets) -> Decoded {
    let read = |value| Content::read(value).without_managed_fields();
    match before.map(read).zip(after.map(read)) {
        Some((old, new)) if before != after && old.is_same_object(&new) => {
            Decoded { format: Format::Kubernetes, text: ONLY_MANAGED_FIELDS.to_owned(), has_hidden: false }
        }
        _ => compare(key, [before, after], secrets, read),
    }
}

fn compare<'a>(
    key: &[u8],
    [before, after]: [Option<&'a [u8]>; 2],
    secrets: Secrets,
    read: impl Fn(&'a [u8]) -> Content<'a>,
) -> Decoded {
    let (old, new) = (before.map(&read), after.map(&read));
    let hides = secrets == Secrets::Hidden && old.iter().chain(&new).any(|content| content.is_secret(key));
    let show = |content: &Content<'_>, previous| if hides { content.hide(previous) } else { content.show() };
    let (old, new) = (old.as_ref().map(|old| show(old, None)), new.as_ref().map(|new| show(new, old.as_ref())));

    let format = new.as_ref().or(old.as_ref()).map_or(Format::Text, |decoded| decoded.format);
    let has_hidden = old.iter().chain(&new).any(|decoded| decoded.has_hidden);
    let [old, new] = [old, new].map(|decoded| decoded.map(|decoded| decoded.text).unwrap_or_default());

    let text = match (before, after) {
        _ if before == after => String::new(),
        _ if old != new => hunks::unified(&old, &new),
        // The bytes differ, but look the same.
        (None, _) => hunks::unified("", "(empty value)"),
        (_, None) => hunks::unified("(empty value)", ""),
        _ if has_hidden || format == Format::Encrypted => {
            hunks::unified(&old, &format!("{new}# The stored bytes have changed.\n"))
        }
        (Some(before), Some(after)) => match plain::text(before).zip(plain::text(after)) {
            Some((before, after)) => hunks::unified(before, after),
            None => hunks::unified(&plain::hex_dump(before), &plain::hex_dump(after)),
        },
    };
    Decoded { format, text, has_hidden }
}
