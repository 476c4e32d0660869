# The chart with its options in use.
secret: orders-app
secretKey: uri
config: |
  [[inbox]]
  table = "order_events"

  [http]
  admin_tokens = [{ name = "ops", file = "/tokens/admin" }]
image: { repository: example.org/inboxd, tag: "1", pullSecrets: [{ name: registry }] }
replicas: 2
init: { podAnnotations: { mesh: "off" } }
commonLabels: { team: platform }
commonAnnotations: { owner: platform }
serviceAccount: { name: identity, annotations: { role: inboxd } }
service: { port: 80, annotations: { internal: "true" } }
ingress:
  enabled: true
  host: inboxd.example.org
  className: internal
  annotations: { issuer: internal }
  tls: [{ hosts: [inboxd.example.org], secretName: certificate }]
serviceMonitor: { enabled: true, labels: { release: prometheus } }
prometheusRule: { enabled: true, labels: { release: prometheus } }
extraArgs: [--json]
extraEnv:
  - { name: INBOXD_AHEAD, value: "3" }
  - { name: INBOXD_SCHEDULE__CRON, value: "7 * * * *" }
  - { name: INBOXD_CONSUMER_ROLES, value: inbox_consumer }
extraEnvFrom: [{ secretRef: { name: tokens } }]
extraVolumes: [{ name: tokens, secret: { secretName: token-files } }]
extraVolumeMounts: [{ name: tokens, mountPath: /tokens }]
sidecars: [{ name: proxy, image: "example.org/proxy:1" }]
podLabels: { database: client }
podAnnotations: { mesh: "on" }
nodeSelector: { pool: services }
tolerations: [{ key: services, operator: Exists }]
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution: [{ topologyKey: kubernetes.io/hostname }]
topologySpreadConstraints: [{ maxSkew: 1, topologyKey: zone, whenUnsatisfiable: ScheduleAnyway }]
priorityClassName: services
podSecurityContext: { runAsUser: null, fsGroup: null }
