# inboxd with PostgreSQL, Prometheus and Grafana, for one machine. Needs Compose 2.23.1 or later.
#   printf 'PASSWORD=%s\nADMIN_TOKEN=%s\n' $(openssl rand -hex 24) $(openssl rand -hex 24) \
#     > deploy/.env
#   docker compose --file deploy/compose.yaml up --build --detach
# Then log in with these secrets:
#   the page     http://127.0.0.1:8087, with any user name and ADMIN_TOKEN
#   Grafana      http://127.0.0.1:3000, as admin with ADMIN_TOKEN
#   PostgreSQL   127.0.0.1:5432, database app, as postgres with PASSWORD
#   Prometheus   http://127.0.0.1:9090/alerts, without a login
name: inboxd

services:
  postgres:
    image: postgres:18
    environment:
      POSTGRES_DB: app
      POSTGRES_PASSWORD: ${PASSWORD:?write it to deploy/.env}
    configs:
      - { source: password.sql, target: /docker-entrypoint-initdb.d/2-password.sql }
    volumes:
      - ./roles.sql:/docker-entrypoint-initdb.d/1-roles.sql:ro
      - postgres:/var/lib/postgresql
    ports: ["127.0.0.1:5432:5432"]
    healthcheck:
      # While the roles are created, the server listens on its socket only.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=postgres]
      interval: 2s
      retries: 30
    restart: unless-stopped

  # Ends when the inbox is ready for inserts. It has no `image`, because Compose builds both
  # services at once, and two builds of one name can fail with "already exists".
  init: &inboxd
    build: { context: .., dockerfile: deploy/Dockerfile }
    command: [init]
    environment:
      DATABASE_URL: postgres://inboxd:${PASSWORD}@postgres/app
      INBOXD_CONSUMER_ROLES: inbox_consumer
      INBOXD_ADMIN_TOKEN: &token ${ADMIN_TOKEN:?write it to deploy/.env}
    depends_on:
      postgres: { condition: service_healthy }

  inboxd:
    <<: *inboxd
    command: [serve]
    ports: ["127.0.0.1:8087:8087"]
    depends_on:
      init: { condition: service_completed_successfully }
    stop_grace_period: 45s
    restart: unless-stopped

  prometheus:
    image: prom/prometheus:v3.13.2
    configs:
      - { source: prometheus.yml, target: /etc/prometheus/prometheus.yml }
    volumes:
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]
    restart: unless-stopped

  grafana:
    image: grafana/grafana:12.4.9
    environment:
      GF_SECURITY_ADMIN_PASSWORD: *token
    configs:
      - { source: datasource.yml, target: /etc/grafana/provisioning/datasources/inboxd.yml }
      - { source: dashboards.yml, target: /etc/grafana/provisioning/dashboards/inboxd.yml }
    volumes:
      - ./dashboard.json:/var/lib/grafana/dashboards/inboxd.json:ro
      - grafana:/var/lib/grafana
    ports: ["127.0.0.1:3000:3000"]
    restart: unless-stopped

configs:
  password.sql:
    content: |
      \getenv password POSTGRES_PASSWORD
      alter role inboxd password :'password';

  prometheus.yml:
    content: |
      global: { scrape_interval: 30s, evaluation_interval: 30s }
      rule_files: [alerts.yml]
      scrape_configs:
        - job_name: inboxd
          static_configs: [{ targets: ["inboxd:8087"] }]

  datasource.yml:
    content: |
      apiVersion: 1
      datasources:
        - { name: Prometheus, type: prometheus, url: "http://prometheus:9090", isDefault: true }

  dashboards.yml:
    content: |
      apiVersion: 1
      providers: [{ name: inboxd, options: { path: /var/lib/grafana/dashboards } }]

volumes:
  postgres:
  prometheus:
  grafana:
