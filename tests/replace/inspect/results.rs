//! Changes, states and sizes from each kind of source.

use std::collections::BTreeMap;
use std::path::Path;

use ringd_testkit::Instance;
use serde_json::{Value, json};

use super::workload::Workload;
use super::{objects, printed, ringwal};
use crate::tools::common::ringctl;

fn values(state: &[Value]) -> BTreeMap<&str, &Value> {
    state.iter().map(|line| (line["key"].as_str().unwrap(), &line["value"])).collect()
}

/// Checks a source that has the revisions from `first` to `last`.
fn check_source(etcd: &Workload, path: &Path, (first, last): (i64, i64)) {
    println!("{}", path.display());
    etcd.check_log(&objects(0, path, "log --refused"), |revision| (first + 1..=last).contains(&revision));
    assert_eq!(objects(0, path, "ls"), etcd.states[&last]);

    for at in (first..=last).step_by(67) {
        let state = &etcd.states[&at];
        assert_eq!(objects(0, path, &format!("ls --at rev:{at}")), *state, "{at}");
        for line in state.iter().rev().take(1) {
            assert_eq!(objects(0, path, &format!("show {} --at rev:{at}", line["key"].as_str().unwrap()))[0], *line);
        }

        let (old, new) = (values(state), values(&etcd.states[&last]));
        let mut changed =
            Vec::from_iter(old.keys().chain(new.keys()).copied().filter(|key| old.get(key) != new.get(key)));
        changed.sort_unstable();
        changed.dedup();
        assert_eq!(
            Vec::from_iter(values(&objects(0, path, &format!("diff rev:{at} rev:{last}"))).into_keys()),
            changed
        );
    }

    for line in ["stat", "dump", "blame", "top", "top --writes", "log --feed", "log -p -r -n 3"] {
        assert!(!printed(0, path, line).is_empty(), "{line}");
    }
    for (line, expected) in [
        (&*format!("ls --at rev:{}", first - 1), "don't have the state"),
        (&format!("ls --at rev:{}", last + 1), "don't have the state"),
        ("ls --at 5m", "no times"),
        ("log --since 5m", "no times"),
        ("plot", "no times"),
    ] {
        let (code, out, err) = ringwal(path, line);
        assert!(code == 2 && out.is_empty() && err.contains(expected), "{line}: {out} {err}");
    }
}

#[test]
fn keys_values_and_revisions_are_those_of_etcd() {
    let etcd = Workload::run(400);
    let (copy, all, stored) = (etcd.copy(), (1, etcd.revision), (etcd.compacted, etcd.revision));
    let contents = || {
        [&copy.log, &copy.database].map(|path| (std::fs::read(path).unwrap(), path.metadata().unwrap().modified().ok()))
    };
    let before = contents();

    check_source(&etcd, &copy.path, all);
    check_source(&etcd, &copy.log, all);
    check_source(&etcd, &copy.database, stored);
    check_source(&etcd, &etcd.snapshot.0, (1, etcd.snapshot.1));
    check_source(&etcd, &etcd.copy_with_old_database().path, all);
    for path in [&copy.path, &copy.log, &copy.database, &etcd.snapshot.0, &etcd.copy_with_old_database().path] {
        assert!(printed(0, path, "verify").ends_with("ok\n"));
    }
    assert!(contents() == before);

    let lines = objects(0, &etcd.cluster.nodes[0].data_dir.join("member/wal"), "log --refused");
    for (at, line) in lines.iter().enumerate() {
        assert!(line["raft"].is_number(), "each change has its entry: {:?}", &lines[at.saturating_sub(4)..=at]);
    }
    let failed = |lines: &[Value]| lines.iter().filter(|line| line["refused"]["cause"] == "compare failed").count();
    assert!(failed(&lines) > 20 && failed(&lines) == failed(&objects(0, &copy.log, "log --refused")));

    for first in [etcd.compacted / 2, etcd.compacted + 1, etcd.compacted + 20] {
        copy.purge_before(etcd.entries[&first]);
        check_source(&etcd, &copy.path, stored);
    }

    // The log was copied before the database.
    copy.write_log(copy.records[..copy.find(etcd.entries[&(etcd.compacted + 30)])].iter());
    check_source(&etcd, &copy.path, all);
}

