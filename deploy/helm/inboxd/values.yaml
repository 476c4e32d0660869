# For the first use, with a registry that your cluster can pull from:
#   docker build --file deploy/Dockerfile --tag registry.example.org/inboxd:first --push .
#   kubectl create secret generic inboxd \
#     --from-literal=DATABASE_URL=postgres://inboxd:password@host/orders \
#     --from-literal=INBOXD_ADMIN_TOKEN=$(openssl rand -hex 24)
#   helm install inboxd deploy/helm/inboxd \
#     --set image.repository=registry.example.org/inboxd,image.tag=first

# An existing Secret. Each of its keys becomes an environment variable. Without a token, only
# `kubectl port-forward` reaches the page. With `databases` it is optional, and has only tokens.
secret: inboxd
# If set, only this key of the Secret is used, as the URL. For CloudNativePG it is `uri`. It is
# mounted as a file, so a rotated password needs no restart, which a variable does.
secretKey: ""

# Several databases, in place of DATABASE_URL. Each URL is a key of an existing Secret:
#   - { name: shard_01, secret: shard-01-app, secretKey: uri }
# They are mounted as files too. A missing Secret fails only its own database.
databases: []

# Any setting of deploy/inboxd.toml.
config: ""

image:
  # The chart of a release names its image. For this folder, name your own as above.
  repository: inboxd
  # The chart's appVersion if empty.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# One is enough: if it is away, inserts go on. With more, one at a time does the work. An
# update replaces them one by one, and adds none.
replicas: 1

# The Job that runs `inboxd init` after each installation and upgrade. Disable it if a DBA does so.
# With `databases`, the service runs as `inboxd serve --init` instead.
init:
  enabled: true
  # These outrank podAnnotations, for example to keep the proxy of a service mesh out of the Job.
  podAnnotations: {}

# For all objects.
commonLabels: {}
commonAnnotations: {}

# inboxd does not use the Kubernetes API. The account is for a cloud's workload identity.
serviceAccount:
  create: true
  # If empty, the name of the Deployment, or `default` if the account is not created.
  name: ""
  annotations: {}
  automountToken: false

service:
  type: ClusterIP
  port: 8087
  annotations: {}

# The page needs a token. /metrics and /healthz are open, and show the names of the inboxes.
ingress:
  enabled: false
  host: ""
  className: ""
  annotations: {}
  # Such as [{ hosts: [inboxd.example.org], secretName: inboxd-tls }]
  tls: []

# For the Prometheus operator, which may look for a label such as `release: prometheus`.
serviceMonitor:
  enabled: false
  labels: {}

# The alerts of deploy/alerts.yml. They select the metrics of this service by the labels
# `namespace` and `job`, as the ServiceMonitor sets them.
prometheusRule:
  enabled: false
  labels: {}

# Everything below applies to the pods of the service and of the Job.

# Arguments that both `inboxd serve` and `inboxd init` take, such as [--json]
extraArgs: []
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
# Containers such as a database proxy. They start first and end last, which needs Kubernetes 1.29.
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

podSecurityContext:
  runAsNonRoot: true
  # The user "nonroot" of the image. On OpenShift, set it to null.
  runAsUser: 65532
  seccompProfile: { type: RuntimeDefault }

securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
