//! The line formats of etcd, for programs that parse its log. The default format is that of the crate `tracing-subscriber`.

use std::fmt::{self, Write as _};

use crate::config::log::{LogFormat, package_of};
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// The format of etcd 3.4 with `--logger zap`.
pub struct Json;

/// The default format of etcd up to 3.4.
pub struct Capnslog;

/// Outputs truncate longer lines, which usually contain text from clients.
pub const LINE_BYTES_MAX: usize = 16 << 10;
/// Length to which the texts of a JSON line are shortened if the line is too long. Escaping can turn each of these bytes
/// into six.
const SHORTENED_BYTES: usize = 1 << 10;
/// Length of `2026-01-02T03:04:05.678`. zap's timestamps have no microseconds.
const MILLISECOND_STAMP_LEN: usize = 23;

impl<S: Subscriber + for<'a> LookupSpan<'a>, N: for<'a> FormatFields<'a> + 'static> FormatEvent<S, N> for Json {
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let stamp = timestamp()?;
        let mut line = json_line(event.metadata(), &stamp, fields);
        let mut text = line.to_string();
        // Outputs truncate long lines, which would make the JSON invalid.
        if text.len() >= LINE_BYTES_MAX {
            shorten_texts(&mut line);
            text = line.to_string();
        }
        writeln!(out, "{text}")
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>, N: for<'a> FormatFields<'a> + 'static> FormatEvent<S, N> for Capnslog {
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let stamp = timestamp()?.replace('T', " ");
        let metadata = event.metadata();
        let package = package_of(metadata.target());
        write!(out, "{} {} | {package}: {}", stamp.trim_end_matches('Z'), letter(*metadata.level()), fields.message)?;
        for (name, value) in &fields.others {
            match value {
                Value::String(text) => write!(out, " {name}={text}")?,
                other => write!(out, " {name}={other}")?,
            }
        }
        writeln!(out)
    }
}

/// A line that reports the number of lost lines.
#[must_use]
pub fn loss_line(format: LogFormat, lost: u64) -> String {
    let stamp = timestamp().unwrap_or_default();
    let text = format!("{lost} log lines were lost in total, because this output did not accept them in time");
    match format {
        LogFormat::Text => format!("{stamp}  WARN {text}\n"),
        LogFormat::Capnslog => format!("{} W | log: {text}\n", stamp.replace('T', " ").trim_end_matches('Z')),
        LogFormat::Json => {
            let line = serde_json::json!({
                "level": "warn", "ts": milliseconds(&stamp), "msg": "log lines were lost", "lost": lost
            });
            format!("{line}\n")
        }
    }
}

/// The current time in UTC, such as `2026-01-02T03:04:05.678901Z`.
pub fn timestamp() -> Result<String, fmt::Error> {
    let mut text = String::new();
    SystemTime.format_time(&mut Writer::new(&mut text))?;
    Ok(text)
}

fn milliseconds(stamp: &str) -> String {
    format!("{}Z", stamp.get(..MILLISECOND_STAMP_LEN).unwrap_or(stamp))
}

fn shorten_texts(line: &mut Value) {
    for value in line.as_object_mut().into_iter().flat_map(Map::values_mut) {
        if let Value::String(text) = value
            && text.len() > SHORTENED_BYTES
        {
            text.truncate(text.floor_char_boundary(SHORTENED_BYTES));
            text.push_str("...");
        }
    }
}

fn json_line(metadata: &Metadata<'_>, stamp: &str, fields: Fields) -> Value {
    let mut line = Map::new();
    line.insert("level".to_owned(), metadata.level().as_str().to_ascii_lowercase().into());
    line.insert("ts".to_owned(), milliseconds(stamp).into());
    if let Some((file, number)) = metadata.file().zip(metadata.line()) {
        let file = file.rsplit_once("src/").map_or(file, |(_, file)| file);
        line.insert("caller".to_owned(), format!("{file}:{number}").into());
    }
    line.insert("msg".to_owned(), fields.message.into());
    for (name, value) in fields.others {
        line.entry(name).or_insert(value);
    }
    Value::Object(line)
}

fn letter(level: Level) -> char {
    match level {
        Level::ERROR => 'E',
        Level::WARN => 'W',
        Level::INFO => 'I',
        _ => 'D',
    }
}

/// The fields of an event.
#[derive(Default)]
struct Fields {
    message: String,
    others: Vec<(String, Value)>,
}

impl Fields {
    fn add(&mut self, field: &Field, value: Value) {
        match (field.name(), value) {
            ("message", Value::String(text)) => self.message = text,
            ("message", other) => self.message = other.to_string(),
            (name, value) => self.others.push((name.to_owned(), value)),
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let mut text = String::new();
        // This fails only if the `Debug` implementation of the value returns an error.
        let _ = write!(text, "{value:?}");
        self.add(field, text.into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value.into());
    }

    // `Duration::as_millis` returns this type.
    fn record_u128(&mut self, field: &Field, value: u128) {
        self.add(field, u64::try_from(value).unwrap_or(u64::MAX).into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value.into());
    }
}

#[test]
fn long_texts_are_shortened_at_a_character() {
    let mut line = serde_json::json!({ "msg": "é".repeat(SHORTENED_BYTES), "key": "short" });
    shorten_texts(&mut line);
    assert_eq!(line["msg"].as_str().map(str::len), Some(SHORTENED_BYTES + 3));
    assert_eq!(line["key"], "short");
}
