//! The long step of an undo: moves the rows of one day to the pinned day, in small transactions.
//!
//! A consumer that delivers or updates one of these messages waits for one such transaction. So
//! their size adapts until each takes about 15 ms. `sql/adopt/move_rows.sql` has the SQL.

use std::time::{Duration, Instant};

use serde::Deserialize;

use super::{pin::RESUME, refusals};
use crate::service::{
    adopt::step::ONLINE_TIMEOUT,
    error::{Error, ErrorKind, Result},
    format,
    inbox::{GuardState, Partition, QualifiedName},
    inspect::{Column, Inbox, Parent},
    postgres::{Role, Session, Sql, ddl::partitions, key_sql, sql, sql_file},
};

const BATCH_SECONDS: f64 = 0.015;

/// Each row takes one place in the server's lock table, which consumers need too.
const MAX_BATCH_ROWS: u32 = 256;

/// A batch searches at most this many pages, so that it holds no lock while it reads a whole day.
const MAX_BATCH_PAGES: u32 = 64;

/// The undo gives up if rows are left, and it has moved none for this long.
const MAX_STANDSTILL: Duration = Duration::from_secs(60);

const RETRY_DELAY: Duration = Duration::from_millis(50);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct Batch {
    moved: u64,
    /// For how long it has held locks, without the way over the network. `None` if it took none.
    seconds: Option<f64>,
    /// The ctid of its last row, as `(page,item)`. `None` if it has searched all its pages.
    last: Option<String>,
}

struct Mover<'a> {
    inbox: &'a Inbox,
    state: &'a GuardState,
    day: &'a Partition,
    batch_rows: u32,
    moved: u64,
    last_move: Instant,
    last_note: Instant,
}

/// Moves rows until the day has none. Rows that consumers are using are visited again.
pub(super) async fn empty_day(
    session: &mut Session,
    inbox: &Inbox,
    day: &Partition,
    progress: &impl Fn(&str),
) -> Result<()> {
    let Some(state) = &inbox.guard else {
        return Ok(());
    };
    let mut mover = Mover {
        inbox,
        state,
        day,
        batch_rows: 1,
        moved: 0,
        last_move: Instant::now(),
        last_note: Instant::now(),
    };
    let mut is_announced = false;
    while has_rows(session, &inbox.parent, &day.name).await? {
        if !std::mem::replace(&mut is_announced, true) {
            progress(&format!("move the rows of {}", day.name));
        } else if mover.last_move.elapsed() > MAX_STANDSTILL {
            let message = format!(
                "no row of {} could be moved for a minute. A transaction may have locked them",
                day.name
            );
            return Err(Error::refused(message, RESUME));
        } else {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        // An adopted table may have partitions of its own.
        let query = sql!(
            "select json_agg(json_build_array(relid,
               pg_relation_size(relid) / current_setting('block_size')::int))
             from pg_partition_tree({day}::oid::regclass) where isleaf",
            day = day.oid
        );
        let leaves: Vec<(QualifiedName, u32)> = session.fetch_value(&Role::Login, query).await?;
        for (leaf, pages) in &leaves {
            mover.pass(session, leaf, *pages, progress).await?;
        }
    }
    Ok(())
}

pub(super) async fn has_rows(
    session: &mut Session,
    inbox: &Parent,
    day: &QualifiedName,
) -> Result<bool> {
    let query = sql!("select to_json(exists (select from {day}))", day);
    session
        .fetch_json(&Role::owner(&inbox.owner), query, ONLINE_TIMEOUT)
        .await
}

impl Mover<'_> {
    /// Visits each page of a table once.
    async fn pass(
        &mut self,
        session: &mut Session,
        leaf: &QualifiedName,
        pages: u32,
        progress: &impl Fn(&str),
    ) -> Result<()> {
        let (mut page, mut after) = (0, "(0,0)".to_owned());
        while page < pages {
            let end = page.saturating_add(MAX_BATCH_PAGES);
            let before = format!("({end},0)");
            let last = self.move_batch(session, leaf, &after, &before).await?;
            after = last.unwrap_or(before);
            page = after[1..]
                .split(',')
                .next()
                .and_then(|page| page.parse().ok())
                .unwrap_or(end);
            if self.last_note.elapsed() > PROGRESS_INTERVAL {
                self.last_note = Instant::now();
                let (rows, percent) = (
                    format::count(self.moved, "row"),
                    u64::from(page.min(pages)) * 100 / u64::from(pages),
                );
                progress(&format!("  {rows} moved, {percent} % of {leaf} visited"));
            }
        }
        Ok(())
    }

    /// Moves some rows between two ctids. Returns the last one's ctid if more rows may follow it.
    async fn move_batch(
        &mut self,
        session: &mut Session,
        leaf: &QualifiedName,
        after: &str,
        before: &str,
    ) -> Result<Option<String>> {
        let (inbox, key) = (self.inbox, &self.inbox.key);
        let stored = key_sql::fields(key, "stored");
        let size =
            |column: &Column| sql!("coalesce(pg_column_size({name}), 0)", name = column.name);
        let query = sql!(
            sql_file!("adopt/move_rows"),
            inbox = inbox.name(),
            leaf,
            leaf_name = leaf.quoted(),
            after,
            before,
            limit = self.batch_rows,
            size = Sql::join(inbox.parent.columns.iter().map(size), " + "),
            lock = key_sql::lock(key, &stored, key_sql::hash(key, &stored, self.state.seed)),
            day = self.state.open.first_open,
            within = partitions::within(self.day.range, inbox),
        );
        let role = Role::owner(&inbox.parent.owner);
        let batch: Batch = match session.fetch_json(&role, query, MAX_STANDSTILL).await {
            Ok(batch) => batch,
            // A consumer was in the way. The next pass visits these pages again.
            Err(error) if error.kind == ErrorKind::Busy => return Ok(None),
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
            Err(error) => return Err(refusals::explain_failed_move(session, inbox, error).await),
        };
        if let Some(seconds) = batch.seconds.filter(|seconds| *seconds > BATCH_SECONDS) {
            let share = (BATCH_SECONDS / seconds).max(0.25);
            self.batch_rows = (f64::from(self.batch_rows) * share).ceil() as u32;
        } else if batch.last.is_some() {
            self.batch_rows = MAX_BATCH_ROWS.min(self.batch_rows + self.batch_rows.div_ceil(4));
        }
        if batch.moved > 0 {
            (self.moved, self.last_move) = (self.moved + batch.moved, Instant::now());
        }
        Ok(batch.last)
    }
}
