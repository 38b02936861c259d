//! Keys and values of a simulated Kubernetes cluster.

use std::io::Write as _;

use crate::rng::Rng;

/// Directories below `/registry` for which each kube-apiserver has a connection. The first ones belong to [`Kind`].
pub const DIRECTORIES: [&str; 56] = [
    "leases",
    "minions",
    "pods",
    "events",
    "apiextensions.k8s.io/customresourcedefinitions",
    "apiregistration.k8s.io/apiservices",
    "certificatesigningrequests",
    "clusterrolebindings",
    "clusterroles",
    "configmaps",
    "controllerrevisions",
    "controllers",
    "cronjobs",
    "csidrivers",
    "csinodes",
    "csistoragecapacities",
    "daemonsets",
    "deployments",
    "deviceclasses",
    "endpointslices",
    "flowschemas",
    "horizontalpodautoscalers",
    "ingress",
    "ingressclasses",
    "ipaddresses",
    "jobs",
    "limitranges",
    "mutatingwebhookconfigurations",
    "namespaces",
    "networkpolicies",
    "persistentvolumeclaims",
    "persistentvolumes",
    "poddisruptionbudgets",
    "podtemplates",
    "priorityclasses",
    "prioritylevelconfigurations",
    "replicasets",
    "resourceclaims",
    "resourceclaimtemplates",
    "resourcequotas",
    "resourceslices",
    "rolebindings",
    "roles",
    "runtimeclasses",
    "secrets",
    "serviceaccounts",
    "servicecidrs",
    "services/endpoints",
    "services/specs",
    "statefulsets",
    "storageclasses",
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
    "validatingwebhookconfigurations",
    "volumeattachments",
    "volumeattributesclasses",
];
/// For each [`Kind`], the part of its keys before the first number.
pub const KEY_PREFIXES: [&str; 4] = [
    "/registry/leases/kube-node-lease/node-",
    "/registry/minions/node-",
    "/registry/pods/team-",
    "/registry/events/team-",
];
pub const NAMESPACE_PODS: u32 = 1000;
/// Kubernetes stores objects of its own kinds with this prefix.
const VALUE_PREFIX: &[u8] = b"k8s\0";

/// The kinds of objects that the test writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Lease,
    Node,
    Pod,
    Event,
}

impl Kind {
    /// The number of the connection for this kind, and of its directory.
    pub fn index(self) -> usize {
        self as usize
    }

    /// The size of a value that a kube-apiserver 1.34 stores for a usual object.
    pub fn value_bytes(self) -> usize {
        match self {
            Kind::Lease => 462,
            Kind::Node => 6000,
            Kind::Pod => 2700,
            Kind::Event => 450,
        }
    }
}

/// Returns the common prefix of all keys in a directory.
pub fn directory_prefix(directory: usize) -> Vec<u8> {
    format!("/registry/{}/", DIRECTORIES[directory]).into_bytes()
}

pub fn namespace_prefix(namespace: u32) -> Vec<u8> {
    format!("/registry/pods/team-{namespace:06}/").into_bytes()
}

/// Appends the key of an object. Keys have the order of their numbers. `created_at` distinguishes the events of a pod.
pub fn push_key(out: &mut Vec<u8>, kind: Kind, number: u32, created_at: u64) {
    let (prefix, namespace) = (KEY_PREFIXES[kind.index()], number / NAMESPACE_PODS);
    match kind {
        Kind::Lease | Kind::Node => write!(out, "{prefix}{number:07}"),
        Kind::Pod => write!(out, "{prefix}{namespace:06}/web-{number:09}"),
        Kind::Event => write!(out, "{prefix}{namespace:06}/web-{number:09}.{created_at:016x}"),
    }
    .expect("writing to a Vec cannot fail");
}

/// Makes values that contain the time of their write.
pub struct Values {
    letters: Vec<u8>,
}

impl Values {
    pub fn new() -> Self {
        Self { letters: Rng::new(1).letters(2 * Kind::Node.value_bytes()) }
    }

    /// Appends the value of an object, which depends on its number.
    pub fn push(&self, out: &mut Vec<u8>, kind: Kind, number: u32, written_at: u64) {
        let start = number as usize % Kind::Node.value_bytes();
        out.extend_from_slice(VALUE_PREFIX);
        out.extend_from_slice(&written_at.to_be_bytes());
        let rest = kind.value_bytes() - VALUE_PREFIX.len() - size_of::<u64>();
        out.extend_from_slice(&self.letters[start..start + rest]);
    }
}

/// Returns the time that [`Values::push`] has written.
pub fn written_at(value: &[u8]) -> Option<u64> {
    value.strip_prefix(VALUE_PREFIX)?.first_chunk().copied().map(u64::from_be_bytes)
}

#[test]
fn keys_belong_to_their_directory_and_are_sorted() {
    for kind in [Kind::Lease, Kind::Node, Kind::Pod, Kind::Event] {
        let keys = [7, 999, 1000, 4_000_000].map(|number| {
            let mut key = Vec::new();
            push_key(&mut key, kind, number, 1);
            key
        });
        assert!(keys.is_sorted());
        assert!(keys.iter().all(|key| key.starts_with(&directory_prefix(kind.index()))), "{keys:?}");
    }
}

#[test]
fn values_have_their_size_and_the_time_of_the_write() {
    for kind in [Kind::Lease, Kind::Node, Kind::Pod, Kind::Event] {
        let mut value = Vec::new();
        Values::new().push(&mut value, kind, u32::MAX, 42);
        assert_eq!((value.len(), written_at(&value)), (kind.value_bytes(), Some(42)));
    }
    assert_eq!(written_at(b"other"), None);
}
