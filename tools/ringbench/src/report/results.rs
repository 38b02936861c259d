//! Reads results, and finds out which of them are rounds of the same measurement.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::ReportError;

pub const DISK_COMMAND: &str = "wal";
/// Results that differ in one of these fields are never rounds of one measurement.
pub const SETTINGS: [&str; 11] = [
    "clients",
    "streams",
    "key_space",
    "value_size",
    "rate",
    "read_percent",
    "new_connections",
    "nodes",
    "pods",
    "workers",
    "ttl_seconds",
];

/// The results of one command.
pub struct Section {
    pub command: String,
    pub candidates: Vec<Candidate>,
}

/// One of the things that are compared.
pub struct Candidate {
    pub name: String,
    identity: Vec<Option<String>>,
    pub rounds: Vec<Value>,
}

/// A field as text. `None` if it is missing or off, as all new fields are in the results of an earlier release.
pub fn text(field: &Value) -> Option<String> {
    match field {
        Value::Null | Value::Bool(false) => None,
        Value::Bool(true) => Some("yes".to_owned()),
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => number.as_f64().filter(|number| *number != 0.0).map(|number| number.to_string()),
        other => Some(other.to_string()),
    }
}

/// The elements of a list, or none for anything else.
pub fn list(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}

fn command_of(result: &Value) -> Option<&str> {
    let is_disk = result["floor"].is_object() && result["rows"].is_array();
    let is_load = result["seconds"].is_number() && result["target"].is_string();
    if is_disk { Some(DISK_COMMAND) } else { result["command"].as_str().filter(|_| is_load) }
}

/// Returns the results of a file, which may follow each other or form a list.
pub fn read(file: &Path) -> Result<Vec<Value>, ReportError> {
    let bytes = fs::read(file).map_err(|source| ReportError::Io { action: "read", file: file.into(), source })?;
    let invalid = |problem: String| ReportError::NoResult { file: file.into(), problem };

    let mut results = Vec::new();
    for value in serde_json::Deserializer::from_str(&ringd_input::decode(&bytes).map_err(invalid)?).into_iter() {
        match value.map_err(|error| invalid(error.to_string()))? {
            Value::Array(list) => results.extend(list),
            result => results.push(result),
        }
    }

    match results.iter().position(|result| command_of(result).is_none()) {
        Some(at) => Err(invalid(format!("its value number {} is no result", at + 1))),
        None if results.is_empty() => Err(invalid("it is empty, as after a run that could not begin".to_owned())),
        None => Ok(results),
    }
}

/// Sections and candidates have the order of their first results.
pub fn read_sections(files: &[PathBuf]) -> Result<Vec<Section>, ReportError> {
    let mut sections = Vec::new();
    for file in files {
        read(file)?.into_iter().for_each(|result| add(&mut sections, file, result));
    }
    Ok(sections)
}

pub fn add(sections: &mut Vec<Section>, file: &Path, result: Value) {
    let command = command_of(&result).expect("a result").to_owned();
    let at = sections.iter().position(|section| section.command == command).unwrap_or_else(|| {
        sections.push(Section { command, candidates: Vec::new() });
        sections.len() - 1
    });

    // Without a label, only the results of one file and one server or directory belong together.
    let label = text(&result["label"]);
    let place = if label.is_none() { &["target", "dir"][..] } else { &[] };
    let identity: Vec<_> = SETTINGS.iter().chain(place).map(|field| text(&result[field])).collect();
    let name = label.unwrap_or_else(|| file.display().to_string());

    let candidates = &mut sections[at].candidates;
    match candidates.iter_mut().find(|known| known.name == name && known.identity == identity) {
        Some(known) => known.rounds.push(result),
        None => candidates.push(Candidate { name, identity, rounds: vec![result] }),
    }
}
