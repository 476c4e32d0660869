//! What an undo will cost: the rows that must move, and the time and the disk space for them.

use chrono::TimeDelta;
use serde::Deserialize;

use super::pin::Target;
use crate::service::{
    error::Result,
    format,
    inbox::Inbox,
    postgres::{Session, Sql, scan_limit, sql},
};

/// For the estimate. It is a tenth of what docs/benchmarks.md has measured, for a busy server.
const ROWS_PER_SECOND: i64 = 5_000;

/// The rows that are in other partitions than the one that becomes the ordinary table.
#[derive(Deserialize)]
pub(super) struct Moves {
    pub(super) rows: i64,
    /// The size of those partitions, with their indexes.
    bytes: i64,
}

impl Moves {
    /// Counts the rows that must move. It scans every partition but the target.
    pub(super) async fn count(
        session: &mut Session,
        inbox: &Inbox,
        target: &Target<'_>,
    ) -> Result<Self> {
        // This row keeps the query valid, and its sums zero, if there is no other partition.
        let mut sizes = vec![sql!("select 0, 0")];
        for partition in inbox.parent.attached() {
            if !target.keeps(&partition.name) {
                sizes.push(sql!(
                    "select count(*), (select sum(pg_total_relation_size(relid))
                       from pg_partition_tree({oid}::oid::regclass)) from {partition}",
                    oid = partition.oid,
                    partition = partition.name
                ));
            }
        }

        let query = sql!(
            "select json_build_object('rows', sum(rows), 'bytes', sum(bytes))
             from ({sizes}) as partitions (rows, bytes)",
            sizes = Sql::join(sizes, " union all "),
        );
        scan_limit::fetch_json(session, &inbox.parent, query).await
    }

    /// What the operator should know before the rows move.
    pub(super) fn notes(&self) -> Vec<String> {
        let rows = format::count(self.rows, "row");
        // The added second rounds up, so that the estimate is never zero.
        let time = format::elapsed(TimeDelta::seconds(self.rows / ROWS_PER_SECOND + 1));
        let space = format::bytes(self.bytes);
        vec![
            format!(
                "{rows} must be moved into one partition. Expect this to take about {time} and to \
                 need up to {space} of disk space. The move will write more than {space} of WAL."
            ),
            "Consumers can continue during the undo, but inserts can be slower. An update of a row \
             that is being moved fails with a serialisation failure (SQLSTATE 40001), and must be \
             retried."
                .into(),
        ]
    }
}
