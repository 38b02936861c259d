//! A Kubernetes with running controllers, and a small application in it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;

use ringd_testkit::kubernetes::Kubernetes;
use ringd_testkit::{Instance, Server, wait_until};
use serde_json::{Value, json};

use crate::tools::common::{all_text, ringctl, ringctl_with, text};

const CONTROLLERS: &str = "namespace,garbagecollector,serviceaccount,root-ca-cert-publisher,deployment,replicaset,job,endpoint,\
                           endpointslice,persistentvolume-binder,pvc-protection,pv-protection,cronjob,statefulset,\
                           ttl-after-finished,ephemeral-volume";

const DEFINITION: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: databases.shop.example}
spec:
  group: shop.example
  scope: Namespaced
  names: {plural: databases, kind: Database}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
";

/// `NAME` stands for the namespace, and `VOLUME` for the name of the volume. Without a kubelet, Pods must end at once.
pub const APPLICATION: &str = "
apiVersion: v1
kind: Namespace
metadata: {name: NAME}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: VOLUME}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  hostPath: {path: /srv/VOLUME}
  claimRef: {namespace: NAME, name: data}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: NAME}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: NAME}
data: {currency: EUR}
---
apiVersion: v1
kind: Secret
metadata: {name: db, namespace: NAME}
stringData: {password: hunter2}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: NAME}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: NAME}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: 'shop:1.4'}], terminationGracePeriodSeconds: 0}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, namespace: NAME}
spec:
  template:
    spec: {containers: [{name: migrate, image: 'shop:1.4'}], restartPolicy: Never, terminationGracePeriodSeconds: 0}
---
apiVersion: v1
kind: Pod
metadata: {name: debug, namespace: NAME}
spec: {containers: [{name: shell, image: debian}], terminationGracePeriodSeconds: 0}
---
apiVersion: shop.example/v1
kind: Database
metadata: {name: orders, namespace: NAME}
spec: {size: small}
";

pub struct Shop {
    controllers: Mutex<Option<Server>>,
    /// The namespaces and names of the Jobs that have run.
    finished_jobs: Mutex<BTreeSet<(String, String)>>,
    pub kubernetes: Kubernetes,
}

impl Shop {
    pub fn start(store: &Instance, flags: &[&str]) -> Self {
        let kubernetes = Kubernetes::start(&store.client_url(), flags);
        kubernetes.apply(DEFINITION);
        kubernetes.get("/apis/shop.example/v1/databases");
        Self {
            controllers: Some(kubernetes.controller_manager(CONTROLLERS)).into(),
            finished_jobs: Mutex::default(),
            kubernetes,
        }
    }

    /// A new garbage collector checks the owners of all objects.
    pub fn restart_controllers(&self) {
        self.without_controllers(|| ());
    }

