# To install inboxd for the first time, using a registry that your cluster can pull from:
#   docker build --file deploy/Dockerfile --tag registry.example.org/inboxd:first --push .
#   kubectl create secret generic inboxd \
#     --from-literal=DATABASE_URL=postgres://inboxd:password@host/orders \
#     --from-literal=INBOXD_ADMIN_TOKEN=$(openssl rand -hex 24)
#   helm install inboxd deploy/helm/inboxd \
#     --set image.repository=registry.example.org/inboxd,image.tag=first

# The name of an existing Secret. Each of its keys becomes an environment variable. If you configure
# no token, the web UI is read-only, lacks messages and the history, and is reachable only through
# `kubectl port-forward`. If you set `databases`, this Secret is optional, and should contain only
# tokens.
secret: inboxd
# The key of the Secret that contains the database URL, such as `uri` for CloudNativePG. If you set
# this, the other keys are ignored, and so is a DATABASE_URL from extraEnvFrom. The URL is mounted
# as a file, so a rotated password takes effect without a restart.
secretKey: ""

# To manage several databases, list them here instead of setting DATABASE_URL. Each entry names an
# existing Secret, and the key that contains the database URL:
#   - { name: shard_01, secret: shard-01-app, secretKey: uri }
# These URLs are also mounted as files. If a Secret is missing, only its own database is affected.
databases: []

# The contents of the configuration file, in TOML. deploy/inboxd.toml describes all settings. The
# image's variable INBOXD_HTTP__LISTEN overrides `[http] listen`, so set that variable in extraEnv
# instead, for example to "[::]:8087" in a cluster that has only IPv6.
config: ""

image:
  # A released chart already refers to its image. If you install the chart from the source tree,
  # build your own image and set its name here, as shown at the top of this file.
  repository: inboxd
  # If empty, the chart's appVersion is used.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of inboxd instances. One is enough, because inserts continue while inboxd is
# unavailable. If there are several, only one at a time performs maintenance. A rolling update
# replaces the pods one by one, without starting an additional pod.
replicas: 1

# Runs the service as `inboxd serve --init`, and a Job with `inboxd init` after each installation
# and upgrade. Disable this if a DBA runs that command. If you set `databases`, there is no Job.
init:
  enabled: true
  # Annotations for the Job's pod, which override the top-level podAnnotations. Use them, for
  # example, to keep the proxy of a service mesh out of the Job.
  podAnnotations: {}

# Labels and annotations that are added to all Kubernetes objects of this chart.
commonLabels: {}
commonAnnotations: {}

# inboxd does not use the Kubernetes API. The service account exists so that you can use your cloud
# provider's workload identity.
serviceAccount:
  create: true
  # If empty, the name of the Deployment is used, or `default` if `create` is false.
  name: ""
  annotations: {}
  automountToken: false

service:
  type: ClusterIP
  port: 8087
  annotations: {}

# Through the Ingress, the web UI requires a token. /metrics and /healthz require no token, and
# reveal the names of the inboxes.
ingress:
  enabled: false
  host: ""
  className: ""
  annotations: {}
  # For example: [{ hosts: [inboxd.example.org], secretName: inboxd-tls }]
  tls: []

# A ServiceMonitor for the Prometheus Operator. Your Prometheus may select it only if it has a label
# such as `release: prometheus`.
serviceMonitor:
  enabled: false
  labels: {}

# A PrometheusRule with the alerts of deploy/alerts.yml. The alerts select the metrics of this
# service by the labels `namespace` and `job`, which the ServiceMonitor sets.
prometheusRule:
  enabled: false
  labels: {}

# Everything below applies to the pods of the service and of the Job.

# Additional arguments, such as [--json]. Both `inboxd serve` and `inboxd init` must accept them.
extraArgs: []
extraEnv: []
extraEnvFrom: []
# Additional volumes. inboxd refuses a TLS client key that other users can read, so a Secret with
# such a key needs the mode 0440. For `sslcert=/tls/tls.crt&sslkey=/tls/tls.key` in the URL, set:
#   extraVolumes: [{ name: tls, secret: { secretName: inboxd-client, defaultMode: 0440 } }]
#   extraVolumeMounts: [{ name: tls, mountPath: /tls, readOnly: true }]
extraVolumes: []
extraVolumeMounts: []
# Additional containers, such as a database proxy. They start before inboxd and stop after it, which
# requires Kubernetes 1.29 or later. The Job waits for up to 30 seconds until the database answers,
# so give a slower sidecar a startupProbe.
sidecars: []

resources:
  requests: { cpu: 20m, memory: 32Mi }
  limits: { memory: 256Mi }

podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""

# Unless you set them, runAsUser and fsGroup are 65532, the id of the image's user "nonroot". A
# Secret's files belong to root and to fsGroup, through which inboxd reads a private key.
# On OpenShift, which assigns its own ids, the chart omits both defaults. `helm template` does not
# ask the cluster, so give it `--api-versions security.openshift.io/v1` there.
podSecurityContext:
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }

securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
