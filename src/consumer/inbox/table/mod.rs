//! Reads the columns and keys of an inbox table, and plans its inserts. An insert must set every
//! column of a unique key, or duplicates would go undetected.

#[cfg(feature = "broker")]
mod check;
mod column;
mod confirm;
mod insert;
mod lookup;

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::zip,
};

use sqlx::{
    PgConnection, Row,
    postgres::{PgRow, types::Oid},
};

use self::{column::Column, insert::Insert};
pub(super) use self::{
    confirm::Indexes,
    insert::Target,
    lookup::{Days, Lookup, Search},
};
use crate::consumer::{error::Error, kind::ErrorKind, message::Message, outcome::Claim};

const COLUMNS: &str = include_str!("../../../../sql/consumer/columns.sql");
const TOPIC: &str = "topic";

/// The columns and unique keys of an inbox table.
#[derive(Debug, Default)]
pub(super) struct Table {
    columns: BTreeMap<String, Column>,
    /// The keys that the most partitions have come first, and among them the shortest.
    keys: Vec<Key>,
    /// The unique indexes and exclusion constraints of the table and its partitions.
    index_oids: Vec<Oid>,
    /// Whether a row can conflict on an index that cannot be the message key, such as a partial
    /// index, one on an expression or with another collation, or an exclusion constraint.
    has_other_index: bool,
    /// Whether the database has the extension Citus, so that the table may be distributed.
    has_citus: bool,
}

#[derive(Debug)]
struct Key {
    columns: Vec<String>,
    partitions_without: i64,
}

impl Table {
    pub(super) async fn read(
        target: &Target,
        connection: &mut PgConnection,
    ) -> Result<Self, Error> {
        sqlx::query(COLUMNS)
            .bind(target.name.quoted())
            .persistent(target.uses_prepared_statements)
            .fetch_all(connection)
            .await
            .and_then(|rows| Self::from_rows(&rows))
            .map_err(Error::from_own_statement)
    }

    /// Reads the rows of `sql/consumer/columns.sql`, and groups the columns' names by unique key.
    fn from_rows(rows: &[PgRow]) -> sqlx::Result<Self> {
        let Some(first) = rows.first() else {
            return Ok(Self::default());
        };
        let mut columns = BTreeMap::new();
        let mut keys: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for row in rows {
            let column = Column::from_row(row)?;
            for key in &column.keys {
                let names = keys.entry(key.clone()).or_default();
                names.push(column.name.clone());
            }
            columns.insert(column.name.clone(), column);
        }

        let ranked_keys: Vec<String> = first.try_get("ranked_keys")?;
        let counts: Vec<i64> = first.try_get("partitions_without_keys")?;
        let keys = zip(ranked_keys, counts).filter_map(|(key, partitions_without)| {
            Some(Key {
                columns: keys.remove(&key)?,
                partitions_without,
            })
        });
        Ok(Self {
            columns,
            keys: keys.collect(),
            index_oids: first.try_get("index_oids")?,
            has_other_index: first.try_get("has_other_index")?,
            has_citus: first.try_get("has_citus")?,
        })
    }

    /// Whether the table is partitioned by ranges of a UUID that is the message id.
    pub(super) fn is_partitioned_by_id(&self, target: &Target) -> bool {
        let id = self.columns.get(&target.id_column);
        id.is_some_and(|id| id.is_range_key && id.type_name == "uuid")
    }

    /// Inserts messages into the inbox, and returns for each whether it is new or was skipped.
    pub(super) async fn insert(
        &self,
        target: &Target,
        connection: &mut PgConnection,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        let mut claims = Vec::with_capacity(messages.len());
        // A statement has one list of columns, so only neighbours with the same columns share one.
        for group in messages.chunk_by(have_same_columns) {
            let insert = self.plan_for(target, &group[0])?;
            claims.extend(insert.execute(connection, group).await?);
        }
        Ok(claims)
    }

