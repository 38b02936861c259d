//! The parameter and the response of `/takeover`.

use serde_json::{Value, json};

use super::v2::params::walk_pairs;
use crate::core::etcd::checks::{Check, Checks, Weight};
use crate::core::etcd::trial::Stage;
use crate::core::node::takeover::RoundResult;

/// Parses the query, in which each parameter `force` names a check.
pub(crate) fn parse_forced(query: &[u8]) -> Result<Checks, String> {
    let (mut pairs, mut decoded) = (Vec::new(), Vec::new());
    let walked = walk_pairs(query, &mut decoded, |name, value| pairs.push((name.to_vec(), value)));
    walked.map_err(|error| String::from_utf8_lossy(&error).into_owned())?;

    let forceable = || Check::all().filter(|check| check.weight() == Weight::Forceable);
    let checks = pairs.into_iter().map(|(name, value)| {
        let (name, value) = (String::from_utf8_lossy(&name), String::from_utf8_lossy(value.text(&decoded)));
        if name != "force" {
            return Err(format!("the parameter {name:?} is unknown: only `force` exists"));
        }
        forceable().find(|check| check.name() == value).ok_or_else(|| {
            let names: Vec<_> = forceable().map(Check::name).collect();
            format!("{value:?} is no check that can be overridden: choose from {}", names.join(", "))
        })
    });
    checks.collect()
}

/// The body of the response. It has no checks after the takeover.
pub(crate) fn render(stage: Stage, result: Option<&RoundResult>, forced: Checks) -> Vec<u8> {
    let mut body = json!({ "stage": stage.name() });
    if let Some(result) = result {
        let describe = |check: Check| {
            let of_check = result.findings.iter().filter(|finding| finding.check == check);
            let findings: Vec<_> = of_check.map(|finding| finding.text.as_str()).collect();
            let result = match check.weight() {
                _ if findings.is_empty() => "passed",
                Weight::Note => "note",
                _ if check.prevents(forced) => "failed",
                _ => "forced",
            };
            json!({ "name": check.name(), "meaning": check.meaning(), "result": result, "findings": findings })
        };
        body["mode"] = if result.is_manual { "manual" } else { "all" }.into();
        body["checks"] = Check::all().map(describe).collect::<Value>();
    }
    format!("{body}\n").into_bytes()
}
