# Alerting rules for Prometheus. docs/health.md explains what to do about each alert.
#
# Every inboxd instance reports the same databases, and an update replaces the pods. The rules
# therefore aggregate by service, database and inbox, and drop labels such as `pod` and `instance`.
groups:
  - name: inboxd
    rules:
      - alert: InboxdFailing
        expr: max by (namespace, job, database) (inboxd_status{status="failing"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ with $labels.database }}{{ . }}: {{ end }}An inbox has used up its partitions, rejects
            or blocks inserts, can lose or repeat messages, or has been unable to remove an expired
            partition for a week. Open the web UI for the cause and the remedy. `inboxd status`
            shows most causes too, but can miss blocked consumers.

      # By default, partitions are created a week ahead, so this fires five days after that stops.
      # An inbox that has as many days as its setting `ahead` asks for is left out.
      - alert: InboxdRunwayShort
        expr: >-
          min by (namespace, job, database, inbox) (
          inboxd_runway_seconds unless inboxd_runway_seconds >= inboxd_ahead_seconds
          ) < 2 * 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.inbox }} runs out of partitions
            in {{ $value | humanizeDuration }}. After that, all new rows go into its last partition,
            or inserts fail if it is partitioned by UUIDv7 ids. Run `inboxd status` to see why no
            partitions are being created.

      - alert: InboxdDown
        expr: absent(inboxd_build_info)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            Prometheus receives no metrics from inboxd. Check that the service is running. While it
            is stopped, no partitions are created or removed. Inserts continue, except that an inbox
            partitioned by UUIDv7 ids rejects them once its partitions are used up.

      # A database that cannot be read is left out, because InboxdFailing reports it.
      - alert: InboxdHealthCheckStale
        expr: >-
          max by (namespace, job, database) (
          time() - inboxd_observed_timestamp_seconds unless inboxd_database_up == 0
          ) > 180
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ with $labels.database }}{{ . }}: {{ end }}The last health check of an inboxd instance
            is {{ $value | humanizeDuration }} old, so its health status cannot be trusted. Restart
            the instance, unless it reports that the clock of the database server is wrong.

      # Compares traffic with the last six hours and with the same time yesterday, so that a quiet
      # night does not raise an alert. The last condition requires that an instance has been
      # counting for almost all of the 30 minutes, which it cannot do without the database.
      - alert: InboxdTrafficStopped
        expr: >-
          max by (namespace, job, database, inbox) (increase(inboxd_messages_total[30m])) == 0
          and
          max by (namespace, job, database, inbox) (increase(inboxd_messages_total[6h])) > 1000
          and
          max by (namespace, job, database, inbox) (increase(inboxd_messages_total[30m] offset 1d))
          >= 100
          and
          count_over_time(max by (namespace, job, database, inbox) (inboxd_messages_total)[30m:1m])
          >= 28
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ with $labels.database }}{{ . }}: {{ end }}The inbox {{ $labels.inbox }} has received
            no new messages for 30 minutes. Check its consumers.

      # Includes maintenance runs that fail or do not start, and partitions that cannot be removed.
      - alert: InboxdWarning
        expr: max by (namespace, job, database) (inboxd_problems{severity="warning"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ with $labels.database }}{{ . }}: {{ end }}inboxd has been reporting a warning for an
            hour. Open the web UI or run `inboxd status` for the cause and the remedy.
