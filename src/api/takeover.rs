//! The parameter and the response of `/takeover`.

use serde_json::{Value, json};

use super::v2::params::walk_pairs;
use crate::core::etcd::checks::{Check, Checks, Weight};
use crate::core::etcd::trial::Stage;
use crate::core::node::takeover::RoundResult;

const NEVER_COMPARED: &str = "this member was never compared with etcd: add an etcd learner for that";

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
            let mut findings: Vec<_> = of_check.map(|finding| finding.text.clone()).collect();
            let verdict = match check.weight() {
                _ if findings.is_empty() && check == Check::Hash && result.equal_ago.is_none() => "note",
                _ if findings.is_empty() => "passed",
                Weight::Note => "note",
                _ if check.prevents(forced) => "failed",
                _ => "forced",
            };

            match result.equal_ago {
                _ if check != Check::Hash => {}
                Some(seconds) => findings.push(format!("this member was last equal to etcd {} ago", rounded(seconds))),
                None if findings.is_empty() => findings.push(NEVER_COMPARED.to_owned()),
                None => {}
            }
            json!({ "name": check.name(), "meaning": check.meaning(), "result": verdict, "findings": findings })
        };
        body["mode"] = if result.is_manual { "manual" } else { "all" }.into();
        body["checks"] = Check::all().map(describe).collect::<Value>();
    }
    format!("{body}\n").into_bytes()
}

/// A time in the largest unit of which it has at least two.
fn rounded(seconds: u64) -> String {
    let units = [(86_400, "days"), (3600, "hours"), (60, "minutes")];
    match units.into_iter().find(|(length, _)| seconds >= 2 * length) {
        Some((length, unit)) => format!("{} {unit}", seconds / length),
        None if seconds == 1 => "1 second".to_owned(),
        None => format!("{seconds} seconds"),
    }
}

#[test]
fn times_have_one_unit() {
    assert_eq!(
        [1, 119, 120, 7200, 300_000].map(rounded),
        ["1 second", "119 seconds", "2 minutes", "2 hours", "3 days"]
    );
}
