//! The long step of an undo: moves the rows of one partition to the pinned one, in small
//! transactions.
//!
//! A consumer that delivers or updates one of these messages waits for one such transaction. So
//! their size adapts until each takes about 15 ms. `sql/adopt/move_rows.sql` has the SQL.

use std::{
    fmt,
    time::{Duration, Instant},
};

use serde::Deserialize;

use super::{clashes, pin::has_rows};
use crate::service::{
    error::{Error, ErrorKind, Result},
    format,
    inbox::{GuardState, Inbox, Partition, QualifiedName},
    postgres::{
        Role, Session, Sql, WaitsFor, catalog::blockers::Awaited, ddl::partitions, key_sql, sql,
        sql_file, waits::Wait,
    },
};

/// A consumer that delivers one of a batch's keys waits for the batch, so it must be short.
const TARGET_LOCK_SECONDS: f64 = 0.015;

/// One slow batch shrinks the next to no less than this share, because it may have been an outlier.
const MIN_SHRINK_SHARE: f64 = 0.25;

/// After a full batch that was fast enough, the next grows by its size divided by this.
const GROWTH_DIVISOR: u32 = 4;

/// Each row takes one place in the server's lock table, which consumers need too.
const MAX_BATCH_ROWS: u32 = 256;

/// A batch searches at most this many pages, so that it holds no lock while it reads a whole
/// partition.
const MAX_BATCH_PAGES: u32 = 64;

/// The undo gives up if rows are left, and it has moved none for this long.
const MAX_STANDSTILL: Duration = Duration::from_secs(60);

const PAUSE_BETWEEN_PASSES: Duration = Duration::from_millis(50);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The address of a row in a table: a `ctid`.
#[derive(Debug, Clone, Copy, Deserialize)]
struct Address {
    page: u32,
    item: u16,
}

impl Address {
    /// An address before the first row of a page.
    fn start_of(page: u32) -> Self {
        Self { page, item: 0 }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({},{})", self.page, self.item)
    }
}

/// A table that stores rows of a partition. That is the partition itself, unless it has partitions
/// of its own.
#[derive(Deserialize)]
struct Leaf {
    name: QualifiedName,
    pages: u32,
}

/// The result of `sql/adopt/move_rows.sql`.
#[derive(Deserialize)]
struct Batch {
    moved: u64,
    /// How long the batch has held locks, as the server measured it. `None` if it took none.
    seconds: Option<f64>,
    /// The address of its last row. `None` if it has searched all its pages.
    last: Option<Address>,
}

/// Moves rows until the partition has none. Rows that consumers are using are visited again. Fails
/// if rows are left and none has moved for [`MAX_STANDSTILL`].
pub(super) async fn move_all_rows(
    session: &mut Session,
    inbox: &Inbox,
    partition: &Partition,
    progress: &impl Fn(&str),
) -> Result<()> {
    // Without a guard there is no pinned partition to move to, and `pin::other_partitions` lists
    // none.
    let Some(guard) = &inbox.guard else {
        return Ok(());
    };
    if !has_rows(session, inbox, &partition.name).await? {
        return Ok(());
    }

    progress(&format!("move the rows of {}", partition.name));
    let mut mover = Mover::new(inbox, guard, partition);
    let mut wait = Wait::begin();
    loop {
        for leaf in read_leaves(session, partition).await? {
            mover.move_rows_of_leaf(session, &leaf, progress).await?;
        }
        if !has_rows(session, inbox, &partition.name).await? {
            return Ok(());
        }
        if mover.last_move.elapsed() > MAX_STANDSTILL {
            let message = format!(
                "no row of {} could be moved for one minute. Another transaction may have locked \
                 the remaining rows",
                partition.name
            );
            return Err(Error::new(ErrorKind::Refused, message));
        }
        let writers = Awaited::Transactions(&inbox.parent, WaitsFor::Writers);
        wait.report_if_long(session, writers).await;
        tokio::time::sleep(PAUSE_BETWEEN_PASSES).await;
    }
}

async fn read_leaves(session: &mut Session, partition: &Partition) -> Result<Vec<Leaf>> {
    let query = sql!(
        "select json_agg(json_build_object(
           'name', relid, 'pages', pg_relation_size(relid) / current_setting('block_size')::int))
         from pg_partition_tree({partition}::oid::regclass) where isleaf",
        partition = partition.oid
    );
    session.fetch_value(&Role::Login, query).await
}

