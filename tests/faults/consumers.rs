//! Consumers that live through every fault. They acknowledge a message only after its transaction
//! was committed.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use sqlx::{ConnectOptions, Connection, PgConnection};
use uuid::Uuid;

use crate::messages::Messages;
use crate::support::Database;
use crate::support::consumer::{ISOLATION_LEVELS, Style, code, process};

/// What every consumer must cope with: a lost session, a server that stops or starts, a message in
/// progress, a deadlock, a serialization failure.
const ALWAYS_ALLOWED: [&str; 8] = [
    "40001", "", "57P01", "57P02", "57P03", "55P03", "40P01", "57014",
];

/// SQLSTATEs that the current faults explain.
pub(crate) type Allowed = Arc<Mutex<Vec<&'static str>>>;

/// Consumes until the messages have ended. Panics when an insert fails for no good reason.
pub(crate) async fn consume(
    database: Database,
    messages: Arc<Mutex<Messages>>,
    allowed: Allowed,
    seed: u64,
) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut connection = None;
    loop {
        let style = *Style::ALL.choose(&mut random).unwrap();
        let count = if style == Style::Batch { 10 } else { 1 };
        let ids = messages.lock().unwrap().next(count, &mut random);
        if ids.is_empty() {
            if messages.lock().unwrap().ended {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        }
        let before = allowed.lock().unwrap().clone();
        let start = Instant::now();
        match deliver(&database, &mut connection, style, &ids, &mut random).await {
            Ok(Some(new)) => messages.lock().unwrap().acknowledge(&new, ids.len()),
            Ok(None) => messages.lock().unwrap().reject(ids, false),
            Err(error) => {
                let code = code(&error);
                let is_allowed = |codes: &[&str]| codes.contains(&code.as_str());
                let excused = is_allowed(&ALWAYS_ALLOWED)
                    || is_allowed(&before)
                    || is_allowed(&allowed.lock().unwrap());
                assert!(excused, "an insert failed: {error}");
                let lost_session = code.is_empty() || code.starts_with("57P");
                messages.lock().unwrap().reject(ids, lost_session);
                connection = None;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        // On a busy machine, this leaves CPU time for the runs.
        tokio::time::sleep(Duration::from_millis(5) + start.elapsed() * 4).await;
    }
}

/// Processes messages in a transaction. Returns the new ones, or `None` if the handler failed.
async fn deliver(
    database: &Database,
    connection: &mut Option<PgConnection>,
    style: Style,
    ids: &[Uuid],
    random: &mut StdRng,
) -> sqlx::Result<Option<Vec<Uuid>>> {
    let connection = match connection {
        Some(connection) => connection,
        None => connection.insert(database.options.connect().await?),
    };
    let mut transaction = connection.begin().await?;
    let isolation = ISOLATION_LEVELS.choose(random).unwrap();
    let begin =
        format!("set transaction isolation level {isolation}; set local lock_timeout = '200ms'");
    sqlx::raw_sql(sqlx::AssertSqlSafe(begin))
        .execute(&mut *transaction)
        .await?;
    let new = process(&mut transaction, style, ids).await?;
    if random.random_ratio(1, 20) {
        transaction.rollback().await?;
        return Ok(None);
    }
    transaction.commit().await?;
    Ok(Some(new))
}
