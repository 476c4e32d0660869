{{- /* Creates the inboxes that were added to the settings. Helm waits for it to succeed. */}}
{{- /* With several databases there is no Job, so that one that is down fails no upgrade. */}}
{{- if and .Values.init.enabled (not .Values.databases) }}
{{- $hook := dict
  "helm.sh/hook" "post-install,post-upgrade"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $this := dict "root" $ "command" "init" "annotations" $hook }}
{{- /* The pod has no instance label, so that the Service does not select it. */}}
{{- $labels := dict "app.kubernetes.io/name" "inboxd" }}
---
apiVersion: batch/v1
kind: Job
{{ include "inboxd.metadata" (set $this "name" (print (include "inboxd.name" $this) "-init")) }}
spec:
  {{- /* Each attempt waits 30 seconds for the database, so three end before Helm gives up. */}}
  {{- /* There is no deadline, because `inboxd init` may wait for a run or rebuild a filter. */}}
  backoffLimit: 2
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {{ merge $labels $.Values.podLabels $.Values.commonLabels | toJson }}
      annotations: {{ merge (dict) $.Values.init.podAnnotations $.Values.podAnnotations | toJson }}
    spec:
      {{- /* Each attempt keeps its pod, and so its log. */}}
      restartPolicy: Never
      {{- include "inboxd.pod" $this | nindent 6 }}
{{- end }}
