//! Finds messages that are already stored, without inserting them. A message that is found is
//! skipped, so a mistake here would lose it silently.

use std::collections::{BTreeSet, HashMap};

use chrono::NaiveDate;
use sqlx::{
    AssertSqlSafe, PgConnection, Row,
    postgres::{PgRow, types::Oid},
};

use super::{
    Table, Target,
    column::Column,
    have_same_columns,
    insert::{Insert, Values, batch_sql, cast_values_sql, column_list_sql, key_texts_sql},
};
use crate::consumer::{error::Error, message::Message};

const DEFINITION: &str = include_str!("../../../../sql/consumer/definition.sql");

/// The partitions that a lookup searches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::consumer::inbox) enum Days {
    All,
    Only(BTreeSet<NaiveDate>),
}

/// The result of a lookup.
pub(in crate::consumer::inbox) enum Search {
    /// For each message, the day on which it is stored, or `None` if it was not found.
    Found(Vec<Option<NaiveDate>>),
    /// The table has changed since it was read, so it must be read again.
    Outdated,
    /// A condition does not hold, for this reason.
    Refused(&'static str),
}

/// A table as it was read for its lookups.
#[derive(Debug)]
pub(in crate::consumer::inbox) struct Lookup {
    definition: Definition,
    table: Table,
}

/// The row of `sql/consumer/definition.sql`. It changes with every change of a unique key.
#[derive(Debug, PartialEq, Eq)]
struct Definition {
    table_oid: Oid,
    guard_oid: Option<Oid>,
    has_other_trigger: bool,
    unique_index_oids: Vec<Oid>,
    column_names: Vec<String>,
    is_read_committed: bool,
    is_read_only: bool,
}

impl Lookup {
    pub(in crate::consumer::inbox) async fn read(
        target: &Target,
        connection: &mut PgConnection,
    ) -> Result<Self, Error> {
        // In this order, a change between the two reads makes the definition outdated.
        let definition = Definition::read(target, connection).await?;
        let table = Table::read(target, connection).await?;
        Ok(Self { definition, table })
    }

    /// Looks the messages up. The insert would report each one that is found as a duplicate, if all
    /// of these conditions hold:
    ///
    /// 1. The table has the guard trigger, so its key is unique in all tables that a query reads.
    ///    It has no other trigger before an insert, which could change the key. It has exactly one
    ///    unique key, which is therefore the guard's. The role may read that key and `inbox_day`.
    /// 2. After the search, the table still has the oid, the triggers, the unique indexes and the
    ///    column names that were read. The search has locked the table, so it cannot have been
    ///    replaced in between.
    /// 3. The isolation level is READ COMMITTED, and the transaction may write. An older snapshot,
    ///    a standby or a former primary could show a row that no longer exists.
    /// 4. The key comes back exactly as it was sent.
    pub(in crate::consumer::inbox) async fn search(
        &self,
        target: &Target,
        connection: &mut PgConnection,
        messages: &[Message],
        days: &Days,
    ) -> Result<Search, Error> {
        let search = match self.obstacle() {
            Some(reason) => Search::Refused(reason),
            None => Search::Found(self.find(target, connection, messages, days).await?),
        };
        if Definition::read(target, connection).await? != self.definition {
            return Ok(Search::Outdated);
        }
        Ok(search)
    }

    /// The first condition of [`Lookup::search`] that the table does not meet.
    fn obstacle(&self) -> Option<&'static str> {
        let columns = &self.table.columns;
        let key = || columns.values().filter(|column| column.is_in_key());
        let may_read_day = columns.get("inbox_day").is_some_and(|day| day.may_select);

