//! Random values from a fixed seed. `PROPTEST_CASES` sets their number.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;
use ringd_values::objects::has_deletion_begun;
use ringd_values::undo::{CurrentKeys, Earlier, PastKeys, Role, Rules, Scope, Verdict};
use ringd_values::{Format, field_manager, intent, summary};
use serde_json::{Value, json};

use crate::diffs::{hunks, patch};
use crate::{SECRET_KEY, deployment, secret, shown};

/// Strings of parts that mean something in YAML.
fn strings() -> impl Strategy<Value = String> + Clone {
    let parts = "a;m;1;0x1;1e3;.;-;--;:;#; ; ;\n;\n;\n;\t;\r;\";';\\;|;~;<<;[;{;*;%;/;No;null;2026-01-01;é;\x1b;\u{85};\u{ffff}";
    let parts: Vec<String> = parts.split(';').map(str::to_owned).chain(["x".repeat(600)]).collect();
    vec(select(parts), 0..5).prop_map(|parts| parts.concat())
}

fn trees() -> impl Strategy<Value = Value> {
    let others = select(vec![json!(null), json!(true), json!(i64::MIN), json!(0.5), json!(1e20)]);
    prop_oneof![5 => strings().prop_map(Value::from), 1 => others].prop_recursive(3, 20, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Value::from),
            vec((strings(), inner), 0..4).prop_map(Value::from_iter)
        ]
    })
}

const RESOURCES: [&str; 6] = ["jobs", "namespaces", "persistentvolumeclaims", "pods", "services/specs", "a.example/b"];

/// Objects whose known fields have any type.
fn shapes() -> impl Strategy<Value = Value> {
    let names = "deletionTimestamp finalizers ownerReferences annotations generation phase volumeName ports name";
    let names = select(Vec::from_iter(names.split(' ')));
    let leaves = select(vec![json!(null), json!(true), json!(i64::MAX), json!("Terminating")]);
    let part = leaves.prop_recursive(3, 20, 4, move |inner| {
        prop_oneof![
            1 => vec(inner.clone(), 0..3).prop_map(Value::from),
            4 => vec((names.clone(), inner), 0..5).prop_map(Value::from_iter)
        ]
    });
    (part.clone(), part.clone(), part).prop_map(|(metadata, spec, status)| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec, "status": status})
    })
}

/// A store without other objects.
struct NoKeys;

impl CurrentKeys for NoKeys {
    fn get(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn visit(&self, _: &[u8], _: &mut dyn FnMut(&[u8], &[u8]) -> bool) {}
}

/// A restore of one key and its value.
struct OneKey<'a>(&'a [u8], &'a [u8]);

impl PastKeys for OneKey<'_> {
    fn get(&self, key: &[u8]) -> Option<Earlier> {
        (key == self.0).then(|| Earlier {
            value: self.1.to_vec(),
            role: Role::Named,
            created: 1,
            modified: 1,
            is_outdated: true,
        })
    }

    fn selected(&self) -> Vec<&[u8]> {
        vec![self.0]
    }
}

fn judge(key: &[u8], past: &[u8], current: Option<&[u8]>) -> Option<Verdict> {
    let past = OneKey(key, past);
    let rules = Rules::new(&past, &NoKeys, Scope::All, 0);
    assert!(rules.hazard(key, current).is_none_or(|hazard| !hazard.contains("--")));
    rules.judge(key, current)
}

#[test]
fn truncated_objects_are_hex() {
    let value = deployment("nginx");
    for length in 4..value.len() {
        assert!(shown(&value[..length]).text.starts_with("00000000  6b 38 73 00"), "{length}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn damaged_objects_are_yaml_or_hex(edits in vec((any::<Index>(), 0..3_usize, any::<u8>()), 1..4)) {
        for intact in [deployment("nginx"), secret("password")] {
            let mut value = intact.clone();
            for &(at, removed, byte) in &edits {
                let at = 4 + at.index(value.len() - 5);
                value.splice(at..at + removed, [byte]);

                let decoded = shown(&value);
                match decoded.format {
                    Format::Kubernetes => drop(serde_saphyr::from_str::<Value>(&decoded.text).unwrap()),
                    format => assert_eq!((format, decoded.text.lines().count()), (Format::Binary, value.len().div_ceil(16))),
                }
                assert_eq!(hunks(&intact, &value).is_empty(), intact == value);
                assert!(!intent(SECRET_KEY, Some(&intact), Some(&value)).text.contains('→'));
                for (past, current) in [(&value, None), (&value, Some(&intact)), (&intact, Some(&value))] {
                    if let Some(Verdict::Write { value, .. }) = judge(SECRET_KEY, past, current.map(Vec::as_slice)) {
                        assert!(!has_deletion_begun(&value));
                    }
                }
                let names = [summary(&value), field_manager(Some(&intact), &value)];
                assert!(!names.iter().flatten().any(|name| name.contains(char::is_control)));
            }
        }
    }

    #[test]
    fn objects_of_any_shape_are_judged(resource in select(RESOURCES.to_vec()), old in shapes(), new in shapes()) {
        let key = format!("/registry/{resource}/shop/web");
        let [old, new] = [old, new].map(|object| object.to_string().into_bytes());
        prop_assert!(!intent(key.as_bytes(), Some(&old), Some(&new)).text.is_empty());

        for current in [None, Some(&*new)] {
            let verdict = judge(key.as_bytes(), &old, current);
            assert!(!matches!(verdict, Some(Verdict::Write { value, .. }) if has_deletion_begun(&value)));
        }
    }

    #[test]
    fn yaml_and_json_read_back_equal(tree in trees()) {
        let object = json!({"apiVersion": "example.com/v1", "kind": "Widget", "spec": tree});
        let yaml = shown(object.to_string()).text;
        prop_assert_eq!(serde_saphyr::from_str::<Value>(&yaml).ok(), Some(object), "{}", yaml);

        let list = json!([tree]);
        prop_assert_eq!(shown(list.to_string()).text, format!("{list:#}\n"));
    }

    #[test]
    fn hunks_turn_the_old_text_into_the_new_one(lines in vec(("[abc]\n", 0..12), 0..60)) {
        let [old, new]: [String; 2] =
            [0, 1].map(|side| lines.iter().filter(|(_, absent)| *absent != side).map(|(line, _)| &**line).collect());
        prop_assert_eq!(patch(&old, &hunks(&old, &new)), new);
    }
}
