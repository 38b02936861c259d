//! Recognizes the objects among the keys, and says how their deletions depend on each other.

use serde_json::Value;

use super::declared::{controller, declared, is_component, is_terminating};
use super::keys::{
    CLAIMS, ENDPOINTS, ObjectKey, ROOT, SERVICES, VOLUMES, built_in_resource, is_in_namespace, may_belong_to,
};
use super::{Encryption, MAGIC, Part, contains, items, read, text};

/// The beginning of an object in CBOR, which a kube-apiserver can use instead of JSON.
const CBOR: &[u8] = b"\xd9\xd9\xf7";
/// The label of generated Endpoints, since Kubernetes 1.33.
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
/// The resources that only record what is true at the moment.
pub(crate) const TRANSIENT: [&str; 6] =
    ["events", "ipaddresses", "leases", "masterleases", "ranges", "volumeattachments"];
/// The name of the `ranges` object with the node ports that are in use.
pub(super) const NODE_PORTS: &str = "servicenodeports";

/// A value that a kube-apiserver has stored.
pub struct Object<'a> {
    pub key: ObjectKey<'a>,
    pub(super) bytes: &'a [u8],
    /// At least the kind and the metadata. Null if the value can't be decoded.
    pub(super) head: Value,
}

impl<'a> Object<'a> {
    /// `None` for other values. People also keep manifests in keys of their own.
    #[must_use]
    pub fn read(key: &'a [u8], bytes: &'a [u8]) -> Option<Self> {
        let head = read(bytes, Part::Metadata).unwrap_or_default();
        let is_cbor = bytes.starts_with(CBOR) && (contains(bytes, "apiVersion") || ObjectKey::guess(key).is_some());
        let is_marked = bytes.starts_with(MAGIC) || Encryption::of(bytes).is_some() || is_cbor;
        if head.is_null() && !is_marked {
            return None;
        }

        let (is_known, key) = (ObjectKey::guess(key).is_some(), ObjectKey::of(key, &head)?);
        let is_in_place = is_known || key.group().is_some() || key.resource == built_in_resource(text(&head["kind"]));
        let has_identity = is_in_place && !uid(&head).is_empty() && head["metadata"]["name"] == key.name;
        (is_marked || has_identity || key.root == ROOT).then_some(Self { key, bytes, head })
    }

    /// Null if the value can't be decoded.
    pub(super) fn whole(&self) -> Value {
        read(self.bytes, Part::Whole).unwrap_or_default()
    }

    /// Whether the value can't be decoded, usually because it is encrypted.
    #[must_use]
    pub fn is_opaque(&self) -> bool {
        self.head.is_null()
    }

    /// Whether the object may be [marked](has_deletion_begun) although that can't be seen. Secrets and ConfigMaps rarely have finalizers.
    #[must_use]
    pub fn may_hide_mark(&self) -> bool {
        self.is_opaque()
            && (!matches!(self.key.resource, "configmaps" | "secrets") || self.key.name.starts_with("sh.helm.release."))
    }

    #[must_use]
    pub fn has_uid(&self) -> bool {
        !uid(&self.head).is_empty()
    }

