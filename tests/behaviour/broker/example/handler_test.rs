use inboxd::consumer::{Failure, Inbox, broker::*};

async fn a_malformed_order_is_dead_lettered(pool: sqlx::PgPool) -> anyhow::Result<()> {
    let create_inbox = sqlx::query("create table inbox (message_id uuid primary key)");
    create_inbox.execute(&pool).await?;
    let source = MemorySource::new([
        RawDelivery::new("orders", "990").with_header("event-id", "1"),
        RawDelivery::new("orders", "not JSON").with_header("event-id", "2"),
    ]);

    let no_shutdown = std::future::pending::<()>();
    Consumer::new("shop", Inbox::new("inbox")?, pool, IdSource::header("event-id"))
        // An empty database has no schema `inboxd`, in which the consumer could register its name.
        .as_only_consumer()
        .run(source.clone(), no_shutdown, async |_transaction, delivery| {
            serde_json::from_slice::<i64>(&delivery.payload).map_err(Failure::reject)?;
            anyhow::Ok(())
        })
        .await?;

    let dead = source.dead_letters();
    assert_eq!(dead.len(), 1);
    assert_eq!(dead[0].header(ID_HEADER), Some("2"));
    assert!(dead[0].header(REASON_HEADER).unwrap().contains("rejected"));
    Ok(())
}
