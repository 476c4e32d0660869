{{- if and .Values.secretKey .Values.databases }}
{{- fail "secretKey names a single database: leave it out with `databases`" }}
{{- end }}
{{- $names := list }}
{{- range .Values.databases }}
{{- if has .name $names }}
{{- fail (printf "two databases are named %s: rename one" .name) }}
{{- end }}
{{- $names = append $names .name }}
{{- end }}
{{- $this := dict "root" $ "command" "serve" }}
{{- $selector := include "inboxd.selector" $this }}
{{- /* A changed configuration starts new pods. */}}
{{- $checksum := dict "checksum/config" (.Values.config | sha256sum) }}
---
apiVersion: v1
kind: ConfigMap
{{ include "inboxd.metadata" $this }}
data:
  inboxd.toml: {{ .Values.config | quote }}
---
apiVersion: apps/v1
kind: Deployment
{{ include "inboxd.metadata" $this }}
spec:
  replicas: {{ $.Values.replicas }}
  {{- /* A further replica would need a connection to each database, which a server may lack. */}}
  strategy:
    type: RollingUpdate
    rollingUpdate: { maxSurge: 0, maxUnavailable: 1 }
  selector:
    matchLabels: {{ $selector }}
  template:
    metadata:
      labels: {{ merge (fromJson $selector) $.Values.podLabels $.Values.commonLabels | toJson }}
      annotations: {{ merge $checksum $.Values.podAnnotations | toJson }}
    spec:
      {{- include "inboxd.pod" $this | nindent 6 }}
