//! The argument that selects an API.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use ringd_core::history::change::ApiVersion;

/// Parses `2` and `3`.
pub fn parser() -> impl TypedValueParser<Value = ApiVersion> {
    let values = [("2", "Paths of the v2 API"), ("3", "Keys of the v3 API")];
    PossibleValuesParser::new(values.map(|(name, help)| PossibleValue::new(name).help(help)))
        .map(|name| if name == "2" { ApiVersion::V2 } else { ApiVersion::V3 })
}
