//! The test insert is a health check: it inserts a stored message again, and rolls back. It finds
//! faults that the catalog does not show, such as a constraint that every new row violates.

use std::time::Duration;

use chrono::{DateTime, Utc};

use super::{Role, Script, Session, Sql, ToSql, catalog, citus, ddl::partitions, sql, sql_file};
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{DAY_COLUMN, Identifier, Inbox, Partition},
};

/// The timeouts are short, because a consumer that inserts the same message waits for the test.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

const STATEMENT_TIMEOUT: Duration = Duration::from_secs(2);

/// The latest message is looked for in this many pages at the end of a partition. That is 1 MB, and
/// twice as much as PostgreSQL adds to a table at once.
const LAST_PAGES: u32 = 128;

/// A search of several partitions reads at most this many pages at the start of each.
const FIRST_PAGES: u32 = 128;

/// After a failure, this many partitions get a test each. With 365, a health check ran out of time.
const OLDEST_PARTITIONS: usize = 16;

pub(crate) enum TestOutcome {
    /// The test found no fault, or cannot be run on this inbox.
    Passed,
    /// An older stored message violates a constraint, but the latest one does not.
    RedeliveriesFail(Error),
    /// The test has ended in an error that consumers need not get, and so has proven nothing.
    Inconclusive(Error),
    /// The test has timed out or met a lock. A lock that stays is reported as a blockage.
    Interrupted(Error),
    NotDue,
}

impl TestOutcome {
    /// Whether this test has passed after an earlier one had failed.
    pub(crate) fn ends_gap(&self, inbox: &Inbox) -> bool {
        inbox.has_failed_test && matches!(self, Self::Passed | Self::RedeliveriesFail(_))
    }
}

/// Whether this session may run the test insert. A superuser does not test another role's table,
/// because the insert runs that role's triggers. Forced row-level security may refuse the owner's
/// insert and accept those of consumers, so the test would prove nothing.
pub(crate) fn may_test(session: &Session, inbox: &Inbox) -> bool {
    let table = &inbox.parent;
    let login = &session.backend.login;
    let may_act_as_owner =
        table.owner.is_available && (!login.is_superuser || login.name == table.owner.name);
    may_act_as_owner && !(table.has_row_security && table.forces_row_security)
}

/// Fails if the server cannot write to the disk of this tablespace, or else of the database. It
/// runs no code of a user, so any role may send it.
pub(crate) async fn test_disk(
    session: &mut Session,
    tablespace: Option<&Identifier>,
) -> Result<()> {
    let tablespace = tablespace.map_or(sql!("''"), ToSql::to_sql);
    let test = sql!(sql_file!("guard/test_disk"), tablespace);
    let script =
        Script::transaction(Role::Login, vec![test]).with_timeouts(LOCK_TIMEOUT, STATEMENT_TIMEOUT);
    match session.execute(&script).await {
        // A slow disk is not a full one.
        Err(error) if error.kind == ErrorKind::Busy => Ok(()),
        result => result,
    }
}

/// Runs the test insert, and returns its error if it fails. `run/failed_tests.rs` records the
/// result.
pub(crate) async fn test_insert(
    session: &mut Session,
    inbox: &Inbox,
    now: DateTime<Utc>,
) -> Result<TestOutcome> {
    let partitions = sampled_partitions(inbox, now);
    let result = if inbox.has_failed_test {
        test_after_failure(session, inbox, &partitions).await
    } else {
        test_recent_message(session, inbox, &partitions).await
    };
    match result {
        Err(error) if error.kind == ErrorKind::Busy => Ok(TestOutcome::Interrupted(error)),
        Err(error) if error.may_depend_on_search_path() => Ok(TestOutcome::Inconclusive(error)),
        result => result,
    }
}

/// Tests a row of each of the oldest partitions first. A day after an index was damaged, the recent
/// messages have a sound one, and would pass.
async fn test_after_failure(
    session: &mut Session,
    inbox: &Inbox,
    partitions: &[&Partition],
) -> Result<TestOutcome> {
    let search = |partition: &Partition| find_in_first_pages_sql(inbox, partition, "true");
    let used = used_partitions(session, partitions).await?;
    let oldest_first = partitions.iter().rev().filter(|it| used.contains(&it.oid));
    for partition in oldest_first.take(OLDEST_PARTITIONS) {
        test_older_message(session, inbox, vec![search(partition)]).await?;
    }
    match test_recent_message(session, inbox, partitions).await {
        // The usual search has no limit, so gigabytes of empty pages would keep the gap open.
        Err(error) if error.is_cancelled() => {
            let searches = find_any_message_sql(inbox, partitions, search);
            test_older_message(session, inbox, searches).await
        }
        result => result,
    }
}

