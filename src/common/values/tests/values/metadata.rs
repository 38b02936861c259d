//! Names, namespaces and field managers.

use ringd_values::{field_manager, is_in_namespace, summary};
use serde_json::{Map, json};

use crate::deployment;

/// An object with managers, each with the second of its last change and a letter for each of its fields.
fn managed(entries: &[(&str, u8, &str)]) -> Vec<u8> {
    let entries = entries.iter().map(|(manager, second, fields)| {
        let fields: Map<_, _> = fields.chars().map(|name| (format!("f:{name}"), json!({}))).collect();
        json!({"manager": manager, "time": format!("2026-01-01T00:00:{second:02}Z"), "fieldsV1": {"f:spec": fields}})
    });
    let metadata = json!({"name": "one", "managedFields": entries.collect::<Vec<_>>()});
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata}).to_string().into()
}

#[test]
fn the_manager_is_the_one_that_has_written() {
    let before = managed(&[("helm", 5, "ab"), ("operator", 5, "c")]);
    for (after, manager) in [
        (&[("helm", 6, "ab"), ("operator", 5, "c")][..], Some("helm")),
        (&[("edit", 5, "b"), ("helm", 5, "a"), ("operator", 5, "c")], Some("edit")),
        (&[("helm", 5, "a"), ("operator", 5, "bc")], Some("operator")),
        (&[("helm", 5, "a"), ("operator", 5, "c")], None),
        (&[("helm", 4, "abc")], None),
    ] {
        assert_eq!(field_manager(Some(&before), &managed(after)).as_deref(), manager, "{after:?}");
    }

    assert_eq!(field_manager(None, &deployment("nginx")).as_deref(), Some("kubectl"));
    assert_eq!(field_manager(None, &before), None);
}

#[test]
fn a_summary_names_the_object() {
    assert_eq!(summary(&deployment("nginx")).as_deref(), Some("Deployment shop/web"));
    assert_eq!(summary(&managed(&[])).as_deref(), Some("Widget one"));
    assert_eq!(summary(b"{}"), None);
}

#[test]
fn a_namespace_has_only_its_own_keys() {
    let is_in_shop = |path| is_in_namespace(format!("/registry/{path}").as_bytes(), "shop");
    for path in ["namespaces/shop", "pods/shop/a", "services/specs/shop/a", "services/endpoints/shop/a", "a.b/c/shop/d"]
    {
        assert!(is_in_shop(path), "{path}");
    }
    for path in ["namespaces/shop2", "pods/shop2/a", "pods/a/shop", "minions/shop", "a.b/c/shop", "a.b/shop/c", ""] {
        assert!(!is_in_shop(path), "{path}");
    }

    assert!(!is_in_namespace(b"/registry/services/specs/shop/a", "specs"));
    assert!(!is_in_namespace(b"/other/pods/shop/a", "shop"));
}
