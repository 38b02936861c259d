{{/*
The name of the Secret with which members recognize each other, or nothing. Members with a secret can't talk to members without it,
so an upgrade never adds one by itself.
*/}}
{{- define "ringd.peerSecret" }}
{{- $setting := default "auto" .Values.peerSecret }}
{{- $own := printf "%s-peers" .Release.Name }}
{{- if eq $setting "auto" }}
{{- if or .Release.IsInstall (lookup "v1" "Secret" .Release.Namespace $own) }}{{ $own }}{{ end }}
{{- else if ne $setting "none" }}{{ $setting }}
{{- end }}
{{- end }}