/// The oids of the partitions that have pages. A new UUIDv7 inbox begins with many that have none.
async fn used_partitions(session: &mut Session, partitions: &[&Partition]) -> Result<Vec<u32>> {
    let query = sql!(
        "select array(
           select id from unnest(array[{oids}]::bigint[]) as id
           where exists (select from pg_partition_tree(id) where pg_relation_size(relid) > 0)
         )",
        oids = partitions.iter().map(|it| it.oid).collect::<Vec<_>>()
    );
    session.fetch_value(&Role::Login, query).await
}

/// Like [`insert_again`], but does not fail for an error that says nothing about new messages.
async fn test_older_message(
    session: &mut Session,
    inbox: &Inbox,
    searches: Vec<Sql>,
) -> Result<TestOutcome> {
    match insert_again(session, inbox, searches).await {
        Err(error) if is_decisive(&error) => Err(error),
        Err(error) => Ok(TestOutcome::Inconclusive(error)),
        Ok(()) => Ok(TestOutcome::Passed),
    }
}

/// Whether this error decides the whole test, whichever row has caused it.
fn is_decisive(error: &Error) -> bool {
    use ErrorKind::{AcceptedTwice, Busy, Unreachable};
    matches!(error.kind, AcceptedTwice | Busy | Unreachable)
}

/// The usual test, with a row of the newest past partition that has one.
///
/// An old row can violate a constraint that was added as `not valid`, which says nothing about new
/// messages. In that case a second test, with the latest message, decides whether inserts fail.
async fn test_recent_message(
    session: &mut Session,
    inbox: &Inbox,
    partitions: &[&Partition],
) -> Result<TestOutcome> {
    let any_message = find_any_message_sql(inbox, partitions, |it| find_sample_sql(inbox, it));
    let violation = match insert_again(session, inbox, any_message.clone()).await {
        Ok(()) => return test_unvalidated_checks(session, inbox).await,
        Err(error) => error,
    };
    let Some(constraint_type) = violation.violated_constraint_type() else {
        return Err(violation);
    };

    // A test without a row would pass, so it falls back on the row that has failed.
    let mut latest_message: Vec<Sql> = partitions
        .iter()
        .map(|partition| find_latest_message_sql(inbox, partition, constraint_type))
        .collect();
    latest_message.extend(any_message);
    insert_again(session, inbox, latest_message).await?;
    Ok(TestOutcome::RedeliveriesFail(violation))
}

/// Looks in every partition for a row that violates a `not valid` check, and inserts it again. The
/// usual test reads only the newest past partition, so it would miss such rows a day later.
async fn test_unvalidated_checks(session: &mut Session, inbox: &Inbox) -> Result<TestOutcome> {
    // Only the guard moves stored rows.
    if !inbox.parent.has_unvalidated_check || !inbox.parent.is_guarded() {
        return Ok(TestOutcome::Passed);
    }
    let test = async {
        let constraints = catalog::unvalidated(session, &inbox.parent).await?;
        let mut searches = Vec::new();
        for condition in constraints.into_iter().filter_map(|it| it.condition) {
            let is_violated = format!("not ({condition})");
            let search = |partition| find_in_first_pages_sql(inbox, partition, &is_violated);
            searches.extend(inbox.attached().map(search));
        }
        insert_again(session, inbox, searches).await
    };
    match test.await {
        Err(error) if error.violated_constraint_type().is_some() => {
            Ok(TestOutcome::RedeliveriesFail(error))
        }
        Err(error) if is_decisive(&error) => Err(error),
        // The usual test has passed, which an old row's error does not disprove.
        Ok(()) | Err(_) => Ok(TestOutcome::Passed),
    }
}

/// Inserts the first row that one of the `searches` finds, and rolls that back.
async fn insert_again(session: &mut Session, inbox: &Inbox, searches: Vec<Sql>) -> Result<()> {
    let role = Role::owner(&inbox.parent.owner);
    let script = Script::transaction(role, vec![test_insert_sql(inbox, searches)])
        .with_timeouts(LOCK_TIMEOUT, STATEMENT_TIMEOUT);
    // Omit the error's DETAIL, which would quote the row and may be confidential.
    session.execute(&script).await.map_err(|error| Error {
        detail: None,
        ..error
    })
}

