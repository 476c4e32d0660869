//! Streams that would lose dead letters, and similar ones that keep them.

use futures_util::StreamExt;
use stream::{DiscardPolicy, RetentionPolicy};

use super::{
    position::{Node, request, start_cluster, stream_config},
    *,
};

/// Creates the stream for dead letters again, with a consumer for each of these filters.
async fn recreate(broker: &Nats, change: fn(&mut stream::Config), filters: &[&str]) {
    let mut config = stream::Config {
        name: DEAD_LETTERS.to_owned(),
        subjects: vec![DEAD_LETTERS.to_owned(), "dead.>".to_owned()],
        ..Default::default()
    };
    change(&mut config);
    broker.context.delete_stream(DEAD_LETTERS).await.unwrap();
    broker.context.create_stream(config).await.unwrap();
    for filter in filters {
        add_reader(broker, filter).await;
    }
}

async fn add_reader(broker: &Nats, filter: &str) {
    let config = pull::Config {
        durable_name: Some("reader".to_owned()),
        filter_subject: filter.to_owned(),
        ..Default::default()
    };
    let creation = broker
        .context
        .create_consumer_on_stream(config, DEAD_LETTERS);
    creation.await.unwrap();
}

async fn stored(context: &jetstream::Context) -> u64 {
    let stream = context.get_stream(DEAD_LETTERS).await.unwrap();
    stream.cached_info().state.messages
}

fn by_interest(config: &mut stream::Config) {
    config.retention = RetentionPolicy::Interest;
}

type Setup = (fn(&mut stream::Config), &'static [&'static str]);

