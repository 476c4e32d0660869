//! Waits for the transactions that may still run the previous version of the guard function.

use std::{collections::BTreeSet, time::Duration};

use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::Guard;
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::Parent,
    postgres::{Session, sql_file},
};

/// After this time the step fails. The next run waits for the same transactions, not newer ones.
const MAX_WAIT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A row of `sql/catalog/writers.sql`.
#[derive(Deserialize)]
struct Transaction {
    id: String,
    is_prepared: bool,
    is_writer: bool,
    is_active: bool,
}

/// Waits until no transaction that has written with an older guard is open.
pub(crate) async fn wait_for_writers(session: &mut Session, guard: &mut Guard) -> Result<()> {
    let old = load_or_record_old_transactions(session, guard).await?;
    let is_writer = |transaction: &Transaction| transaction.is_writer;
    wait_while(session, &guard.parent, &old, is_writer).await?;

    // `prepare transaction` changes a transaction's id here, so also wait for prepared ones.
    let is_prepared = |transaction: &Transaction| transaction.is_prepared;
    let prepared = transaction_ids(session, &guard.parent, is_prepared).await?;
    wait_while(session, &guard.parent, &prepared, is_writer).await
}

/// Waits until no transaction that may have seen an older guard is executing a statement.
pub(crate) async fn wait_for_active_sessions(
    session: &mut Session,
    guard: &mut Guard,
) -> Result<()> {
    let old = load_or_record_old_transactions(session, guard).await?;
    let is_active = |transaction: &Transaction| transaction.is_active;
    wait_while(session, &guard.parent, &old, is_active).await
}

/// Returns the transactions that may use the old guard. The first call after a change of the guard
/// lists them and stores them in its state, so that a later run does not wait for newer ones.
async fn load_or_record_old_transactions(
    session: &mut Session,
    guard: &mut Guard,
) -> Result<BTreeSet<String>> {
    if let Some(ids) = &guard.state.old_transactions {
        return Ok(ids.clone());
    }

    let ids = transaction_ids(session, &guard.parent, |_| true).await?;
    guard.state.old_transactions = Some(ids.clone());
    let statements = vec![guard.state_comment_sql()];
    session.execute_as(&guard.parent.owner, statements).await?;
    Ok(ids)
}

/// Waits while one of the transactions `ids` uses the inbox and meets the condition. Fails with
/// [`ErrorKind::Busy`] after [`MAX_WAIT`].
async fn wait_while(
    session: &mut Session,
    parent: &Parent,
    ids: &BTreeSet<String>,
    condition: fn(&Transaction) -> bool,
) -> Result<()> {
    if ids.is_empty() {
        return Ok(());
    }

    let deadline = Instant::now() + MAX_WAIT;
    loop {
        let current = transaction_ids(session, parent, condition).await?;
        if current.is_disjoint(ids) {
            return Ok(());
        }
        if Instant::now() > deadline {
            let message = "a transaction that uses the inbox is still open, and this step must \
                           wait for it because it may be using the previous version of the guard \
                           trigger";
            return Err(Error::new(ErrorKind::Busy, message)
                .with_hint("The next maintenance run will try again"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the ids of the transactions that use the inbox now and meet the condition.
async fn transaction_ids(
    session: &mut Session,
    parent: &Parent,
    condition: fn(&Transaction) -> bool,
) -> Result<BTreeSet<String>> {
    let settings = [("table", parent.oid.to_string())];
    let transactions: Vec<Transaction> = session
        .read_catalog(sql_file!("catalog/writers"), &settings)
        .await?;

    let matching = transactions.into_iter().filter(condition);
    Ok(matching.map(|transaction| transaction.id).collect())
}
