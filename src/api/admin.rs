//! `/version` and `/config/local/log`.

use super::go_json::{self, JsonValue};
use super::json;

/// The value of `etcdcluster` before members have agreed on a version, as in etcd.
pub(crate) const NOT_DECIDED: &str = "not_decided";

/// The body of `/version`, without a newline. `cluster` is empty until the members have agreed on a version.
pub fn render_version(out: &mut Vec<u8>, server: &str, cluster: &str) {
    // As in etcd, the version of the stored data follows that of the cluster.
    let (cluster, storage) = if cluster.is_empty() { (NOT_DECIDED, "unknown") } else { (cluster, cluster) };
    for (name, version) in [("{\"etcdserver\":", server), (",\"etcdcluster\":", cluster), (",\"storage\":", storage)] {
        out.extend_from_slice(name.as_bytes());
        json::push_string(out, version.as_bytes());
    }
    out.push(b'}');
}

/// The log levels of `/config/local/log`, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    Critical,
    Error,
    Warning,
    Notice,
    Info,
    Debug,
    Trace,
}

/// Reads the body of `PUT /config/local/log`: `{"Level":"INFO"}`. The level is a string: a name, its first letter, or a
/// digit from `0` (error) to `5` (trace). As in Go, names match in any case, the last of several `Level`
/// members that isn't null counts, and bytes after the object are ignored.
///
/// # Errors
/// The text that etcd sends with the status 400.
pub fn parse_log_level(body: &[u8]) -> Result<LogLevel, String> {
    const NOT_JSON: &str = "Invalid json body";
    let members = match go_json::parse_first(body) {
        Ok(JsonValue::Object(members)) => members,
        Ok(JsonValue::Null) => Vec::new(),
        _ => return Err(NOT_JSON.to_owned()),
    };
    let mut name = "";
    for (_, value) in members.iter().filter(|(key, _)| key.eq_ignore_ascii_case("level")) {
        match value {
            JsonValue::Text(text) => name = text,
            JsonValue::Null => {}
            _ => return Err(NOT_JSON.to_owned()),
        }
    }
    match name.to_ascii_uppercase().as_str() {
        "CRITICAL" | "C" => Ok(LogLevel::Critical),
        "ERROR" | "E" | "0" => Ok(LogLevel::Error),
        "WARNING" | "W" | "1" => Ok(LogLevel::Warning),
        "NOTICE" | "N" | "2" => Ok(LogLevel::Notice),
        "INFO" | "I" | "3" => Ok(LogLevel::Info),
        "DEBUG" | "D" | "4" => Ok(LogLevel::Debug),
        "TRACE" | "T" | "5" => Ok(LogLevel::Trace),
        _ => Err(format!("Invalid log level {name}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_read_as_etcd_reads_them() {
        for (body, expected) in [
            ("{\"Level\":\"INFO\"}", Ok(LogLevel::Info)),
            ("{\"level\":\"debug\",\"x\":1} junk", Ok(LogLevel::Debug)),
            ("{\"Level\":\"W\"}", Ok(LogLevel::Warning)),
            ("{\"Level\":\"INFO\",\"Level\":null}", Ok(LogLevel::Info)),
            ("{\"Level\":\"INFO\",\"level\":\"W\",\"Level\":\"DEBUG\"}", Ok(LogLevel::Debug)),
            ("{\"Level\":\"WARN\"}", Err("Invalid log level WARN")),
            ("{\"Level\":\"Nope\"}", Err("Invalid log level Nope")),
            ("{}", Err("Invalid log level ")),
            ("null", Err("Invalid log level ")),
            ("{\"Level\":3}", Err("Invalid json body")),
            ("[]", Err("Invalid json body")),
            ("{bad", Err("Invalid json body")),
            ("", Err("Invalid json body")),
            ("\u{0}", Err("Invalid json body")),
        ] {
            assert_eq!(parse_log_level(body.as_bytes()), expected.map_err(str::to_owned), "{body}");
        }
    }
}
