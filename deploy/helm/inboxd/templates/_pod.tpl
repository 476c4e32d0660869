{{/* The pod that runs one `command`. */}}
{{- define "inboxd.pod" -}}
{{- $values := .root.Values }}
{{- $image := $values.image -}}
serviceAccountName: {{ include "inboxd.serviceAccount" . | quote }}
automountServiceAccountToken: {{ $values.serviceAccount.automountToken }}
{{- /* The variables for a Service named inboxd-… would look like settings. */}}
enableServiceLinks: false
{{- /* On shutdown, inboxd waits up to 35 seconds for the current step of a run. */}}
terminationGracePeriodSeconds: 45
{{- /* OpenShift assigns these ids itself, and refuses others. They are not in values.yaml, because
Helm 4.2 ignores a null with which a parent chart tries to remove a default. */}}
{{- $context := $values.podSecurityContext }}
{{- $isOpenShift := .root.Capabilities.APIVersions.Has "security.openshift.io/v1" }}
{{- range $key := list "runAsUser" "fsGroup" }}
{{- if and $context (hasKey $context $key) }}
{{- if kindIs "invalid" (index $context $key) }}{{ $context = omit $context $key }}{{ end }}
{{- else if and (kindIs "map" $context) (not $isOpenShift) }}
{{- $context = set (deepCopy $context) $key 65532 }}
{{- end }}
{{- end }}
securityContext: {{ toJson $context }}
{{- with $image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- range $key := list
  "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" "priorityClassName" }}
{{- with get $values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
volumes:
  - name: config
    configMap: { name: {{ include "inboxd.name" . }} }
  {{- with $values.secretKey }}
  - name: database-url
    projected:
      sources:
        - secret:
            name: {{ quote $values.secret }}
            items: [{ key: {{ quote . }}, path: url }]
  {{- end }}
  {{- with $values.databases }}
  - name: database-urls
    projected:
      sources:
        {{- range . }}
        - secret:
            name: {{ quote .secret }}
            optional: true
            items:
              - key: {{ .secretKey | default "DATABASE_URL" | quote }}
                path: {{ quote .name }}
        {{- end }}
  {{- end }}
  {{- range $values.extraVolumes }}
  - {{ toJson . }}
  {{- end }}
{{- /* An ordinary container would keep the Job from ending. */}}
{{- with $values.sidecars }}
initContainers:
  {{- range . }}
  - {{ merge (dict "restartPolicy" "Always") . | toJson }}
  {{- end }}
{{- end }}
containers:
  - name: inboxd
    image: "{{ $image.repository }}:{{ $image.tag | default .root.Chart.AppVersion }}"
    imagePullPolicy: {{ $image.pullPolicy }}
    args:
      - {{ .command }}
      {{- /* The service starts before the Job, and must not raise an alarm until that has run. */}}
      {{- if and $values.init.enabled (eq .command "serve") }}
      - --init
      {{- end }}
      {{- range $values.extraArgs }}
      - {{ quote . }}
      {{- end }}
    env:
      - { name: INBOXD_CONFIG, value: /etc/inboxd/inboxd.toml }
      {{- if $values.secretKey }}
      - { name: INBOXD_DATABASE__FILE, value: /run/inboxd/database/url }
      {{- /* inboxd would refuse to start with an application's DATABASE_URL from extraEnvFrom. */}}
      {{- $names := list }}
      {{- range $values.extraEnv }}{{ $names = append $names .name }}{{ end }}
      {{- if not (has "DATABASE_URL" $names) }}
      - { name: DATABASE_URL, value: "" }
      {{- end }}
      {{- end }}
      {{- range $values.databases }}
      - name: INBOXD_DATABASES__{{ upper .name }}__FILE
        value: /run/inboxd/databases/{{ .name }}
      {{- end }}
      {{- range $values.extraEnv }}
      - {{ toJson . }}
      {{- end }}
    {{- $sources := $values.extraEnvFrom }}
    {{- if and $values.secret (not $values.secretKey) }}
    {{- $reference := dict "name" $values.secret "optional" (not (empty $values.databases)) }}
    {{- $sources = append $sources (dict "secretRef" $reference) }}
    {{- end }}
    envFrom: {{ toJson $sources }}
    volumeMounts:
      - { name: config, mountPath: /etc/inboxd, readOnly: true }
      {{- if $values.secretKey }}
      - { name: database-url, mountPath: /run/inboxd/database, readOnly: true }
      {{- end }}
      {{- if $values.databases }}
      - { name: database-urls, mountPath: /run/inboxd/databases, readOnly: true }
      {{- end }}
      {{- range $values.extraVolumeMounts }}
      - {{ toJson . }}
      {{- end }}
    securityContext: {{ toJson $values.securityContext }}
    resources: {{ toJson $values.resources }}
    {{- if eq .command "serve" }}
    ports:
      - { name: http, containerPort: 8087 }
    {{- /* A busy service or a throttled CPU can miss the default timeout of 1 second. */}}
    livenessProbe:
      httpGet: { path: /livez, port: http }
      timeoutSeconds: 10
      failureThreshold: 6
    readinessProbe:
      httpGet: { path: /readyz, port: http }
      timeoutSeconds: 10
    {{- end }}
{{- end }}
