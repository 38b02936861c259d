# Only members may connect to the peer port. All other ports stay open.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "ringd"
  labels: {app: "ringd"}
spec:
  podSelector: {matchLabels: {app: "ringd"}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2380}]
      from: [{podSelector: {matchLabels: {app: "ringd"}}}]
    - ports: [{port: 2379}, {port: 2381, endPort: 65535}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "ringd"
  labels: {app: "ringd"}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: "ringd"}}
---
# The address for clients. Connections go to members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: "ringd"
  labels: {app: "ringd"}
spec:
  selector: {app: "ringd"}
  ports:
    - {name: client, port: 2379}
---
# Gives each member a DNS name even before the member is ready, because members must find each other first.
apiVersion: v1
kind: Service
metadata:
  name: ringd-peers
  labels: {app: "ringd"}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: "ringd"}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "ringd"
  labels: {app: "ringd"}
spec:
  serviceName: ringd-peers
  replicas: 3
  # A member becomes ready when a majority of the members runs, so all must start at the same time.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: "ringd"}}
  template:
    metadata:
      labels: {app: "ringd"}
    spec:
      automountServiceAccountToken: false
      # Otherwise, Kubernetes sets variables such as RINGD_PORT for the services, and ringd warns of unknown settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {"type":"RuntimeDefault"}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: "ringd"}}}
      containers:
        - name: ringd
          image: ringd:0.6.0
          args:
            - ringd
            - --name=$(POD)
            - --data-dir=/var/lib/ringd/data
            - --advertise-client-urls=http://$(POD).ringd-peers.$(NAMESPACE).svc:2379
            - --initial-advertise-peer-urls=http://$(POD).ringd-peers.$(NAMESPACE).svc:2380
            - --initial-cluster=ringd-0=http://ringd-0.ringd-peers.$(NAMESPACE).svc:2380,ringd-1=http://ringd-1.ringd-peers.$(NAMESPACE).svc:2380,ringd-2=http://ringd-2.ringd-peers.$(NAMESPACE).svc:2380
            # The first start creates a cluster. A pod that is added later joins the existing one.
            - --initial-cluster-state=auto
            - --initial-cluster-token=$(NAMESPACE)-ringd
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
          # The start takes longer with more data.
          startupProbe:
            httpGet: {path: /livez, port: client}
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: {path: /livez, port: client}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: client}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {"requests":{"cpu":"250m","memory":"512Mi"}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringd}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app: "ringd"}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
