{{/* Each template takes a dictionary with `root`. */}}

{{/*
The name of the objects. A parent chart uses the release's name for its own objects, so a subchart
adds its name or alias. That leaves room for "-init" within the 63 characters of a label.
*/}}
{{- define "inboxd.name" -}}
{{- if .root.Chart.IsRoot }}
{{- .root.Release.Name }}
{{- else }}
{{- $suffix := print "-" (.root.Chart.Name | kebabcase) }}
{{- trunc (sub 58 (len $suffix) | int) .root.Release.Name }}{{ $suffix }}
{{- end }}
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
{{- $account.name | default (ternary (include "inboxd.name" .) "default" $account.create) }}
{{- end }}
