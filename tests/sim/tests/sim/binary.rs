//! Tests the output and the exit codes of `ringsim`.

use std::process::{Command, Output};

use ringsim::config::FAULT_KINDS;
use serde_json::Value;

fn ringsim(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_ringsim")).args(args).output().expect("ringsim starts")
}

fn json(args: &[&str]) -> Value {
    let output = ringsim(args);
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

#[test]
fn json_summary_counts_every_kind_of_fault_and_has_the_same_hash_for_the_same_seed() {
    let (first, second) =
        (json(&["--seed", "17", "--features=", "--json"]), json(&["--seed", "17", "--features=", "--json"]));
    assert_eq!(first["trace_hash"], second["trace_hash"]);
    assert_eq!(first["trace_hash"].as_str().expect("a string").len(), 16);
    assert_eq!(first["faults"], second["faults"]);
    let faults = first["faults"].as_object().expect("an object");
    assert_eq!(faults.len(), FAULT_KINDS.len());
    assert!(FAULT_KINDS.iter().all(|kind| faults[kind.name()].is_u64()), "{faults:?}");
    for key in ["seeds", "simulated_seconds", "operations", "failures"] {
        assert!(first[key].is_u64(), "{key}");
    }
    let several = json(&["--seeds", "2", "--from", "4", "--features=", "--json"]);
    assert_eq!((&several["seeds"], &several["failures"]), (&2.into(), &0.into()));
    assert_eq!(several["trace_hash"], Value::Null);
}

#[test]
fn manual_page_has_flags_and_kinds_of_faults() {
    let output = ringsim(&["--man"]);
    let page = String::from_utf8(output.stdout).expect("UTF-8").replace("\\-", "-");
    assert!(output.status.success() && page.starts_with(".ie"), "{page}");
    for text in ["--seeds", "--script", "--keep-going", "clock-skew", "small-disks"] {
        assert!(page.contains(text), "{text} is missing: {page}");
    }
}

#[test]
fn trace_shows_events_and_disabled_faults_do_not_happen() {
    let output = ringsim(&["--seed", "17", "--features=", "--trace"]);
    let trace = String::from_utf8(output.stdout).expect("UTF-8");
    assert!(trace.contains("all faults end") && trace.contains("BecameLeader"), "{trace:.2000}");
    let summary = json(&["--seed", "17", "--features=", "--without", "kill,power-cut", "--json"]);
    assert_eq!(summary["faults"]["kill"], 0);
    assert_eq!(summary["faults"]["power-cut"], 0);
}

#[test]
fn exit_codes_distinguish_wrong_usage_and_failed_scenarios() {
    assert_eq!(ringsim(&["--sed", "3"]).status.code(), Some(64));
    assert_eq!(ringsim(&["--seed", "2", "--without", "rain"]).status.code(), Some(64));
    assert_eq!(ringsim(&["--seed", "2", "--features", "rain"]).status.code(), Some(64));
    assert_eq!(ringsim(&["--trace"]).status.code(), Some(64), "--trace requires --seed");
    let watches = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/watches.scenario");
    assert_eq!(ringsim(&["--script", watches]).status.code(), Some(0));
    assert_eq!(ringsim(&["--script", env!("CARGO_MANIFEST_PATH")]).status.code(), Some(1), "not a scenario");
}
