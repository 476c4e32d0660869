{{/* Each template takes a dictionary with `root`. */}}

{{- define "inboxd.name" -}}
{{- .root.Release.Name }}
{{- end }}

{{- define "inboxd.selector" -}}
{{- $name := include "inboxd.name" . }}
{{- dict "app.kubernetes.io/name" "inboxd" "app.kubernetes.io/instance" $name | toJson }}
{{- end }}

{{/* The metadata of an object. Also takes another `name`, `labels` and `annotations`. */}}
{{- define "inboxd.metadata" -}}
{{- $values := .root.Values }}
{{- $labels := include "inboxd.selector" . | fromJson }}
{{- $_ := set $labels "app.kubernetes.io/version" .root.Chart.AppVersion }}
{{- $_ = set $labels "app.kubernetes.io/managed-by" .root.Release.Service -}}
metadata:
  name: {{ .name | default (include "inboxd.name" .) | quote }}
  namespace: {{ quote .root.Release.Namespace }}
  labels: {{ merge $labels (.labels | default dict) $values.commonLabels | toJson }}
  {{- with merge (dict) (.annotations | default dict) $values.commonAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
{{- end }}

{{- define "inboxd.serviceAccount" -}}
{{- $account := .root.Values.serviceAccount }}
{{- $account.name | default (ternary .root.Release.Name "default" $account.create) }}
{{- end }}
