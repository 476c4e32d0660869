# Alerts for Prometheus. docs/health.md says what to do about each.
#
# Every replica reports the same databases, and an update replaces the pods. So the rules join the
# series by service, database and inbox, and drop labels such as `pod` and `instance`.
groups:
  - name: inboxd
    rules:
      - alert: InboxdFailing
        expr: max by (namespace, job, database) (inboxd_status{status="failing"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ with $labels.database }}{{ . }}: {{ end }}Inserts fail, or messages can be lost or
            processed twice. See `inboxd status` or the page.

      # The partitions last for a week, so this comes five days after the cause.
      - alert: InboxdRunwayShort
        expr: min by (namespace, job, database, inbox) (inboxd_runway_seconds) < 2 * 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ with $labels.database }}{{ . }}: {{ end }}The partitions of {{ $labels.inbox }} end
            in {{ $value | humanizeDuration }}. Then its last day grows, or inserts of UUIDv7 ids
            fail.

      - alert: InboxdDown
        expr: absent(inboxd_build_info)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "inboxd is not running. Inserts go on, but no day is created or removed."

      # Compared with the same time yesterday and with the hours before, so nights raise nothing.
      - alert: InboxdTrafficStopped
        expr: >-
          max by (namespace, job, database, inbox) (increase(inboxd_messages_total[30m])) == 0
          and
          max by (namespace, job, database, inbox) (increase(inboxd_messages_total[6h])) > 1000
          unless
          max by (namespace, job, database, inbox) (increase(inboxd_messages_total[30m] offset 1d))
          < 100
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.inbox }} has had no new message
            for 30 minutes. Check its consumers.

      # Covers runs that fail, that do not start, and days that cannot be removed.
      - alert: InboxdWarning
        expr: max by (namespace, job, database) (inboxd_problems{severity="warning"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ with $labels.database }}{{ . }}: {{ end }}Maintenance needs attention. See
            `inboxd status` or the page.
