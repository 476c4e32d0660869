{{- $this := dict "root" $ }}
{{- if $.Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "inboxd.metadata" (set $this "labels" $.Values.serviceMonitor.labels) }}
spec:
  selector:
    matchLabels: {{ include "inboxd.selector" $this }}
  endpoints:
    - port: http
{{- end }}
{{- if $.Values.prometheusRule.enabled }}
{{- /* Each metric is limited to this service, or InboxdDown would wait until all are down. */}}
{{- $limited := printf "${0}{namespace=%q,job=%q}"
  $.Release.Namespace (include "inboxd.name" $this) }}
{{- $alerts := $.Files.Get "alerts.yml" | fromYaml }}
{{- range required "alerts.yml is missing: copy deploy/alerts.yml into the chart" $alerts.groups }}
{{- range .rules }}
{{- $_ := set . "expr" (regexReplaceAll `\binboxd_\w+` .expr $limited | replace "}{" ",") }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "inboxd.metadata" (set $this "labels" $.Values.prometheusRule.labels) }}
spec:
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
