{{- $name := .Release.Name }}
{{- $peers := printf "%s-peers" $name }}
{{- $secret := include "ringd.peerSecret" . }}
# The address for clients. Connections go to members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels: {app: {{ quote $name }}}
spec:
  selector: {app: {{ quote $name }}}
  ports:
    - {name: client, port: 2379}
---
# Gives each member a DNS name even before the member is ready, because members must find each other first.
apiVersion: v1
kind: Service
metadata:
  name: {{ $peers }}
  labels: {app: {{ quote $name }}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ quote $name }}}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
{{- if ne (toString .Values.networkPolicy) "false" }}
---
# Only members may connect to the peer port. All other ports stay open.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ quote $name }}
  labels: {app: {{ quote $name }}}
spec:
  podSelector: {matchLabels: {app: {{ quote $name }}}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2380}]
      from: [{podSelector: {matchLabels: {app: {{ quote $name }}}}}]
    - ports: [{port: 2379}, {port: 2381, endPort: 65535}]
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $name }}
  labels: {app: {{ quote $name }}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: {{ quote $name }}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels: {app: {{ quote $name }}}
spec:
  serviceName: {{ $peers }}
  replicas: {{ .Values.replicas }}
  # A member becomes ready when a majority of the members runs, so all must start at the same time.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: {{ quote $name }}}}
  template:
    metadata:
      labels: {app: {{ quote $name }}}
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
        seccompProfile: {{ toJson .Values.seccompProfile }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: {{ quote $name }}}}}
      containers:
        - name: ringd
          image: {{ .Values.image }}
          args:
            - ringd
            - --name=$(POD)
            - --data-dir=/var/lib/ringd/data
            - --advertise-client-urls=http://$(POD).{{ $peers }}.$(NAMESPACE).svc:2379
            - --initial-advertise-peer-urls=http://$(POD).{{ $peers }}.$(NAMESPACE).svc:2380
            - --initial-cluster={{ range $i := until (int .Values.replicas) }}{{ if $i }},{{ end }}{{ $name }}-{{ $i }}=http://{{ $name }}-{{ $i }}.{{ $peers }}.$(NAMESPACE).svc:2380{{ end }}
            # The first start creates a cluster. A pod that is added later joins the existing one.
            - --initial-cluster-state=auto
            - --initial-cluster-token=$(NAMESPACE)-{{ $name }}
            {{- if $secret }}
            - --ringd-peer-secret-file=/etc/ringd/peers/secret
            {{- end }}
            {{- if .Values.restoreClaim }}
            - --ringd-restore-from=/restore/snapshot.db
            {{- end }}
            {{- range .Values.args }}
            - {{ toJson . }}
            {{- end }}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            {{- with .Values.passwordSecret }}
            - name: ETCD_ROOT_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ quote . }}, key: {{ quote (default "password" $.Values.passwordKey) }}}}
            {{- end }}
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
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringd}
            {{- if $secret }}
            - {name: peers, mountPath: /etc/ringd/peers, readOnly: true}
            {{- end }}
            {{- if .Values.restoreClaim }}
            - {name: restore, mountPath: /restore, readOnly: true}
            {{- end }}
      {{- if or $secret .Values.restoreClaim }}
      volumes:
        {{- with $secret }}
        # Mode 0440. ringd rejects a secret that all users can read.
        - {name: peers, secret: {secretName: {{ quote . }}, defaultMode: 288}}
        {{- end }}
        {{- with .Values.restoreClaim }}
        - {name: restore, persistentVolumeClaim: {claimName: {{ quote . }}, readOnly: true}}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app: {{ quote $name }}}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.storage }}}}