#[tokio::test]
async fn a_stream_that_discards_dead_letters_is_refused_at_the_start() {
    let (broker, database) = (start().await, prepared().await);
    let only_for_the_stream = |config: &mut stream::Config| {
        config.max_messages_per_subject = 1;
        config.discard = DiscardPolicy::New;
    };
    let cases: [(Setup, &str); 5] = [
        ((by_interest, &[]), "interest"),
        ((by_interest, &["dead.other"]), "interest"),
        ((|it| it.max_messages_per_subject = 1, &[]), "per_subject"),
        ((only_for_the_stream, &[]), "per_subject"),
        ((|it| it.max_messages = 3, &[]), "max_msgs"),
    ];
    for ((change, filters), reason) in cases {
        recreate(&broker, change, filters).await;
        let error = refusal(consumer(&database.pool), broker.source().await).await;
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn streams_that_keep_or_refuse_dead_letters_are_accepted() {
    let (broker, database) = (start().await, prepared().await);
    let refuses_new_ones = |config: &mut stream::Config| {
        (config.max_messages, config.max_messages_per_subject) = (4, 4);
        config.discard = DiscardPolicy::New;
        config.discard_new_per_subject = true;
    };
    let cases: [Setup; 4] = [
        (|it| it.retention = RetentionPolicy::WorkQueue, &[]),
        (by_interest, &[DEAD_LETTERS]),
        (|it| it.max_messages = 1_000_000, &[]),
        (refuses_new_ones, &[]),
    ];
    for (change, filters) in cases {
        recreate(&broker, change, filters).await;
        broker.publish(&malformed()).await;
        let run = consumer(&database.pool).run(broker.source().await, broker.drained(), work);
        run.await.unwrap();
        assert_eq!(stored(&broker.context).await, 4);
    }
}

fn malformed() -> Vec<RawDelivery> {
    (0..4).map(|id| message(id, "malformed")).collect()
}

#[tokio::test]
async fn a_dead_letter_waits_while_an_interest_stream_has_lost_its_consumer() {
    let broker = start().await;
    recreate(&broker, by_interest, &[DEAD_LETTERS]).await;
    broker.publish(&malformed()).await;
    let mut source = connected(broker.source().await).await;
    let first = first_message(&mut source).await;
    let publish = || first.receipt.dead_letter(&first.delivery, &[]);

    let stream = broker.context.get_stream(DEAD_LETTERS).await.unwrap();
    stream.delete_consumer("reader").await.unwrap();
    let error = publish().await.unwrap_err();
    assert!(error.to_string().contains("interest"), "{error}");

    add_reader(&broker, DEAD_LETTERS).await;
    publish().await.unwrap();
    assert_eq!(stored(&broker.context).await, 1);
}

/// A subscriber gives the answer of a NATS 2.10.25 cluster, so that any version can run this test.
#[tokio::test]
async fn a_confirmation_with_the_sequence_0_is_an_error_and_the_retry_has_another_id() {
    let broker = start().await;
    broker.publish(&malformed()).await;
    let mut source = connected(broker.source().await).await;
    let first = first_message(&mut source).await;
    let client = broker.context.client();
    let mut letters = client.subscribe(DEAD_LETTERS).await.unwrap();
    broker.context.delete_stream(DEAD_LETTERS).await.unwrap();

    let mut ids = Vec::new();
    for sequence in [0, 1] {
        let confirm = async {
            let letter = timeout(PATIENCE, letters.next()).await.unwrap().unwrap();
            ids.push(letter.headers.unwrap().get("Nats-Msg-Id").cloned());
            let answer = format!(r#"{{"stream": "dead", "seq": {sequence}, "duplicate": true}}"#);
            let sent = client.publish(letter.reply.unwrap(), answer.into());
            sent.await.unwrap();
        };
        let (result, ()) = tokio::join!(first.receipt.dead_letter(&first.delivery, &[]), confirm);
        assert_eq!(result.is_ok(), sequence > 0);
    }
    assert_ne!(ids[0], ids[1]);
}

/// NATS 2.10.25 remembers the id of a message that it has refused, and confirms each retry.
#[tokio::test]
#[ignore = "it waits for elections"]
async fn a_dead_letter_that_a_full_cluster_has_refused_is_stored_once_there_is_room() {
    let nodes = start_cluster();
    let mut dead = stream_config(&nodes, DEAD_LETTERS);
    (dead.max_messages, dead.discard) = (1, DiscardPolicy::New);
    let context = request(&nodes, "the streams", async |context| {
        context.create_stream(dead.clone()).await?;
        fill(context, stream_config(&nodes, QUEUE)).await
    })
    .await;
    let filler = context.publish(DEAD_LETTERS, "filler".into());
    filler.await.unwrap().await.unwrap();
    let source = NatsSource::new(connect(nodes[0].port).await, QUEUE, "worker", DEAD_LETTERS);
    let mut source = connected(source).await;
    let first = first_message(&mut source).await;
    let publish = || first.receipt.dead_letter(&first.delivery, &[]);
    for _ in 0..3 {
        publish().await.unwrap_err();
    }

    dead.max_messages = 100;
    let update = async |context: jetstream::Context| context.update_stream(&dead).await;
    request(&nodes, "room", update).await;
    eventually("a confirmation", async || publish().await.ok()).await;
    assert_eq!(stored(&context).await, 2);
}

/// Creates the stream of orders, with a consumer and a message that has no id.
async fn fill(
    context: jetstream::Context,
    config: stream::Config,
) -> anyhow::Result<jetstream::Context> {
    let worker = pull::Config {
        durable_name: Some("worker".to_owned()),
        ..Default::default()
    };
    let stream = context.create_stream(config).await?;
    stream.create_consumer(worker).await?;
    context.publish(QUEUE, "anonymous".into()).await?.await?;
    Ok(context)
}

#[tokio::test]
async fn a_user_who_may_not_inspect_the_stream_gets_a_warning() {
    let settings = tempfile::NamedTempFile::new().unwrap();
    let users = r#"no_auth_user: billing
        authorization { users: [
            { user: billing, password: billing,
              permissions: { publish: { deny: "$JS.API.STREAM.INFO.dead" } } }
        ] }"#;
    std::fs::write(&settings, users).unwrap();
    let nodes = [Node::start(vec![format!(
        "-c={}",
        settings.path().display()
    )])];
    let context = connect(nodes[0].port).await;
    let dead = context.create_stream(stream_config(&nodes, DEAD_LETTERS));
    let dead = dead.await.unwrap();
    let context = fill(context, stream_config(&nodes, QUEUE)).await.unwrap();

    let (database, (log, _capturing)) = (prepared().await, capture_log());
    let source = NatsSource::new(context, QUEUE, "worker", DEAD_LETTERS);
    let is_stored = eventually("the dead letter", async || {
        dead.get_raw_message(1).await.ok()
    });
    let run = consumer(&database.pool).run(source, is_stored, work);
    run.await.unwrap();
    assert_eq!(logged(&log, "cannot check whether").len(), 1);
}
