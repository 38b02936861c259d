//! Turns a stored object into YAML for `kubectl apply`.

use super::declared::declared;
use super::{Part, read};
use crate::yaml;

pub struct Manifest {
    pub text: String,
    pub is_secret: bool,
}

impl Manifest {
    /// `None` if the value is encrypted, or isn't an object.
    #[must_use]
    pub fn of(value: &[u8]) -> Option<Self> {
        let object = read(value, Part::Whole)?;
        Some(Self { text: yaml::write(&declared(&object))?, is_secret: object["kind"] == "Secret" })
    }
}
