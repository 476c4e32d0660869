version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule: { interval: weekly }
    groups:
      # An exporter reads only the metrics of its own version of the facade.
      metrics: { patterns: ["metrics*"] }
      sqlx: { patterns: ["sqlx*"] }
      utoipa: { patterns: ["utoipa*"] }
      others: { update-types: [minor, patch] }
    ignore:
      # It keeps the version that tokio-cron-scheduler uses, because both parse the schedule.
      - dependency-name: croner
        update-types: ["version-update:semver-major"]

  - package-ecosystem: github-actions
    directory: /
    schedule: { interval: monthly }
    groups:
      actions: { patterns: ["*"] }

  - package-ecosystem: docker
    directory: /deploy
    schedule: { interval: monthly }

  - package-ecosystem: docker-compose
    directory: /deploy
    schedule: { interval: monthly }
    ignore:
      # A new major version cannot read the data in an existing volume.
      - dependency-name: postgres
        update-types: ["version-update:semver-major"]
