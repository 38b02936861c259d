# For kubernetes_values.rs: an object of each kind that a kube-apiserver doesn't create by itself.
# Objects outside of namespaces have the name of the namespace, to which they must not be assigned.
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {kind: Widget, plural: widgets}
    versions: &versions
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            size: {type: number, minimum: 0.5, maximum: 10, default: 1}
            tags: {type: array, items: {type: string, enum: [a, b]}}
            texts: {type: object, additionalProperties: {type: string}}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: vaults.example.com}
  spec: {group: example.com, scope: Cluster, names: {kind: Vault, plural: vaults}, versions: *versions}
- {apiVersion: v1, kind: Namespace, metadata: &global {name: shop}}
- apiVersion: v1
  kind: ConfigMap
  metadata: &web {name: web, namespace: shop, labels: &labels {app: web}}
  data: &texts {file: "a: 1\n  b\n", empty: "", number: "010", word: "no", other: "é\e[0m"}
  binaryData: {bytes: AP8=}
- apiVersion: v1
  kind: Pod
  metadata: *web
  spec: &pod
    automountServiceAccountToken: false
    securityContext: {runAsUser: 0, supplementalGroups: [1, 2]}
    containers:
    - name: web
      image: "nginx:1"
      args: [--port, "80", ""]
      env: [{name: A, valueFrom: {secretKeyRef: {name: web, key: password}}}]
      resources: {limits: {cpu: 500m, memory: 1Gi}}
      livenessProbe: {httpGet: {port: http}}
      readinessProbe: {tcpSocket: {port: 80}}
    volumes: [{name: a, emptyDir: {}}, {name: b, configMap: {name: web}}]
- {apiVersion: v1, kind: PodTemplate, metadata: *web, template: &template {metadata: {labels: *labels}, spec: *pod}}
- {apiVersion: v1, kind: ReplicationController, metadata: *web, spec: {replicas: 0, template: *template}}
- {apiVersion: v1, kind: Service, metadata: *web, spec: {clusterIP: None, ports: [{port: 80, targetPort: http}]}}
- {apiVersion: v1, kind: Endpoints, metadata: *web, subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 80}]}]}
- {apiVersion: v1, kind: ServiceAccount, metadata: *web, imagePullSecrets: [{name: web}]}
- {apiVersion: v1, kind: Node, metadata: *global, status: {capacity: {cpu: "8"}, conditions: [{type: Ready}]}}
- apiVersion: v1
  kind: PersistentVolume
  metadata: *global
  spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /data}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: *web
  spec: {accessModes: [ReadWriteOnce], storageClassName: "", resources: {requests: {storage: 1Gi}}}
- {apiVersion: v1, kind: LimitRange, metadata: *web, spec: {limits: [{type: Container, max: {cpu: "2"}}]}}
- {apiVersion: v1, kind: ResourceQuota, metadata: *web, spec: {hard: {pods: "9"}}}
- {apiVersion: v1, kind: Event, metadata: *web, involvedObject: {namespace: shop}, reportingComponent: tests}
- apiVersion: apps/v1
  kind: Deployment
  metadata: *web
  spec: &workload {selector: &selector {matchLabels: *labels}, template: *template}
- {apiVersion: apps/v1, kind: ReplicaSet, metadata: *web, spec: *workload}
- {apiVersion: apps/v1, kind: StatefulSet, metadata: *web, spec: *workload}
- {apiVersion: apps/v1, kind: DaemonSet, metadata: *web, spec: *workload}
- {apiVersion: apps/v1, kind: ControllerRevision, metadata: *web, revision: 1, data: {spec: *workload}}
- apiVersion: batch/v1
  kind: Job
  metadata: *web
  spec: &job {template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}
- {apiVersion: batch/v1, kind: CronJob, metadata: *web, spec: {schedule: "* * * * *", jobTemplate: {spec: *job}}}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  metadata: *web
  spec: {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: *web, spec: {maxUnavailable: 0, selector: *selector}}
- {apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: *web, spec: {renewTime: "2026-01-02T03:04:05.000600Z"}}
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: *web, addressType: IPv4, ports: [{port: 80}]}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: *web
  spec: {rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
- {apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: *global, spec: {controller: example.com/a}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: *web, spec: {podSelector: {}, ingress: [{}]}}
- {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: *global, spec: {cidrs: [192.0.2.0/24]}}
- apiVersion: networking.k8s.io/v1
  kind: IPAddress
  metadata: {name: 192.0.2.1}
  spec: {parentRef: {resource: nodes, name: shop}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: Role
  metadata: *web
  rules: &rules [{apiGroups: [""], resources: ["*"], verbs: [get]}]
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: *global, rules: *rules}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: *web, roleRef: {kind: Role, name: web}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: *global
  roleRef: {kind: ClusterRole, name: shop}
  subjects: [{kind: User, name: anna}]
- apiVersion: certificates.k8s.io/v1
  kind: CertificateSigningRequest
  metadata: *global
  spec:
    signerName: example.com/a
    usages: [client auth]
    request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHTE1EOENBUUF3RERFS01BZ0dBMVVFQXd3QmREQXFNQVVHQXl0bGNBTWhBS0kwZHo1Z2dMS0E0MGdaNmJqVApvdnZ6c3RDL0NqUW4vNFNCUnNCZGwzclBvQUF3QlFZREsyVndBMEVBNDRvbFZvSXNySEZ5ZGZMQ1ExVnJXLzVCCllnUk0zOG9hSTIxNHBadVVsbGV4R2IvQzdqQW5FRktlejB6UEFmMjNkS05mcm00RXljNkVrMEdMN3hJYkNRPT0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: *global, value: -5}
- {apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: *global, handler: runc}
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: *global, provisioner: example.com/a}
- {apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: *global, spec: {}}
- {apiVersion: storage.k8s.io/v1, kind: CSINode, metadata: *global, spec: {drivers: [{name: shop, nodeID: a}]}}
- {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, metadata: *web, storageClassName: shop, capacity: 1Ti}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: *global, driverName: shop, parameters: {a: b}}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  metadata: *global
  spec: {attacher: shop, nodeName: shop, source: {persistentVolumeName: shop}}
- apiVersion: resource.k8s.io/v1
  kind: DeviceClass
  metadata: *global
  spec: {config: [{opaque: {driver: example.com, parameters: {a: 1}}}]}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  metadata: *web
  spec: &claim {devices: {requests: [{name: a, exactly: {deviceClassName: shop}}]}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: *web, spec: {spec: *claim}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  metadata: *global
  spec:
    driver: example.com
    nodeName: shop
    pool: {name: a, resourceSliceCount: 1}
    devices: [{name: a, attributes: {cores: {int: 0}}}]
# Without rules, these webhooks are never called.
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingWebhookConfiguration
  metadata: *global
  webhooks: &webhooks
  - name: a.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: {service: {namespace: shop, name: absent}}
- {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingWebhookConfiguration, metadata: *global, webhooks: *webhooks}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  metadata: *global
  spec:
    matchConstraints: {resourceRules: [{operations: [DELETE], apiGroups: [a], apiVersions: [v1], resources: [b]}]}
    validations: [{expression: "true"}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  metadata: *global
  spec: {policyName: shop, validationActions: [Warn]}
- {apiVersion: example.com/v1, kind: Widget, metadata: *web, size: 1.5, tags: [a], texts: *texts}
- {apiVersion: example.com/v1, kind: Vault, metadata: *global}
