//! Writes small Kubernetes objects in JSON, in the place of a kube-apiserver.

use ringd_messages::v3::{KeyValue, PutRequest};
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::delete_request;
use serde_json::{Value, json};

use super::common::ToolTest;
use super::undo::Api;

pub const CLAIM: &str = "persistentvolumeclaims/shop/data";
pub const DATABASE: &str = "shop.example/databases/shop/orders";
pub const DEFINITION: &str = "apiextensions.k8s.io/customresourcedefinitions/databases.shop.example";
pub const NAMESPACE: &str = "namespaces/shop";
pub const SECRET: &str = "secrets/shop/root";
pub const VOLUME: &str = "persistentvolumes/disk";
pub const ENCRYPTED: &[u8] = b"k8s:enc:aescbc:v1:key1:\xa5\xa5";

/// The objects below a root. The path of an object is its UID, too.
pub struct Store<'t> {
    pub api: Api<'t>,
    pub client: GrpcClient,
    pub root: &'t str,
}

impl<'t> Store<'t> {
    pub fn new(test: &'t ToolTest, root: &'t str) -> Self {
        Self { api: Api(&test.instance, "3"), client: test.instance.grpc(), root }
    }

    pub fn key(&self, path: &str) -> String {
        format!("{}{path}", self.root)
    }

    pub fn put(&self, path: &str, value: impl Into<Vec<u8>>) {
        self.client
            .call(&PutRequest { key: self.key(path).into(), value: value.into(), ..PutRequest::default() })
            .expect("a put");
    }

    pub fn create(&self, path: &str, owners: &[&str], spec: Value) {
        let (reference, namespace) = identify(path);
        let mut metadata = json!({"name": reference["name"], "namespace": namespace, "uid": path});
        metadata["ownerReferences"] = owners.iter().map(|owner| identify(owner).0).collect();
        self.put(path, json!({"apiVersion": reference["apiVersion"], "kind": reference["kind"], "metadata": metadata, "spec": spec}).to_string());
    }

    pub fn create_all(&self, paths: &[&str], owners: &[&str]) {
        paths.iter().for_each(|path| self.create(path, owners, json!({})));
    }

    pub fn create_claim(&self, owners: &[&str], policy: &str) {
        self.create(VOLUME, &[], json!({"persistentVolumeReclaimPolicy": policy, "claimRef": {"uid": CLAIM}}));
        self.create(CLAIM, owners, json!({"volumeName": "disk"}));
    }

    pub fn set(&self, path: &str, [part, name]: [&str; 2], value: Value) {
        let mut object = self.get(path);
        object[part][name] = value;
        self.put(path, object.to_string());
    }

    pub fn set_metadata(&self, path: &str, name: &str, value: Value) {
        self.set(path, ["metadata", name], value);
    }

    /// `time` is the end of the Job.
    pub fn finish_job(&self, path: &str, time: &str) {
        self.set(
            path,
            ["status", "conditions"],
            json!([{"type": "Complete", "status": "True", "lastTransitionTime": time}]),
        );
    }

    pub fn mark(&self, path: &str) {
        self.set_metadata(path, "deletionTimestamp", "2026-01-01T00:00:00Z".into());
    }

    pub fn delete(&self, paths: &[&str]) {
        paths.iter().for_each(|path| drop(self.client.call(&delete_request(&self.key(path), "")).expect("a deletion")));
    }

    pub fn find(&self, path: &str) -> Option<KeyValue> {
        self.client.range(&self.key(path), "").kvs.pop()
    }

    pub fn get(&self, path: &str) -> Value {
        self.find(path).and_then(|kv| serde_json::from_slice(&kv.value).ok()).unwrap_or_default()
    }

    pub fn is_live(&self, path: &str) -> bool {
        self.find(path).is_some() && self.get(path)["metadata"]["deletionTimestamp"].is_null()
    }

    pub fn owners(&self, path: &str) -> usize {
        assert!(self.is_live(path), "{path}");
        self.get(path)["metadata"]["ownerReferences"].as_array().map_or(0, Vec::len)
    }

    pub fn revision(&self, path: &str) -> i64 {
        self.find(path).unwrap_or_else(|| panic!("{path} is missing")).mod_revision
    }

    /// The option that reads the files of this member. They show that an entry is committed only with a later one.
    pub fn files(&self) -> String {
        self.now();
        format!("--data-dir {}", self.api.0.data_dir.display())
    }

    pub fn now(&self) -> String {
        format!("rev:{}", self.client.put("now", ""))
    }
}

/// A reference to the object at a path, and its namespace.
fn identify(path: &str) -> (Value, Option<&str>) {
    let mut parts = Vec::from_iter(path.split('/').filter(|part| *part != "specs"));
    let version = match parts[0] {
        "jobs" => "batch/v1".to_owned(),
        group if group.contains('.') => format!("{}/v1", parts.remove(0)),
        _ => "v1".to_owned(),
    };
    let kind = match parts[0] {
        "minions" => "Node".to_owned(),
        "persistentvolumeclaims" => "PersistentVolumeClaim".to_owned(),
        "persistentvolumes" => "PersistentVolume".to_owned(),
        "geese" => "Goose".to_owned(),
        plural => plural[..1].to_uppercase() + &plural[1..plural.len() - 1],
    };
    let reference = json!({"apiVersion": version, "kind": kind, "name": parts.last(), "uid": path, "controller": true});
    (reference, (parts.len() == 3).then(|| parts[1]))
}
