//! Confirms that skipped messages are duplicates. `on conflict do nothing` also skips a new message
//! that violates another unique key, which would be lost.

use sqlx::{PgConnection, postgres::types::Oid, query::Query};

use super::{
    Table, Target, have_same_columns,
    insert::{Insert, Values, batch_sql, cast_values_sql, column_list_sql, parameter_list_sql},
};
use crate::consumer::{error::Error, kind::ErrorKind, message::Message};

const UNIQUE_INDEXES: &str = include_str!("../../../../sql/consumer/unique_indexes.sql");
const HAS_HIDDEN_INDEX: &str = include_str!("../../../../sql/consumer/has_hidden_index.sql");

/// The unique indexes of a table and its partitions, as this transaction sees them.
pub(in crate::consumer::inbox) struct Indexes {
    oids: Vec<Oid>,
    /// Whether the snapshot is older than the insert, and so can miss an index.
    has_old_snapshot: bool,
}

impl Indexes {
    pub(in crate::consumer::inbox) async fn read(
        target: &Target,
        connection: &mut PgConnection,
    ) -> Result<Self, Error> {
        let (oids, has_old_snapshot) = sqlx::query_as(UNIQUE_INDEXES)
            .bind(target.name.quoted())
            .persistent(target.uses_prepared_statements)
            .fetch_one(connection)
            .await
            .map_err(Error::from_own_statement)?;
        Ok(Self {
            oids,
            has_old_snapshot,
        })
    }
}

impl Table {
    pub(in crate::consumer::inbox) fn has_same(&self, indexes: &Indexes) -> bool {
        self.index_oids == indexes.oids
    }

    /// Fails unless the key of each skipped message is stored. The table must have been read with
    /// these indexes, or later.
    ///
    /// 1. If only the message key can conflict, the skip proves that. A lookup would have to lock
    ///    and search every partition.
    /// 2. If another index can conflict, or the snapshot could miss one, the keys are looked up.
    /// 3. A role that may not read the key is refused if there is another index. If its snapshot
    ///    does miss one, the transaction must be retried.
    pub(in crate::consumer::inbox) async fn confirm_duplicates(
        &self,
        target: &Target,
        connection: &mut PgConnection,
        skipped: &[&Message],
        indexes: &Indexes,
    ) -> Result<(), Error> {
        for group in skipped.chunk_by(|a, b| have_same_columns(a, b)) {
            let insert = self.plan_for(target, group[0])?;
            if !insert.has_other_key && !indexes.has_old_snapshot {
                continue;
            }
            if !insert.may_read_key() {
                require_no_hidden_index(target, connection).await?;
                continue;
            }

            let keys: Vec<Values> = group
                .iter()
                .map(|message| insert.encode_key(message))
                .collect::<Result<_, _>>()?;
            // Citus cannot run the query for several keys on a distributed table.
            let keys_per_query = if self.has_citus { 1 } else { usize::MAX };
            for keys in keys.chunks(keys_per_query) {
                insert.require_stored(connection, keys).await?;
            }
        }
        Ok(())
    }
}

async fn require_no_hidden_index(
    target: &Target,
    connection: &mut PgConnection,
) -> Result<(), Error> {
    let has_hidden_index = sqlx::query_scalar(HAS_HIDDEN_INDEX)
        .bind(target.name.quoted())
        .persistent(target.uses_prepared_statements)
        .fetch_one(connection)
        .await
        .map_err(Error::from_own_statement)?;
    if has_hidden_index {
        let reason = "an index of the inbox has changed since the transaction began";
        return Err(Error::new(ErrorKind::Conflict, reason));
    }
    Ok(())
}

impl Insert<'_> {
    /// Checks with one query that the keys of skipped messages are stored.
    async fn require_stored(
        &self,
        connection: &mut PgConnection,
        keys: &[Values],
    ) -> Result<(), Error> {
        let query = if let [key] = keys {
            let query = self.build_query(self.find_key_sql());
            key.iter().fold(query, Query::bind)
        } else {
            let query = self.build_query(self.find_keys_sql());
            self.key_arrays(keys).into_iter().fold(query, Query::bind)
        };

        let found = query.fetch_all(connection).await;
        if found.map_err(Error::from_own_statement)?.len() < keys.len() {
            let reason = "the message is not a duplicate, but its row could not be inserted \
                because it violates another unique key or an exclusion constraint of the inbox";
            return Err(Error::new(ErrorKind::Database, reason));
        }
        Ok(())
    }

    fn find_key_sql(&self) -> String {
        format!(
            "select 1 from {} where ({}) = ({}) limit 1",
            self.target.name.quoted(),
            column_list_sql(self.key_columns()),
            parameter_list_sql(self.key_columns()),
        )
    }

    /// Builds a query that returns a row for each key that is stored. Its subquery probes an index
    /// for each key, whereas `exists` could become a join that reads the whole inbox.
    fn find_keys_sql(&self) -> String {
        let table = self.target.name.quoted();
        let key = self.key_columns();
        let (batch, columns, values) = (batch_sql(key), column_list_sql(key), cast_values_sql(key));
        format!(
            "select 1 from {batch} \
             where (select true from {table} as stored where ({columns}) = ({values}) limit 1)"
        )
    }
}
