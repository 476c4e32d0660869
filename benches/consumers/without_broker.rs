//! The interfaces that leave the broker to their caller, and their peer, which is plain sqlx.

use anyhow::{Result, bail};
use inboxd::consumer::{self, Claim, Inbox, Message, MessageId};
use sqlx::PgPool;
use tokio::task::JoinSet;
use uuid::Uuid;

use super::{store_order, store_orders};

const PAYLOAD: &[u8] = br#"{"customer":"shop-12","cents":1990}"#;
const TOPIC: &str = "orders";

/// Processes this many messages, with `size` in each transaction.
pub(super) async fn run(
    pool: &PgPool,
    interface: &str,
    messages: usize,
    size: usize,
    concurrency: usize,
) -> Result<()> {
    let inbox = Inbox::new("inbox")?;
    let mut tasks = JoinSet::new();
    for task in 0..concurrency {
        let (pool, inbox, interface) = (pool.clone(), inbox.clone(), interface.to_owned());
        tasks.spawn(async move {
            for first in (task * size..messages).step_by(concurrency * size) {
                let numbers = first..messages.min(first + size);
                let ids: Vec<Uuid> = numbers.map(|_| Uuid::from_u128(rand::random())).collect();
                match interface.as_str() {
                    "process" => process(&pool, &inbox, ids[0]).await?,
                    "process_batch" => process_batch(&pool, &inbox, &ids).await?,
                    "claim" => claim(&pool, &inbox, ids[0]).await?,
                    "sqlx" if size == 1 => plain(&pool, ids[0]).await?,
                    "sqlx" => plain_batch(&pool, &ids).await?,
                    _ => bail!("there is no interface named {interface:?}"),
                }
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

fn message(id: Uuid) -> Result<Message> {
    Ok(Message::new(MessageId::new(id)?, TOPIC))
}

async fn process(pool: &PgPool, inbox: &Inbox, id: Uuid) -> Result<()> {
    let message = message(id)?;
    let outcome = inbox.process(pool, &message, async |mut transaction| {
        store_order(&mut transaction, PAYLOAD).await
    });
    let _ = outcome.await?;
    Ok(())
}

async fn process_batch(pool: &PgPool, inbox: &Inbox, ids: &[Uuid]) -> Result<()> {
    let messages: Vec<Message> = ids.iter().copied().map(message).collect::<Result<_>>()?;
    let results = inbox.process_batch(pool, &messages, async |mut transaction, new| {
        store_orders(&mut transaction, &vec![PAYLOAD; new.len()]).await
    });
    for result in results.await {
        let _ = result?;
    }
    Ok(())
}

async fn claim(pool: &PgPool, inbox: &Inbox, id: Uuid) -> Result<()> {
    let mut transaction = pool.begin().await?;
    if inbox.claim(&mut transaction, &message(id)?).await? == Claim::New {
        store_order(&mut transaction, PAYLOAD).await?;
    }
    Ok(consumer::commit(transaction).await?)
}

async fn plain(pool: &PgPool, id: Uuid) -> Result<()> {
    let mut transaction = pool.begin().await?;
    let insert = "insert into inbox (message_id, topic) values ($1, $2) on conflict do nothing";
    let claim = sqlx::query(insert).bind(id).bind(TOPIC);
    if claim.execute(&mut *transaction).await?.rows_affected() > 0 {
        store_order(&mut transaction, PAYLOAD).await?;
    }
    Ok(transaction.commit().await?)
}

async fn plain_batch(pool: &PgPool, ids: &[Uuid]) -> Result<()> {
    let mut transaction = pool.begin().await?;
    let insert = "insert into inbox (message_id, topic) select unnest($1), $2 order by 1
        on conflict do nothing returning message_id";
    let claim = sqlx::query_scalar(insert).bind(ids).bind(TOPIC);
    let new: Vec<Uuid> = claim.fetch_all(&mut *transaction).await?;
    store_orders(&mut transaction, &vec![PAYLOAD; new.len()]).await?;
    Ok(transaction.commit().await?)
}
