{{- if .Values.serviceAccount.create }}
{{- $this := dict "root" $ "annotations" .Values.serviceAccount.annotations }}
apiVersion: v1
kind: ServiceAccount
{{ include "inboxd.metadata" (set $this "name" (include "inboxd.serviceAccount" $this)) }}
{{- end }}
