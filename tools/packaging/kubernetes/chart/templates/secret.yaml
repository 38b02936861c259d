{{- $name := include "ringd.peerSecret" . }}
{{- if and $name (eq (default "auto" .Values.peerSecret) "auto") }}
{{- $found := lookup "v1" "Secret" .Release.Namespace $name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {app: {{ quote .Release.Name }}}
# Without access to the cluster, Helm makes a new secret each time. A member that restarted with it would be alone.
immutable: true
data:
  secret: {{ dig "data" "secret" (randAlphaNum 48 | b64enc) $found | quote }}
{{- end }}
