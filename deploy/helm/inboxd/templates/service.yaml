{{- $this := dict "root" $ "annotations" $.Values.service.annotations -}}
apiVersion: v1
kind: Service
{{ include "inboxd.metadata" $this }}
spec:
  type: {{ $.Values.service.type }}
  selector: {{ include "inboxd.selector" $this }}
  ports:
    - { name: http, port: {{ $.Values.service.port }}, targetPort: http }