    /// Whether a restore leaves the object out, because it only describes running processes.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self.key.resource {
            "pods" | "endpointslices" => self.owners().next().is_some(),
            ENDPOINTS => self.head["metadata"]["labels"][MANAGED_BY].is_string(),
            resource => TRANSIENT.contains(&resource),
        }
    }

    /// Whether a controller has created the object, and not a person.
    #[must_use]
    pub fn is_generated(&self) -> bool {
        self.is_default() || self.is_transient() || controller(&self.head).is_some()
    }

    /// Whether Kubernetes creates such an object in each new namespace.
    #[must_use]
    pub fn is_default(&self) -> bool {
        match (self.key.resource, self.key.name) {
            ("configmaps", "kube-root-ca.crt") => true,
            ("serviceaccounts", "default") => has_only_a_name(&self.whole()),
            _ => false,
        }
    }

    pub(super) fn owners(&self) -> impl Iterator<Item = &Value> {
        items(&self.head["metadata"]["ownerReferences"])
    }

    /// The names that the object has among the [causes](Self::causes) of others: its key and its UID.
    #[must_use]
    pub fn ids(&self) -> Vec<Vec<u8>> {
        let uid = self.has_uid().then(|| uid(&self.head));
        [self.key.sibling(self.key.resource, self.key.name)].into_iter().chain(uid.map(Vec::from)).collect()
    }

    /// The objects whose deletion also deletes this one: its namespace, its definition, its owners, and the claim of a volume.
    #[must_use]
    pub fn causes(&self) -> Vec<Vec<u8>> {
        let mut causes = Vec::from_iter(self.key.containers());
        causes.extend(self.owners().map(|owner| text(&owner["uid"]).into()));
        if self.key.resource == VOLUMES {
            causes.push(text(&self.whole()["spec"]["claimRef"]["uid"]).into());
        }
        causes
    }

    /// Who may be deleting the object, in words.
    #[must_use]
    pub fn suspect(&self) -> String {
        let managers = items(&self.head["metadata"]["managedFields"]).map(|entry| text(&entry["manager"]));
        let manager = { managers }.find(|name| !is_component(name) && !name.starts_with("kubectl"));
        match (controller(&self.head), manager) {
            (Some(owner), Some(manager)) => format!("{manager}, the controller of {owner}"),
            (Some(owner), None) => {
                format!("the controller of {owner}, or the garbage collector in kube-controller-manager")
            }
            (None, Some(manager)) => format!("{manager}, which manages it"),
            _ if self.is_opaque() => {
                "the garbage collector in kube-controller-manager, if its owner is missing".to_owned()
            }
            (None, None) => "a tool that prunes objects, or kube-controller-manager".to_owned(),
        }
    }
}

pub(super) fn uid(object: &Value) -> &str {
    text(&object["metadata"]["uid"])
}

fn has_only_a_name(object: &Value) -> bool {
    let object = declared(object);
    let only = |value: &Value, names: &[&str]| {
        value.as_object().is_some_and(|fields| fields.keys().all(|name| names.contains(&name.as_str())))
    };
    only(&object, &["apiVersion", "kind", "metadata"]) && only(&object["metadata"], &["name", "namespace"])
}

/// Whether a key is the Namespace or one of its objects, in a root that `prefix` selects. `/blue` doesn't select `/blue2/`.
#[must_use]
pub fn belongs_to(key: &[u8], value: &[u8], prefix: &[u8], namespace: &str) -> bool {
    let object = may_belong_to(key, namespace).then(|| Object::read(key, value)).flatten();
    let Some(Object { key, .. }) = object else { return is_in_namespace(key, namespace) };
    let cuts_root = key.root.as_bytes().get(prefix.len()).is_some_and(|next| *next != b'/') && !prefix.ends_with(b"/");
    key.scope() == Some(namespace) && !cuts_root
}

/// The key that has to be restored with an object: the volume of a claim, or the node ports for a Service.
pub fn needed_key(key: &[u8], value: impl FnOnce() -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let key = ObjectKey::among(key, &[CLAIMS, SERVICES])?;
    match key.resource {
        CLAIMS => Some(key.other(VOLUMES, read(&value()?, Part::Whole)?["spec"]["volumeName"].as_str()?)),
        _ => Some(key.other("ranges", NODE_PORTS)),
    }
}

/// Whether an object is marked for its deletion. Helm marks the record of a release with a label.
#[must_use]
pub fn has_deletion_begun(value: &[u8]) -> bool {
    read(value, Part::Metadata).is_some_and(|object| {
        let labels = &object["metadata"]["labels"];
        is_terminating(&object) || labels["owner"] == "helm" && text(&labels["status"]).starts_with("uninstall")
    })
}

/// Whether a change is the first step of a deletion. An object with finalizers stays for some time after it.
#[must_use]
pub fn begins_deletion(before: &[u8], after: Option<&[u8]>) -> bool {
    after.is_none_or(has_deletion_begun) && !has_deletion_begun(before)
}