    /// Plans the insert of the messages that set the same columns as this one.
    fn plan_for<'a>(
        &'a self,
        target: &'a Target,
        message: &'a Message,
    ) -> Result<Insert<'a>, Error> {
        self.plan(target, message.columns.keys().map(String::as_str).collect())
    }

    /// Plans an insert of the id, the topic and the columns in `names`. They must cover a key.
    fn plan<'a>(
        &'a self,
        target: &'a Target,
        mut names: BTreeSet<&'a str>,
    ) -> Result<Insert<'a>, Error> {
        names.insert(&target.id_column);
        if self.columns.contains_key(TOPIC) {
            names.insert(TOPIC);
        }
        let key = self.choose_key(target, &names)?;
        self.check_required_columns(target, &names)?;

        // `Insert` expects the columns of the key first.
        let (in_key, others): (Vec<&str>, Vec<&str>) = names
            .into_iter()
            .partition(|name| key.iter().any(|column| column == name));
        let mut columns = Vec::new();
        for name in in_key.into_iter().chain(others) {
            columns.push(self.insertable_column(target, name)?);
        }
        let insert = Insert {
            target,
            columns,
            key_length: key.len(),
            has_other_key: self.has_other_key(key),
        };
        if insert.has_other_key && !insert.may_read_key() {
            let reason = format!(
                "a duplicate cannot be told from a conflict on another unique index of {}, \
                 because the consumer's role cannot read the message key; grant SELECT on ({}) to \
                 the role and exempt it from row-level security, or drop the other index",
                target.name,
                key.join(", ")
            );
            return Err(Error::new(ErrorKind::Blocked, reason));
        }
        Ok(insert)
    }

    /// Returns the first unique key that has the id, and whose columns are all in `names`. Fails
    /// if as many partitions have a second such key, because either could be the message key.
    fn choose_key(&self, target: &Target, names: &BTreeSet<&str>) -> Result<&[String], Error> {
        let table = &target.name;
        let id = &target.id_column;
        let keys_with_id: Vec<_> = self
            .keys
            .iter()
            .filter(|key| key.columns.contains(id))
            .collect();
        let Some(example_key) = keys_with_id.first() else {
            return Err(Error::misconfigured(format!(
                "the table {table} has no unique key that includes the column {id:?}; add such a \
                 key, or specify the column that stores the message id with Inbox::with_id_column"
            )));
        };

        let mut usable = keys_with_id
            .iter()
            .filter(|key| key.columns.iter().all(|name| names.contains(name.as_str())));
        match (usable.next(), usable.next()) {
            (Some(key), Some(other)) if key.partitions_without == other.partitions_without => {
                let reason = format!(
                    "the table {table} has the unique keys ({}) and ({}), and either could be the \
                     message key; drop the index of the one that is not",
                    key.columns.join(", "),
                    other.columns.join(", ")
                );
                // A migration that replaces the key has both for a while, so the consumer waits.
                Err(Error::new(ErrorKind::Blocked, reason))
            }
            (Some(key), _) => Ok(&key.columns),
            (None, _) => Err(Error::misconfigured(format!(
                "the message does not set every column of the unique key of {table}, which is \
                 ({}); set the missing columns with Message::with or Consumer::with_column",
                example_key.columns.join(", ")
            ))),
        }
    }

    /// Whether a row can violate a unique key of the table without violating `key`. A key that
    /// contains all columns of `key` does not count, because it is never violated alone.
    fn has_other_key(&self, key: &[String]) -> bool {
        self.has_other_index
            || self
                .keys
                .iter()
                .any(|other| key.iter().any(|name| !other.columns.contains(name)))
    }

    /// Fails if `names` lacks a column that every insert must set.
    fn check_required_columns(&self, target: &Target, names: &BTreeSet<&str>) -> Result<(), Error> {
        for (name, column) in &self.columns {
            if column.is_required && !names.contains(name.as_str()) {
                let reason = format!(
                    "the column {name:?} of {} requires a value and has no default; set the column \
                     with Message::with or Consumer::with_column",
                    target.name
                );
                return Err(Error::misconfigured(reason));
            }
        }
        Ok(())
    }

    /// Returns the column of this name. Fails if it is missing, or if the role may not insert it.
    fn insertable_column(&self, target: &Target, name: &str) -> Result<&Column, Error> {
        let table = &target.name;
        let Some(column) = self.columns.get(name) else {
            let reason = format!("the table {table} has no column {name:?}");
            return Err(Error::misconfigured(reason));
        };
        if !column.may_insert {
            let reason = format!(
                "the consumer's role lacks the INSERT privilege on the column {name:?} of {table}"
            );
            return Err(Error::new(ErrorKind::Blocked, reason));
        }
        Ok(column)
    }
}

fn have_same_columns(a: &Message, b: &Message) -> bool {
    a.columns.keys().eq(b.columns.keys())
}