    pub fn without_controllers<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut controllers = self.controllers.lock().expect("no restart has failed");
        drop(controllers.take());
        let result = work();
        *controllers = Some(self.kubernetes.controller_manager(CONTROLLERS));
        result
    }

    /// What no restore may break: a new Pod can be created, Secrets can be listed, and no Job runs twice.
    pub fn assert_healthy(&self) {
        // The Pod of a new Job also shows that the controller has seen the earlier Jobs.
        self.kubectl("create job probe --image=probe");
        wait_until("a new Pod exists", || !self.kubectl("get pods --selector job-name=probe --output name").is_empty());
        self.kubectl("delete job probe --cascade=foreground");

        self.kubectl("get secrets --all-namespaces");

        let finished = self.finished_jobs.lock().expect("no check has failed");
        for pod in self.kubernetes.get("/api/v1/pods")["items"].as_array().expect("a list") {
            let is_repeated =
                pod["status"]["phase"] != "Succeeded" && job_of(pod).is_some_and(|job| finished.contains(&job));
            assert!(!is_repeated, "a Job runs twice: {pod}");
        }
    }

    /// Waits until the garbage collector has seen all earlier writes.
    pub fn wait_for_collector(&self, namespace: &str) {
        let owner = json!({"apiVersion": "v1", "kind": "Secret", "name": "none", "uid": "none"});
        let orphan = json!({"metadata": {"name": "orphan", "ownerReferences": [owner]}});
        let path = format!("/api/v1/namespaces/{namespace}/configmaps");
        wait_until("the namespace accepts objects", || {
            matches!(self.kubernetes.try_request("POST", &path, &orphan.to_string()), Some((201, _)))
        });
        self.wait_until_deleted(&format!("{path}/orphan"));
    }

    /// Runs a command whose words are separated by spaces.
    pub fn kubectl(&self, line: &str) -> String {
        self.kubernetes.kubectl(&line.split(' ').collect::<Vec<_>>())
    }

    /// Installs the application, and waits until it runs. Its Job hasn't finished.
    pub fn install(&self, namespace: &str, volume: &str) {
        self.finished_jobs.lock().expect("no check has failed").retain(|(other, _)| other != namespace);
        self.kubernetes.apply(&APPLICATION.replace("NAME", namespace).replace("VOLUME", volume));
        self.wait_for_rollout(namespace);
        self.wait_until_bound(volume);
    }

    /// Takes the place of the scheduler and the kubelet for the new Pods that `is_due` accepts.
    fn run_pods(&self, namespace: &str, phase: &str, is_due: impl Fn(&Value) -> bool) {
        let pods = format!("/api/v1/namespaces/{namespace}/pods");
        let list = self.kubernetes.get(&pods);
        for pod in list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|pod| pod["status"]["phase"] == "Pending" && is_due(pod))
        {
            let name = pod["metadata"]["name"].as_str().expect("a name");
            let binding = json!({"metadata": {"name": name}, "target": {"name": "node-1"}});
            let ready = json!([{"type": "Ready", "status": if phase == "Running" { "True" } else { "False" }}]);
            let status = json!({"status": {"phase": phase, "podIP": "10.244.0.7", "conditions": ready}});

            self.finished_jobs
                .lock()
                .expect("no check has failed")
                .extend(job_of(pod).filter(|_| phase == "Succeeded"));

            // A controller may have deleted the Pod in the meantime.
            self.kubernetes.try_request("POST", &format!("{pods}/{name}/binding"), &binding.to_string());
            self.kubernetes.try_request("PATCH", &format!("{pods}/{name}/status"), &status.to_string());
        }
    }

    /// Waits until the Deployment is complete, with Pods that exist.
    pub fn wait_for_rollout(&self, namespace: &str) {
        wait_until("the Deployment is complete", || {
            self.run_pods(namespace, "Running", |pod| pod["metadata"]["labels"]["job-name"].is_null());
            let web = self.kubernetes.get(&format!("/apis/apps/v1/namespaces/{namespace}/deployments/web"));
            let pods = self.kubernetes.get(&format!("/api/v1/namespaces/{namespace}/pods?labelSelector=app%3Dweb"));

            let (spec, status, pods) = (&web["spec"], &web["status"], pods["items"].as_array().expect("a list"));
            let is_current = |pod: &Value| {
                pod["status"]["phase"] == "Running"
                    && pod["spec"]["containers"][0]["image"] == spec["template"]["spec"]["containers"][0]["image"]
            };
            status["observedGeneration"] == web["metadata"]["generation"]
                && ["replicas", "updatedReplicas", "availableReplicas"]
                    .iter()
                    .all(|count| status[count] == spec["replicas"])
                && spec["replicas"] == pods.len()
                && pods.iter().all(is_current)
        });
    }

    /// Waits until all Jobs of a namespace have finished.
    pub fn finish_jobs(&self, namespace: &str) {
        wait_until("the Jobs have finished", || {
            self.run_pods(namespace, "Succeeded", |pod| job_of(pod).is_some());
            let jobs = self.kubernetes.get(&format!("/apis/batch/v1/namespaces/{namespace}/jobs"));
            jobs["items"].as_array().expect("a list").iter().all(|job| job["status"]["completionTime"].is_string())
        });
    }

    pub fn volume_phase(&self, volume: &str) -> Value {
        self.kubernetes.get(&format!("/api/v1/persistentvolumes/{volume}"))["status"]["phase"].take()
    }

    pub fn wait_until_bound(&self, volume: &str) {
        wait_until("the volume is bound", || self.volume_phase(volume) == "Bound");
    }

    pub fn delete_namespace(&self, name: &str) {
        self.kubectl(&format!("delete namespace --wait=false {name}"));
        self.wait_until_deleted(&format!("/api/v1/namespaces/{name}"));
    }

    pub fn wait_until_deleted(&self, path: &str) {
        wait_until(&format!("the deletion of {path}"), || {
            matches!(self.kubernetes.try_request("GET", path, ""), Some((404, _)))
        });
    }
}

fn job_of(pod: &Value) -> Option<(String, String)> {
    let metadata = &pod["metadata"];
    Some((metadata["namespace"].as_str()?.to_owned(), metadata["labels"]["job-name"].as_str()?.to_owned()))
}

/// The flag with which a kube-apiserver encrypts Secrets with the first of these keys.
pub fn encryption_flag(directory: &Path, names: &[&str]) -> String {
    let keys = Vec::from_iter(names.iter().map(|name| json!({"name": name, "secret": format!("{name:A<43}=")})));
    let resources = json!([{"resources": ["secrets"], "providers": [{"aescbc": {"keys": keys}}]}]);
    let config =
        json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources});
    let path = directory.join("encryption.json");
    std::fs::write(&path, config.to_string()).expect("a scratch file");
    format!("--encryption-provider-config={}", path.display())
}

/// Runs a command of ringctl that must succeed. Returns all its output.
pub fn run(store: &Instance, line: &str) -> String {
    ringctl_with(store, "3", &line.split(' ').collect::<Vec<_>>())
}

/// Runs a command of ringctl. Returns whether it has succeeded, its standard output, and all its output.
pub fn try_run(store: &Instance, line: &str) -> (bool, String, String) {
    let output = ringctl("3", &format!("--endpoints {} {line}", store.client_url()).split(' ').collect::<Vec<_>>());
    (output.status.success(), text(&output.stdout), all_text(&output))
}

pub fn revision(store: &Instance) -> i64 {
    ringd_testkit::v3::revision(&store.grpc().range("none", "").header)
}
