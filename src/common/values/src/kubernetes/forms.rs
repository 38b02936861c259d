//! Messages that aren't objects in JSON, such as times.

use serde_json::{Map, Value};
use time::OffsetDateTime;

use super::reader::is_unknown;
use super::table::Form;

/// `None` if the fields are out of range.
pub(super) fn convert(form: Form, mut fields: Map<String, Value>) -> Option<Value> {
    let number = |name: &str| fields.get(name).and_then(Value::as_i64).unwrap_or(0);
    Some(match form {
        Form::Object | Form::Json => fields.into(),
        _ if fields.is_empty() => Value::Null,
        _ if fields.keys().any(|name| is_unknown(name)) => fields.into(),
        Form::Time => format!("{}Z", date_and_time(number("seconds"))?).into(),
        Form::MicroTime => format!("{}.{:06}Z", date_and_time(number("seconds"))?, number("nanos") / 1000).into(),
        Form::IntOrString if number("type") == 0 => number("intVal").into(),
        Form::IntOrString => fields.remove("strVal")?,
        Form::Last => fields.into_values().next_back()?,
    })
}

fn date_and_time(seconds: i64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp(seconds).ok()?;
    Some(format!("{}T{:02}:{:02}:{:02}", time.date(), time.hour(), time.minute(), time.second()))
}
