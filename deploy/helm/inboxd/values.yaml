# helm install inboxd deploy/helm/inboxd --values my-values.yaml

# Each database has a service of its own. Create its secret first; every key becomes a variable of the environment:
#   kubectl create secret generic inboxd-orders --from-literal=DATABASE_URL=postgres://inboxd:password@host/orders \
#     --from-literal=ADMIN_TOKEN=$(openssl rand -hex 24)
databases:
  - name: orders
    secret: inboxd-orders
    # Any setting of deploy/inboxd.toml. Without tokens, the page is there for `kubectl port-forward` only.
    config: |
      [http]
      admin_tokens = [{ name = "admin", variable = "ADMIN_TOKEN" }]

image:
  # Build it with deploy/Dockerfile, and push it to your registry.
  repository: inboxd
  # The chart's appVersion if empty.
  tag: ""
  pullSecrets: []

# One is enough: if it is away, inserts go on. With more, one at a time does the work.
replicas: 1

resources:
  requests: { cpu: 20m, memory: 32Mi }
  limits: { memory: 128Mi }

# For the Prometheus operator, which may look for a label such as `release: prometheus`.
serviceMonitor:
  enabled: false
  labels: {}
