//! Chooses the format of a value.

use serde_json::Value;

use crate::kubernetes::declared::remove_managed_fields;
use crate::kubernetes::{self, Part, secret};
use crate::{Decoded, Format, json, plain, yaml};

/// A value, with the Kubernetes object that it contains.
pub(crate) struct Content<'a> {
    bytes: &'a [u8],
    object: Option<Value>,
}

impl<'a> Content<'a> {
    pub fn read(bytes: &'a [u8]) -> Self {
        Self { bytes, object: kubernetes::read(bytes, Part::Whole) }
    }

    pub fn without_managed_fields(mut self) -> Self {
        self.object.iter_mut().for_each(remove_managed_fields);
        self
    }

    pub fn is_same_object(&self, other: &Self) -> bool {
        self.object.is_some() && self.object == other.object
    }

    pub fn is_secret(&self, key: &[u8]) -> bool {
        secret::is_secret(key, self.bytes, self.object.as_ref())
    }

    pub fn show(&self) -> Decoded {
        let (format, text) = if let Some(yaml) = self.object.as_ref().and_then(yaml::write) {
            (Format::Kubernetes, yaml)
        } else if let Some(label) = kubernetes::encryption_label(self.bytes) {
            (Format::Encrypted, label)
        } else if let Some(text) = plain::text(self.bytes) {
            json::indent(text).map_or_else(|| (Format::Text, text.to_owned()), |json| (Format::Json, json))
        } else {
            (Format::Binary, plain::hex_dump(self.bytes))
        };
        Decoded { format, text, has_hidden: false }
    }

    /// Shows a Secret without its data, and marks the data that differs from `previous`.
    pub fn hide(&self, previous: Option<&Content<'_>>) -> Decoded {
        if kubernetes::encryption_label(self.bytes).is_some() {
            return self.show();
        }

        let previous = previous.and_then(|previous| previous.object.as_ref());
        let hidden = self.object.as_ref().and_then(|object| secret::without_data(object, previous));
        let (format, text) = match hidden.as_ref().and_then(yaml::write) {
            Some(yaml) => (Format::Kubernetes, yaml),
            None => {
                (Format::Binary, format!("(hidden: a Secret of {} bytes that can't be decoded)\n", self.bytes.len()))
            }
        };
        Decoded { format, text, has_hidden: true }
    }
}
