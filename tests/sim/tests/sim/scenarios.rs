//! Runs all scenarios in `scenarios/`.

use std::fs;
use std::path::Path;

use ringsim::scenario::Scenario;
use ringsim::start::DECISIONS;

fn run(file: &str) -> Result<(), String> {
    Scenario::parse_file(file).iter().try_for_each(Scenario::run)
}

#[test]
fn all_scenarios_succeed() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let (mut count, mut failed) = (0, Vec::new());
    for entry in fs::read_dir(&folder).unwrap() {
        let path = entry.unwrap().path();
        for scenario in Scenario::parse_file(&fs::read_to_string(&path).unwrap()) {
            count += 1;
            if let Err(why) = scenario.run() {
                failed.push(format!("{}: {}: {why}", path.display(), scenario.name));
            }
        }
    }
    assert!(count >= 70, "only {count} scenarios in {}", folder.display());
    assert!(failed.is_empty(), "{} of {count}:\n{}", failed.len(), failed.join("\n"));
}

#[test]
fn scenarios_reach_each_decision_of_a_start() {
    let steps = include_str!("../../scenarios/starts.scenario").lines().filter(|line| line.starts_with("decides "));
    let reached: Vec<_> = steps.filter_map(|step| step.split(' ').nth(2)).collect();
    let missing: Vec<_> = DECISIONS.iter().filter(|decision| !reached.contains(decision)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn wrong_scenarios_fail() {
    for (file, why) in [
        ("settle", "begins with"),
        ("cluster 0", "1 to 8 hosts"),
        ("nodes 9", "1 to 8 hosts"),
        ("cluster 5\nadd x\nadd y\nadd z\nadd last", "line 5: add last\n  a scenario can have 8 hosts"),
        ("cluster 1\nput a /k/1 x -> 101", "the answer is ok"),
        ("cluster 3\nget l /k/1 -> x", "the answer is missing"),
        ("cluster 3\nisolate l\nquorum-get l /k/1 -> missing", "the answer is"),
        ("cluster 3\ndiverge f\nequal", "the states differ"),
        ("cluster 1\ndamage-value a k", "no snapshot file"),
        ("cluster 1\nreached LateRead", "only the marks"),
        ("cluster 3\nfly l", "no step"),
        ("cluster 3\nexpect l flying", "no state"),
        ("cluster 3\nexpect l down", "another state"),
        ("scenario first\ncluster 1\nscenario second\n\nfly a", "line 5: fly a"),
    ] {
        let error = run(file).expect_err(file);
        assert!(error.contains(why), "{file}: {error}");
    }
}
