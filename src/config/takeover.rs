//! Finds failed attempts to set `--ringd-takeover`. Other unknown settings only cause a warning, but without this one, the way back
//! to etcd closes before anyone reads the log.

use ringd_input::{bare, visible};

use super::error::{ConfigError, invalid};

pub(super) const VARIABLE: &str = "RINGD_TAKEOVER";

/// The end of the error for an ignored part of a configuration file.
pub(super) const IGNORED_IN_FILE: &str = "would be ignored, so ringd could close the way back to etcd; remove it, or write \
    \"ringd-takeover: manual\" without indentation in the first document";

fn letters(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphabetic).collect::<String>().to_ascii_lowercase()
}

/// Whether an unknown setting of ringd is about the takeover. The value reveals a misspelled name.
pub(super) fn is_meant(name: &str, value: &str) -> bool {
    let name = letters(name);
    name.contains("takeover")
        || is_manual(value) && (name.contains("tak") || name.contains("ringd") && name.ends_with("over"))
}

fn is_manual(value: &str) -> bool {
    bare(value).eq_ignore_ascii_case("manual")
}

/// Checks any variable of the environment.
pub(super) fn check_variable(name: &str, value: &str) -> Result<(), ConfigError> {
    let plain = letters(name);
    let is_for_ringd =
        plain.contains("ringd") || plain.contains("etcd") || plain.ends_with("takeover") && is_manual(value);
    // Kubernetes sets these for each service, whatever its name is.
    let is_of_service = name.ends_with("_SERVICE_HOST") || name.split('_').any(|word| word == "PORT");
    if name == VARIABLE || value.is_empty() || !is_for_ringd || is_of_service || !is_meant(name, value) {
        return Ok(());
    }

    Err(invalid(&format!(
        "the unknown variable {} would be ignored, so ringd could close the way back to etcd: remove it, or replace it by \
         {VARIABLE}=manual",
        visible(name)
    )))
}
