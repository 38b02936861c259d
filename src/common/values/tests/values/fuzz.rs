//! Random values from a fixed seed. `PROPTEST_CASES` sets their number.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;
use ringd_values::{Format, field_manager, summary};
use serde_json::{Value, json};

use crate::diffs::{hunks, patch};
use crate::{deployment, secret, shown};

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
                let names = [summary(&value), field_manager(Some(&intact), &value)];
                assert!(!names.iter().flatten().any(|name| name.contains(char::is_control)));
            }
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
