# Tests of deploy/alerts.yml, for `promtool test rules`.
rule_files: [../deploy/alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy service raises nothing
    interval: 1m
    input_series:
      - { series: 'inboxd_build_info{version="1"}', values: 1x120 }
      - { series: 'inboxd_status{status="failing"}', values: 0x120 }
      - { series: 'inboxd_problems{severity="warning"}', values: 0x120 }
      - { series: 'inboxd_runway_seconds{inbox="public.inbox"}', values: 600000x120 }
      - { series: inboxd_observed_timestamp_seconds, values: 0+60x120 }
    alert_rule_test:
      - { alertname: InboxdFailing, eval_time: 2h }
      - { alertname: InboxdRunwayShort, eval_time: 2h }
      - { alertname: InboxdDown, eval_time: 2h }
      - { alertname: InboxdHealthCheckStale, eval_time: 2h }
      - { alertname: InboxdWarning, eval_time: 2h }

  - name: a failing inbox without partitions
    interval: 1m
    input_series:
      - { series: 'inboxd_build_info{version="1"}', values: 1x120 }
      - { series: 'inboxd_status{status="failing"}', values: 1x120 }
      - { series: 'inboxd_problems{severity="warning"}', values: 1x120 }
      - { series: 'inboxd_runway_seconds{inbox="public.inbox"}', values: 90000x120 }
    alert_rule_test:
      - alertname: InboxdFailing
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: >-
                An inbox has used up its partitions, rejects or blocks inserts,
                can lose or repeat messages,
                or has been unable to remove an expired partition for a week.
                Open the web UI for the cause and the remedy.
                `inboxd status` shows most causes too, but can miss blocked consumers.
      - alertname: InboxdRunwayShort
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, inbox: public.inbox }
            exp_annotations:
              summary: >-
                public.inbox runs out of partitions in 1d 1h 0m 0s.
                After that, all new rows go into its last partition,
                or inserts fail if it is partitioned by UUIDv7 ids.
                Run `inboxd status` to see why no partitions are being created.
      - { alertname: InboxdWarning, eval_time: 30m }
      - alertname: InboxdWarning
        eval_time: 61m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: >-
                inboxd has been reporting a warning for an hour.
                Open the web UI or run `inboxd status` for the cause and the remedy.

  - name: a short runway is an alert only if it is shorter than the policy asks for
    interval: 1m
    input_series:
      - { series: 'inboxd_ahead_seconds{inbox="one day"}', values: 86400x60 }
      - { series: 'inboxd_runway_seconds{inbox="one day"}', values: 90000-60x60 }
      - { series: 'inboxd_ahead_seconds{inbox="one day, late"}', values: 86400x60 }
      - { series: 'inboxd_runway_seconds{inbox="one day, late"}', values: 86400-60x60 }
      - { series: 'inboxd_ahead_seconds{inbox="a week, late"}', values: 604800x60 }
      - { series: 'inboxd_runway_seconds{inbox="a week, late"}', values: 500000-60x60 }
      - { series: 'inboxd_ahead_seconds{inbox="a week, short"}', values: 604800x60 }
      - { series: 'inboxd_runway_seconds{inbox="a week, short"}', values: 170000-60x60 }
    promql_expr_test:
      - expr: count by (inbox) (ALERTS{alertname="InboxdRunwayShort",alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - { labels: '{inbox="one day, late"}', value: 1 }
          - { labels: '{inbox="a week, short"}', value: 1 }

  - name: one of two databases is failing
    interval: 1m
    input_series:
      - { series: 'inboxd_status{database="a",status="failing"}', values: 0x5 }
      - { series: 'inboxd_status{database="b",status="failing"}', values: 1x5 }
    alert_rule_test:
      - alertname: InboxdFailing
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, database: b }
            exp_annotations:
              summary: >-
                b: An inbox has used up its partitions, rejects or blocks inserts,
                can lose or repeat messages,
                or has been unable to remove an expired partition for a week.
                Open the web UI for the cause and the remedy.
                `inboxd status` shows most causes too, but can miss blocked consumers.

  - name: no service
    interval: 1m
    input_series: []
    alert_rule_test:
      - alertname: InboxdDown
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: >-
                Prometheus receives no metrics from inboxd. Check that the service is running.
                While it is stopped, no partitions are created or removed. Inserts continue, except
                that an inbox partitioned by UUIDv7 ids rejects them once its partitions are used
                up.

  - name: an old health check is an alert, even of one replica, unless the database is down
    interval: 1m
    input_series:
      - { series: 'inboxd_observed_timestamp_seconds{database="a",pod="1"}', values: 0+60x10 }
      - { series: 'inboxd_observed_timestamp_seconds{database="a",pod="2"}', values: 0x10 }
      - { series: 'inboxd_observed_timestamp_seconds{database="b",pod="1"}', values: 0x10 }
      - { series: 'inboxd_database_up{database="a",pod="1"}', values: 1x10 }
      - { series: 'inboxd_database_up{database="a",pod="2"}', values: 1x10 }
      - { series: 'inboxd_database_up{database="b",pod="1"}', values: 0x10 }
    alert_rule_test:
      - { alertname: InboxdHealthCheckStale, eval_time: 5m }
      - alertname: InboxdHealthCheckStale
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, database: a }
            exp_annotations:
              summary: >-
                a: The last health check of an inboxd instance is 6m 0s old,
                so its health status cannot be trusted. Restart the instance,
                unless it reports that the clock of the database server is wrong.

  - name: traffic that stops is an alert, unless it does so every day or there never was any
    interval: 5m
    input_series:
      - { series: 'inboxd_messages_total{inbox="stopped"}', values: 0+500x300 150000x12 }
      - { series: 'inboxd_messages_total{inbox="busy"}', values: 0+500x313 }
      - { series: 'inboxd_messages_total{inbox="unused"}', values: 0x313 }
      - { series: 'inboxd_messages_total{inbox="nightly"}', values: 0x99 0+500x200 100000x12 }
    alert_rule_test:
      - alertname: InboxdTrafficStopped
        eval_time: 26h
        exp_alerts:
          - exp_labels: { severity: warning, inbox: stopped }
            exp_annotations:
              summary: >-
                The inbox stopped has received no new messages for 30 minutes. Check its consumers.

  - name: a quiet night raises nothing, although yesterday's series is that of another pod
    interval: 5m
    input_series:
      - series: 'inboxd_messages_total{database="a",inbox="nightly",pod="old"}'
        values: 0x99 0+500x50
      - series: 'inboxd_messages_total{database="a",inbox="nightly",pod="new"}'
        values: _x151 0+500x149 74500x12
    alert_rule_test:
      - { alertname: InboxdTrafficStopped, eval_time: 26h }

  - name: the first quiet evening raises nothing
    interval: 5m
    input_series:
      - { series: 'inboxd_messages_total{inbox="new"}', values: 0+500x96 48000x12 }
    alert_rule_test:
      - { alertname: InboxdTrafficStopped, eval_time: 9h }

  - name: traffic has not stopped if inboxd could not count it
    interval: 1m
    input_series:
      # The last ten minutes before the outage are quiet.
      - { series: 'inboxd_messages_total{inbox="down"}', values: 0+100x1500 150000x9 stale }
      - series: 'inboxd_messages_total{inbox="restarted"}'
        values: 0+100x1470 stale _x54 0x20
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertname="InboxdTrafficStopped"}[2h])
        eval_time: 25h45m

  - name: traffic that stops is an alert, although the pod is replaced meanwhile
    interval: 1m
    input_series:
      - series: 'inboxd_messages_total{inbox="a",pod="old"}'
        values: 0+100x1500 150000x19 stale
      - { series: 'inboxd_messages_total{inbox="a",pod="new"}', values: _x1522 0x30 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="InboxdTrafficStopped",alertstate="firing"})
        eval_time: 25h36m
        exp_samples: [{ labels: '{}', value: 1 }]

  - name: an alert comes once and in time, although two replicas report it and are replaced
    interval: 1m
    input_series:
      - { series: 'inboxd_problems{database="a",severity="warning",pod="1"}', values: 1x30 stale }
      - { series: 'inboxd_problems{database="a",severity="warning",pod="2"}', values: _x30 1x40 }
      - { series: 'inboxd_problems{database="a",severity="warning",pod="3"}', values: _x30 1x40 }
      - { series: 'inboxd_status{database="a",status="failing",pod="2"}', values: 1x70 }
      - { series: 'inboxd_status{database="a",status="failing",pod="3"}', values: 1x70 }
      - { series: 'inboxd_runway_seconds{database="a",inbox="b",pod="2"}', values: 1x70 }
      - { series: 'inboxd_runway_seconds{database="a",inbox="b",pod="3"}', values: 1x70 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{database="a",alertstate="firing"})
        eval_time: 62m
        exp_samples:
          - { labels: '{alertname="InboxdFailing"}', value: 1 }
          - { labels: '{alertname="InboxdRunwayShort"}', value: 1 }
          - { labels: '{alertname="InboxdWarning"}', value: 1 }