/// Builds the test insert, which repeats a stored row if it finds one.
fn test_insert_sql(inbox: &Inbox, searches: Vec<Sql>) -> Sql {
    let columns: Vec<&Identifier> = inbox
        .parent
        .columns
        .iter()
        .filter(|column| !column.is_generated && column.name.0 != DAY_COLUMN)
        .map(|column| &column.name)
        .collect();
    let values = columns.iter().map(|name| sql!("sample.{name}", name));
    // The columns for the second insert, which has no rows and only tests `on conflict do nothing`.
    let empty_insert_columns = match citus::routing_columns(inbox) {
        Some(columns) => columns,
        None => inbox.parent.range_column.iter().cloned().collect(),
    };

    sql!(
        sql_file!("guard/test_insert"),
        inbox = inbox.name(),
        guard = inbox.object_names().guard().name,
        nulls = vec![sql!("null"); empty_insert_columns.len()],
        named = empty_insert_columns,
        find_sample = Sql::join(searches, "\n"),
        values = Sql::join(values, ", "),
        columns,
    )
}

/// The partitions in which to look for a stored row, the newest first.
fn sampled_partitions(inbox: &Inbox, now: DateTime<Utc>) -> Vec<&Partition> {
    // Citus cannot lock a row across shards.
    if inbox.parent.is_distributed() {
        return Vec::new();
    }
    let mut partitions: Vec<&Partition> = inbox
        .attached()
        .filter(|partition| {
            inbox.has_begun(partition, now) && !inbox.removal_rules().has_expired(partition, now)
        })
        .collect();
    partitions.reverse();
    partitions
}

/// Returns the searches for any stored row. With a guard, today comes last, because its rows do not
/// test the guard.
fn find_any_message_sql(
    inbox: &Inbox,
    partitions: &[&Partition],
    search: impl Fn(&Partition) -> Sql,
) -> Vec<Sql> {
    let mut searches: Vec<Sql> = partitions.iter().copied().map(search).collect();
    if inbox.guard.is_some() && !searches.is_empty() {
        searches.rotate_left(1);
    }
    searches
}

/// Like [`find_sample_sql`], but picks the row that was written last. It reads only the end of the
/// partition, however large that is.
///
/// It finds nothing unless the inbox has a `not valid` constraint of this type. A duplicate is
/// refused before its foreign keys are checked, so for those the row must be newer than the key.
fn find_latest_message_sql(inbox: &Inbox, partition: &Partition, constraint_type: &str) -> Sql {
    sql!(
        "if not found then
           select * into sample from only {partition} as stored
           where row({key}) is not null and stored.ctid >= (
             select format('(%s,0)', greatest(0,
               pg_relation_size({partition_name}) / current_setting('block_size')::int
                 - {LAST_PAGES}
             ))::tid
           ) and exists (
             select from pg_constraint as added
             where conrelid = {table} and contype = {constraint_type} and not convalidated
               and (contype <> 'f' or age(added.xmin) > age(stored.xmin))
           )
           order by age(stored.xmin), stored.ctid desc limit 1 for update skip locked;
         end if;",
        partition = partition.name,
        partition_name = partition.name.quoted(),
        key = inbox.key.names(),
        table = inbox.parent.oid,
        constraint_type,
        LAST_PAGES,
    )
}

/// Like [`find_sample_sql`], but picks a row at the start of the partition that meets `condition`.
fn find_in_first_pages_sql(inbox: &Inbox, partition: &Partition, condition: &str) -> Sql {
    sql!(
        "if not found then
           select * into sample from {partition} as stored
           where stored.ctid < '({FIRST_PAGES},0)' and row({key}) is not null and {condition}
           limit 1 {lock};
         end if;",
        lock = lock_sample_sql(inbox),
        partition = partition.name,
        key = inbox.key.names(),
        condition = Sql::from_catalog(condition),
        FIRST_PAGES,
    )
}

/// Returns the PL/pgSQL that picks a stored row of `partition`, unless one was found already.
fn find_sample_sql(inbox: &Inbox, partition: &Partition) -> Sql {
    sql!(
        "if not found then
           select * into sample from {inbox} as stored where {within} and row({key}) is not null
           limit 1 {lock};
         end if;",
        lock = lock_sample_sql(inbox),
        inbox = inbox.name(),
        within = partitions::roughly_within_sql(partition.range, inbox),
        key = inbox.key.names(),
    )
}

/// Locks the row that a search picks. If that were deleted meanwhile, the test would fail falsely.
fn lock_sample_sql(inbox: &Inbox) -> Sql {
    // After a failure, another row could pass while the locked one still fails.
    if inbox.has_failed_test {
        sql!("for update")
    } else {
        sql!("for update skip locked")
    }
}
