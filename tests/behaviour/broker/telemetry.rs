//! Spans and metrics of a consumer.

use inboxd::consumer::broker::MemorySource;

use super::{rules::consume, *};

const LABELS: &str = r#"{inbox="public.inbox",consumer="billing"}"#;

#[tokio::test]
async fn a_handler_runs_in_a_span_with_the_names_of_opentelemetry() {
    let database = prepared().await;
    let (log, _capturing) = capture_log();
    let consumer = consumer(&database.pool).with_span_hook(|span, _| {
        span.record("otel.name", "from the hook");
    });
    let traced = message(7, "sound").with_header("traceparent", "00-ab-cd-01");
    let handler = async |_, _| {
        tracing::info!("booked");
        Ok(())
    };
    consume(consumer, vec![traced], handler).await;
    let log = std::fs::read_to_string(log).unwrap();
    let line = log.lines().find(|line| line.ends_with("booked")).unwrap();
    for field in [
        r#"messaging.system="memory""#,
        r#"messaging.operation.type="process""#,
        r#"messaging.destination.name="orders""#,
        r#"messaging.message.id="7""#,
        "00-ab-cd-01",
        "from the hook",
    ] {
        assert!(line.contains(field), "{field}: {line}");
    }
}

#[tokio::test]
async fn a_handler_of_batches_runs_in_a_span_that_counts_its_messages() {
    let database = prepared().await;
    let (log, _capturing) = capture_log();

    let source = MemorySource::new(numbered(0..3, 1));
    let consumer = consumer(&database.pool).with_batches(3, PATIENCE);
    let run = consumer.run_batches(source, pending::<()>(), async |_, _| {
        tracing::info!("booked");
        anyhow::Ok(())
    });
    timeout(PATIENCE, run).await.unwrap().unwrap();
    let log = std::fs::read_to_string(log).unwrap();
    let line = log.lines().find(|line| line.ends_with("booked")).unwrap();
    assert!(line.contains("messaging.batch.message_count=3"), "{line}");
}

#[tokio::test]
async fn a_message_of_a_batch_handler_has_its_own_span_for_a_hook_or_when_it_is_alone() {
    let database = prepared().await;
    let (log, _capturing) = capture_log();
    let consume_batch = async |consumer: Consumer, ids| {
        let (consumer, source) = (
            consumer.with_batches(3, PATIENCE),
            MemorySource::new(numbered(ids, 1)),
        );
        let run = consumer.run_batches(source, pending::<()>(), async |_, _| {
            tracing::info!("booked");
            anyhow::Ok(())
        });
        timeout(PATIENCE, run).await.unwrap().unwrap();
    };

    let hooked = consumer(&database.pool).with_span_hook(|_, _| tracing::info!("hooked"));
    consume_batch(hooked, 0..3).await;
    assert_eq!(logged(&log, "hooked").len(), 3);
    // The other two messages are duplicates.
    consume_batch(consumer(&database.pool), 1..4).await;
    assert_eq!(logged(&log, r#"messaging.message.id="3""#).len(), 1);
}

#[tokio::test]
async fn duplicates_retries_and_dead_letters_reach_the_exporter_that_the_docs_list() {
    let database = prepared().await;
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _default = metrics::set_default_local_recorder(&recorder);
    let messages = ["sound", "sound", "poison", "malformed"].map(|name| message(name, name));
    let consumer = consumer(&database.pool)
        .with_attempts(3)
        .with_batches(4, PATIENCE);
    consume(consumer, messages.into(), work).await;
    let postponed = MemorySource::new([message("late", "sound")]);
    let is_shown = async || {
        let text = recorder.handle().render();
        let has = |series: &str| text.contains(&series.replace("{}", LABELS));
        (has("waiting_messages{} 1\n") && has("oldest_waiting_seconds{} 1.")).then_some(())
    };
    let handler = async |_, _| Err(Failure::retry_after(PATIENCE, "not yet"));
    let run =
        super::consumer(&database.pool).run(postponed, eventually("the gauges", is_shown), handler);
    run.await.unwrap();
    let text = recorder
        .handle()
        .render()
        .replace(r#"inbox="public.inbox","#, "");
    for series in [
        r#"messages_total{result="processed"} 1"#,
        r#"messages_total{result="duplicate"} 1"#,
        r#"retries_total{reason="handler"} 2"#,
        r#"dead_letters_total{reason="handler"} 1"#,
        r#"dead_letters_total{reason="rejected"} 1"#,
    ] {
        assert!(text.contains(series), "{series}: {text}");
    }
}

#[tokio::test]
async fn a_message_that_is_postponed_for_longer_than_the_patience_is_logged() {
    let database = prepared().await;
    let (log, _capturing) = capture_log();

    let is_logged = async || {
        let log = std::fs::read_to_string(&log).unwrap();
        let line = log.lines().find(|line| line.contains("keeps failing"))?;
        assert!(line.contains("order-7") && line.contains("503"), "{line}");
        Some(())
    };
    let source = MemorySource::new([message("order-7", "sound")]);
    let handler = async |_, _| Err(Failure::retry_after(Duration::from_millis(20), "503"));
    consumer(&database.pool)
        .with_patience(Duration::from_millis(100))
        .run(source, eventually("the warning", is_logged), handler)
        .await
        .unwrap();
}