        if self.definition.guard_oid.is_none() {
            Some("the table has no guard trigger, and so a duplicate moves no row")
        } else if self.definition.has_other_trigger {
            Some("the table or a partition has a trigger of your own that fires before an insert")
        } else if self.table.keys.len() != 1 {
            Some("the table and its partitions do not have exactly one unique key")
        } else if !may_read_day || !key().all(|column| column.may_select) {
            Some(
                "the role lacks the SELECT privilege on the message key or on inbox_day, or \
                 row-level security applies to it",
            )
        } else if !self.definition.is_read_committed {
            Some("the isolation level is not READ COMMITTED")
        } else if self.definition.is_read_only {
            Some("the transaction is read-only")
        } else if !key().all(Column::is_returned_as_sent) {
            Some("a column of the message key is not a UUID, text, an integer or an enum")
        } else {
            None
        }
    }

    async fn find(
        &self,
        target: &Target,
        connection: &mut PgConnection,
        messages: &[Message],
        days: &Days,
    ) -> Result<Vec<Option<NaiveDate>>, Error> {
        let mut found = Vec::with_capacity(messages.len());
        for group in messages.chunk_by(have_same_columns) {
            let insert = self.table.plan_for(target, &group[0])?;
            found.extend(insert.find(connection, group, days).await?);
        }
        Ok(found)
    }
}

impl Definition {
    async fn read(target: &Target, connection: &mut PgConnection) -> Result<Self, Error> {
        let row = sqlx::query(DEFINITION)
            .bind(target.name.quoted())
            .persistent(target.uses_prepared_statements)
            .fetch_one(connection)
            .await;
        row.and_then(|row| Self::from_row(&row))
            .map_err(Error::from_own_statement)
    }

    fn from_row(row: &PgRow) -> sqlx::Result<Self> {
        Ok(Self {
            table_oid: row.try_get("table_oid")?,
            guard_oid: row.try_get("guard_oid")?,
            has_other_trigger: row.try_get("has_other_trigger")?,
            unique_index_oids: row.try_get("unique_index_oids")?,
            column_names: row.try_get("column_names")?,
            is_read_committed: row.try_get("is_read_committed")?,
            is_read_only: row.try_get("is_read_only")?,
        })
    }
}

impl Insert<'_> {
    /// Returns the day on which each message is stored, with the key that this insert would send.
    async fn find(
        &self,
        connection: &mut PgConnection,
        messages: &[Message],
        days: &Days,
    ) -> Result<Vec<Option<NaiveDate>>, Error> {
        let keys: Vec<Values> = messages
            .iter()
            .map(|message| self.encode_key(message))
            .collect::<Result<_, _>>()?;

        // A plan that was saved while a partition was empty would keep scanning it sequentially.
        let mut query = sqlx::query_as(AssertSqlSafe(self.lookup_sql(days))).persistent(false);
        for array in self.key_arrays(&keys) {
            query = query.bind(array);
        }
        let rows: Vec<(Values, NaiveDate)> = query
            .fetch_all(connection)
            .await
            .map_err(Error::from_own_statement)?;

        let stored: HashMap<Values, NaiveDate> = rows.into_iter().collect();
        Ok(keys.iter().map(|key| stored.get(key).copied()).collect())
    }

    /// Builds the search. Its days are constants, so that only their partitions are locked. The
    /// `limit` makes it probe an index for each key, and stop at the first partition that has it.
    fn lookup_sql(&self, days: &Days) -> String {
        let table = self.target.name.quoted();
        let key = self.key_columns();
        let (batch, values) = (batch_sql(key), cast_values_sql(key));
        let (columns, key_texts) = (column_list_sql(key), key_texts_sql(key));
        let on_days = match days {
            Days::All => String::new(),
            Days::Only(days) => {
                let days: Vec<String> = days.iter().map(NaiveDate::to_string).collect();
                format!("and inbox_day = any ('{{{}}}'::date[])", days.join(","))
            }
        };
        format!(
            "select found.* from {batch} cross join lateral (\
               select {key_texts}, inbox_day from {table} as stored \
               where ({columns}) = ({values}) {on_days} limit 1) as found"
        )
    }
}