struct Mover<'a> {
    inbox: &'a Inbox,
    guard: &'a GuardState,
    partition: &'a Partition,
    /// The most rows that the next batch moves.
    batch_rows: u32,
    moved_rows: u64,
    last_move: Instant,
    last_progress: Instant,
}

impl<'a> Mover<'a> {
    fn new(inbox: &'a Inbox, guard: &'a GuardState, partition: &'a Partition) -> Self {
        Self {
            inbox,
            guard,
            partition,
            // The time for a row is not known yet. `next_batch_rows` lets the batches grow.
            batch_rows: 1,
            moved_rows: 0,
            last_move: Instant::now(),
            last_progress: Instant::now(),
        }
    }

    /// Visits each page of a leaf once, and moves the rows that no consumer is using.
    async fn move_rows_of_leaf(
        &mut self,
        session: &mut Session,
        leaf: &Leaf,
        progress: &impl Fn(&str),
    ) -> Result<()> {
        let mut position = Address::start_of(0);
        while position.page < leaf.pages {
            let end = Address::start_of(position.page.saturating_add(MAX_BATCH_PAGES));
            let last = self.move_batch(session, leaf, position, end).await?;
            position = last.unwrap_or(end);

            if self.last_progress.elapsed() > PROGRESS_INTERVAL {
                self.last_progress = Instant::now();
                progress(&self.progress_line(leaf, position));
            }
        }
        Ok(())
    }

    /// Returns an indented line such as `1200 rows moved, 43% of inbox_2027_03_01 scanned`.
    fn progress_line(&self, leaf: &Leaf, position: Address) -> String {
        let rows = format::count(self.moved_rows, "row");
        let visited_pages = position.page.min(leaf.pages);
        let percent = u64::from(visited_pages) * 100 / u64::from(leaf.pages);
        format!("  {rows} moved, {percent}% of {} scanned", leaf.name)
    }

    /// Moves some rows between two addresses. Returns the address of the last row that it tried to
    /// move, if more may follow. Returns `None` if the range is done, or was skipped as busy.
    async fn move_batch(
        &mut self,
        session: &mut Session,
        leaf: &Leaf,
        after: Address,
        before: Address,
    ) -> Result<Option<Address>> {
        let role = Role::owner(&self.inbox.parent.owner);
        let statement = self.batch_sql(leaf, after, before);
        let batch: Batch = match session.fetch_json(&role, statement, MAX_STANDSTILL).await {
            Ok(batch) => batch,
            // A consumer has blocked the move. The next pass visits these pages again.
            Err(error) if error.kind == ErrorKind::Busy => return Ok(None),
            // The search for an explanation would need the server too.
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
            Err(error) => return Err(clashes::explain_move_error(session, self.inbox, error).await),
        };

        self.batch_rows = next_batch_rows(self.batch_rows, &batch);
        if batch.moved > 0 {
            self.moved_rows += batch.moved;
            self.last_move = Instant::now();
        }
        Ok(batch.last)
    }

    /// The statement that moves one batch from between the two addresses to the pinned partition.
    fn batch_sql(&self, leaf: &Leaf, after: Address, before: Address) -> Sql {
        let key = &self.inbox.key;
        let fields = key_sql::fields(key, "stored");
        let hash = key_sql::hash(key, &fields, self.guard.seed);
        let columns = &self.inbox.parent.columns;
        let sizes = columns
            .iter()
            .map(|column| sql!("coalesce(pg_column_size({name}), 0)", name = column.name));

        sql!(
            sql_file!("adopt/move_rows"),
            inbox = self.inbox.name(),
            leaf = leaf.name,
            leaf_name = leaf.name.quoted(),
            after = after.to_string(),
            before = before.to_string(),
            limit = self.batch_rows,
            size = Sql::join(sizes, " + "),
            lock = key_sql::lock_id(key, &fields, hash),
            day = self.guard.open.first_open,
            within = partitions::within_sql(self.partition.range, self.inbox),
        )
    }
}

/// Sizes the next batch so that it holds its locks for about [`TARGET_LOCK_SECONDS`].
fn next_batch_rows(rows: u32, last_batch: &Batch) -> u32 {
    if let Some(seconds) = last_batch.seconds
        && seconds > TARGET_LOCK_SECONDS
    {
        let share = (TARGET_LOCK_SECONDS / seconds).max(MIN_SHRINK_SHARE);
        return (f64::from(rows) * share).ceil() as u32;
    }

    let was_full = last_batch.last.is_some();
    if was_full {
        (rows + rows.div_ceil(GROWTH_DIVISOR)).min(MAX_BATCH_ROWS)
    } else {
        rows
    }
}
