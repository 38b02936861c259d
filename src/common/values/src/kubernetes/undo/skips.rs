//! Finds the objects that Kubernetes creates again by itself. An earlier copy would only compete with the new one.

use serde_json::Value;

use super::{Rules, SERVICES};
use crate::kubernetes::declared::{controller, declared};
use crate::kubernetes::keys::ObjectKey;

const BY_KUBERNETES: &str = "Kubernetes creates it again";
/// The label of generated Endpoints, since Kubernetes 1.33.
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";

/// The reason to skip an object, as far as no other object matters. Without `object`, only the key decides.
pub(super) fn own_reason(key: &ObjectKey<'_>, object: Option<&Value>) -> Option<String> {
    match (key.resource, key.name) {
        ("leases" | "masterleases", _) => Some("its holder writes it again".to_owned()),
        ("ipaddresses" | "ranges", _) | ("configmaps", "kube-root-ca.crt") => Some(BY_KUBERNETES.to_owned()),
        ("serviceaccounts", "default") if object.is_some_and(has_only_a_name) => Some(BY_KUBERNETES.to_owned()),
        ("services/endpoints", _) if object?["metadata"]["labels"][MANAGED_BY].is_string() => {
            Some(BY_KUBERNETES.to_owned())
        }
        _ => controller(object?).map(|owner| format!("{owner} creates it again")),
    }
}

impl Rules<'_> {
    pub(super) fn reason_to_skip(&self, key: &ObjectKey<'_>, object: Option<&Value>) -> Option<String> {
        // A new claim would get a new, empty volume.
        if object.is_some_and(|object| self.has_volume(key, object)) {
            return None;
        }
        let is_selected = || key.resource == "services/endpoints" && self.has_selector(key);
        own_reason(key, object).or_else(|| is_selected().then(|| BY_KUBERNETES.to_owned()))
    }

    fn has_selector(&self, endpoints: &ObjectKey<'_>) -> bool {
        let service = self.past_object(&endpoints.other(SERVICES, &endpoints.path()));
        service.is_some_and(|service| service["spec"]["selector"].is_object())
    }
}

fn has_only_a_name(object: &Value) -> bool {
    let object = declared(object);
    let only = |value: &Value, names: &[&str]| {
        value.as_object().is_some_and(|fields| fields.keys().all(|name| names.contains(&name.as_str())))
    };
    only(&object, &["apiVersion", "kind", "metadata"]) && only(&object["metadata"], &["name", "namespace"])
}