#[test]
fn requests_for_objects_have_etcds_results() {
    let etcd = Workload::run(600);
    let copy = etcd.copy();
    copy.purge_before(etcd.entries[&10]);

    for (path, last) in [(&copy.path, etcd.compacted), (&copy.log, etcd.revision - 3)] {
        // The first requests for a key may have lost against ones that precede the log.
        let first = etcd.compacted / 2;
        let lines = objects(
            0,
            path,
            &format!("log /registry/ --since raft:{} --until raft:{}", etcd.entries[&first], etcd.entries[&last]),
        );
        assert!(
            lines
                .iter()
                .all(|line| line["request"] == true && line["revision"].is_null() && line["undecided"].is_null())
        );

        let found = Vec::from_iter(
            lines.iter().map(|line| json!([etcd.revision_of(line), line["key"], line["value"], line["prevValue"]])),
        );
        let mut expected = etcd.events(|revision| (first..=last).contains(&revision));
        expected.retain(|event| event[1].as_str().unwrap().starts_with("/registry/"));
        assert_eq!(found, expected);

        let deletion = lines.iter().find(|line| line["action"] == "delete").unwrap();
        let before =
            format!("show {} --at raft:{}", deletion["key"].as_str().unwrap(), deletion["raft"].as_u64().unwrap() - 1);
        assert_eq!(
            objects(0, path, &before),
            [json!({"key": deletion["key"], "value": deletion["prevValue"], "request": true})]
        );
        assert!(
            printed(0, path, "log").contains("(request, result unknown)"),
            "comparisons of versions have no result"
        );
    }
}

#[test]
fn sizes_are_equal_in_the_files_of_both_programs() {
    let etcd = Workload::run(200);
    let length = |text: &Value| text.as_str().map_or(0, str::len);
    let sizes = |prefix: &str| {
        let has = |key: &Value| key.as_str().unwrap().starts_with(prefix);
        let of_state = |at| {
            etcd.states[&at]
                .iter()
                .filter(|line| has(&line["key"]))
                .map(|line| length(&line["key"]) + length(&line["value"]))
        };
        let later = etcd.events(|revision| revision > etcd.compacted);
        let later = later.iter().filter(|event| has(&event[1])).map(|event| length(&event[1]) + length(&event[2]));

        let (all, current) =
            (Vec::from_iter(of_state(etcd.compacted).chain(later)), Vec::from_iter(of_state(etcd.revision)));
        let bytes = current.iter().sum::<usize>();
        json!([current.len(), bytes, all.len() - current.len(), all.iter().sum::<usize>() - bytes])
    };

    let (copy, old, ringd) = (etcd.copy(), etcd.copy_with_old_database(), Instance::new());
    let alone = copy.path.join("alone.db");
    std::fs::copy(&copy.database, &alone).unwrap();
    let [database, directory] = [&alone, &ringd.data_dir].map(|path| path.to_str().unwrap());
    let restored = ringctl("3", &["snapshot", "restore", database, "--skip-hash-check", "--data-dir", directory]);
    assert!(restored.status.success(), "{restored:?}");

    for path in [&copy.path, &copy.database, &old.path, &ringd.data_dir] {
        for (by, name, prefix) in [
            ("prefix --size", "/registry/pods/", "/registry/pods/"),
            ("kind", "secrets", "/registry/secrets/"),
            ("namespace", "b", "/registry/pods/b/"),
            ("key --size", "a", "a"),
        ] {
            let line =
                objects(0, path, &format!("top --by {by}")).into_iter().find(|line| line["name"] == name).unwrap();
            assert_eq!(
                json!([line["keys"], line["bytes"], line["oldVersions"], line["oldBytes"]]),
                sizes(prefix),
                "{by} {path:?}"
            );
        }
    }
}
