//! The keys under which a kube-apiserver stores objects: `ROOT/[GROUP/]RESOURCE/[NAMESPACE/]NAME`.
//!
//! The root is the `--etcd-prefix` of the kube-apiserver, and can have several directories. So a key has up to four
//! *readings*, and its object says which one is right. That needs no other key, and so also works for a part of a log.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use serde_json::Value;

use super::table::TABLE;
use super::text;

/// The default of `--etcd-prefix`.
pub const ROOT: &str = "/registry/";
/// Deeper keys aren't objects. The key of a container can also be an object in a shorter root, so this limits the rules' recursion.
const DEPTH_MAX: usize = 24;

pub(super) const CLAIMS: &str = "persistentvolumeclaims";
pub(super) const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";
pub(super) const ENDPOINTS: &str = "services/endpoints";
pub(super) const NAMESPACES: &str = "namespaces";
pub(super) const NODES: &str = "minions";
pub(super) const SERVICES: &str = "services/specs";
pub(super) const VOLUMES: &str = "persistentvolumes";

static BUILT_IN: LazyLock<BTreeSet<String>> =
    LazyLock::new(|| TABLE.kind_names().map(built_in_resource).chain(["masterleases".to_owned()]).collect());

/// The parts of the key of an object.
#[derive(Clone, Copy)]
pub struct ObjectKey<'k> {
    /// With the first and the last slash.
    pub root: &'k str,
    /// Such as `secrets`, `services/specs` or `shop.example/databases`.
    pub resource: &'k str,
    pub namespace: Option<&'k str>,
    pub name: &'k str,
}

impl<'k> ObjectKey<'k> {
    /// All ways to split a key. Those with shorter roots come first.
    pub fn readings(key: &'k [u8]) -> impl Iterator<Item = Self> {
        let key = str::from_utf8(key).ok().filter(|key| key.starts_with('/') && key.matches('/').count() <= DEPTH_MAX);
        [(true, true), (true, false), (false, true), (false, false)].into_iter().filter_map(
            move |(has_group, has_namespace)| {
                let (path, name) = key?.rsplit_once('/')?;
                let (path, namespace) = if has_namespace { path.rsplit_once('/')? } else { (path, "") };
                let (slash, _) = path.rmatch_indices('/').nth(usize::from(has_group))?;
                let (root, resource) = path.split_at(slash + 1);

                // Only the names of groups have dots.
                let is_valid = match resource.split_once('/') {
                    Some((group, plural)) => {
                        group.contains('.') && !plural.contains('.') || BUILT_IN.contains(resource)
                    }
                    None => !resource.contains('.'),
                };
                is_valid.then_some(Self { root, resource, namespace: has_namespace.then_some(namespace), name })
            },
        )
    }

    /// The likely reading, if the key looks like that of an object.
    #[must_use]
    pub fn guess(key: &'k [u8]) -> Option<Self> {
        let readings = || Self::readings(key);
        readings()
            .find(|key| key.root == ROOT && key.group().is_some())
            .or_else(|| readings().find(|key| BUILT_IN.contains(key.resource)))
            .or_else(|| readings().find(|key| key.root == ROOT || key.root != "/" && key.group().is_some()))
    }

    /// The reading as an object of one of these resources in a namespace.
    #[must_use]
    pub fn among(key: &'k [u8], resources: &[&str]) -> Option<Self> {
        Self::readings(key).find(|key| key.namespace.is_some() && resources.contains(&key.resource))
    }

    /// The reading that agrees with an object, which is null if it can't be read.
    pub(super) fn of(key: &'k [u8], object: &Value) -> Option<Self> {
        let group = text(&object["apiVersion"]).split('/').next();
        let namespace = Some(text(&object["metadata"]["namespace"])).filter(|name| !name.is_empty());
        let agrees =
            |key: &Self| key.namespace == namespace && (key.group() == group || BUILT_IN.contains(key.resource));

        // Other API servers, and newer versions, have resources without a group that the table lacks.
        let is_unknown = |key: &Self| key.namespace == namespace && key.group().is_none();
        let exact = Self::readings(key).find(agrees).filter(|_| !object.is_null());
        exact.or_else(|| Self::guess(key)).or_else(|| Self::readings(key).find(is_unknown))
    }

    /// The group of a custom resource.
    #[must_use]
    pub fn group(&self) -> Option<&'k str> {
        self.resource.split_once('/').map(|(group, _)| group).filter(|group| group.contains('.'))
    }

    /// The namespace that contains the object, or that the object is.
    #[must_use]
    pub fn scope(&self) -> Option<&'k str> {
        self.namespace.xor((self.resource == NAMESPACES).then_some(self.name))
    }

    /// Whether the deletion of this object deletes all objects in it, or all objects of its kind.
    #[must_use]
    pub fn is_container(&self) -> bool {
        matches!(self.resource, NAMESPACES | DEFINITIONS)
    }

    /// The key of the Namespace that contains the object.
    pub(super) fn namespace_key(&self) -> Option<Vec<u8>> {
        Some(self.other(NAMESPACES, self.namespace?))
    }

    /// The key of the Namespace `kube-system`. It can't be deleted, so its UID identifies the cluster.
    #[must_use]
    pub fn cluster_key(&self) -> Vec<u8> {
        self.other(NAMESPACES, "kube-system")
    }

    /// The name of the CustomResourceDefinition of the object.
    pub(super) fn definition(&self) -> Option<String> {
        Some(format!("{}.{}", self.resource.rsplit('/').next()?, self.group()?))
    }

    /// The keys of the Namespace and of the CustomResourceDefinition.
    pub fn containers(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        self.namespace_key().into_iter().chain(self.definition().map(|name| self.other(DEFINITIONS, &name)))
    }

    /// The key of another object of the same cluster, or with an empty name, the prefix of all objects of a resource.
    pub(super) fn other(&self, resource: &str, name: &str) -> Vec<u8> {
        format!("{}{resource}/{name}", self.root).into_bytes()
    }

    /// The key of another object in the same namespace.
    pub(super) fn sibling(&self, resource: &str, name: &str) -> Vec<u8> {
        self.other(resource, &self.namespace.map_or_else(|| name.to_owned(), |namespace| format!("{namespace}/{name}")))
    }
}

/// The directory of a built-in kind.
pub(super) fn built_in_resource(kind: &str) -> String {
    match &*kind.to_lowercase() {
        "customresourcedefinition" => DEFINITIONS.to_owned(),
        "endpoints" => ENDPOINTS.to_owned(),
        "ingress" => "ingress".to_owned(),
        "node" => NODES.to_owned(),
        "rangeallocation" => "ranges".to_owned(),
        "replicationcontroller" => "controllers".to_owned(),
        "service" => SERVICES.to_owned(),
        kind if kind.ends_with('s') => format!("{kind}es"),
        kind => kind.strip_suffix('y').map_or(format!("{kind}s"), |stem| format!("{stem}ies")),
    }
}

/// Whether the key belongs to the Namespace `name` or to an object in it, below `/registry/`.
#[must_use]
pub fn is_in_namespace(key: &[u8], name: &str) -> bool {
    ObjectKey::readings(key).find(|key| key.root == ROOT).is_some_and(|key| key.scope() == Some(name))
}

/// Whether a key may belong to a namespace in any root. If so, [`belongs_to`](super::object::belongs_to) decides.
#[must_use]
pub fn may_belong_to(key: &[u8], namespace: &str) -> bool {
    ObjectKey::readings(key).any(|key| key.scope() == Some(namespace))
}
