//! Reads the columns and keys of an inbox table, and plans its inserts. An insert must set every
//! column of a unique key, or duplicates would go undetected.

#[cfg(feature = "broker")]
mod check;
mod column;
mod insert;
mod lookup;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Once,
};

use sqlx::{PgConnection, Row};

use self::{column::Column, insert::Insert};
pub(super) use self::{
    insert::Target,
    lookup::{Days, Lookup, Search},
};
use crate::consumer::{error::Error, kind::ErrorKind, message::Message, outcome::Claim};

const COLUMNS: &str = include_str!("../../../../sql/consumer/columns.sql");
const TOPIC: &str = "topic";

/// The columns and unique keys of an inbox table.
#[derive(Debug)]
pub(super) struct Table {
    columns: BTreeMap<String, Column>,
    /// The column names of each unique key. Those that the most partitions have come first, and
    /// among them the shortest.
    keys: Vec<Vec<String>>,
    /// Whether a row can conflict on an index that cannot be the message key, such as a partial
    /// index, one on an expression or with another collation, or an exclusion constraint.
    has_other_index: bool,
    /// Whether the database has the extension Citus, so that the table may be distributed.
    has_citus: bool,
}

impl Table {
    /// Reads the columns from the catalog, and groups their names by unique key.
    pub(super) async fn read(
        target: &Target,
        connection: &mut PgConnection,
    ) -> Result<Self, Error> {
        let rows = sqlx::query(COLUMNS)
            .bind(target.name.quoted())
            .persistent(target.uses_prepared_statements)
            .fetch_all(connection)
            .await
            .map_err(Error::from_own_statement)?;

        let mut columns = BTreeMap::new();
        let mut keys: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for row in &rows {
            let column = Column::from_row(row).map_err(Error::from_own_statement)?;
            for key in &column.keys {
                let names = keys.entry(key.clone()).or_default();
                names.push(column.name.clone());
            }
            columns.insert(column.name.clone(), column);
        }
        let flag = |name: &str| {
            rows.first()
                .map_or(Ok(false), |row| row.try_get(name))
                .map_err(Error::from_own_statement)
        };
        let ranked_keys: Vec<String> = rows
            .first()
            .map_or(Ok(Vec::new()), |row| row.try_get("ranked_keys"))
            .map_err(Error::from_own_statement)?;
        Ok(Self {
            columns,
            keys: ranked_keys
                .iter()
                .filter_map(|key| keys.remove(key))
                .collect(),
            has_other_index: flag("has_other_index")?,
            has_citus: flag("has_citus")?,
        })
    }

    /// Whether the table is partitioned by ranges of a UUID that is the message id.
    pub(super) fn is_partitioned_by_id(&self, target: &Target) -> bool {
        let id = self.columns.get(&target.id_column);
        id.is_some_and(|id| id.is_range_key && id.type_name == "uuid")
    }

    /// Inserts messages into the inbox, and returns for each whether it is new or a duplicate.
    pub(super) async fn insert(
        &self,
        target: &Target,
        connection: &mut PgConnection,
        messages: &[Message],
        unconfirmed_warning: &Once,
    ) -> Result<Vec<Claim>, Error> {
        let mut claims = Vec::with_capacity(messages.len());
        // A statement has one list of columns, so only neighbours with the same columns share one.
        for group in messages.chunk_by(have_same_columns) {
            let insert = self.plan_for(target, &group[0])?;
            if insert.has_other_key && !insert.can_confirm() {
                unconfirmed_warning.call_once(|| warn_of_unconfirmed_duplicates(target));
            }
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
        Ok(Insert {
            target,
            columns,
            key_length: key.len(),
            has_other_key: self.has_other_key(key),
            has_citus: self.has_citus,
        })
    }

    /// Returns the first unique key that has the id, and whose columns are all in `names`.
    fn choose_key(&self, target: &Target, names: &BTreeSet<&str>) -> Result<&[String], Error> {
        let table = &target.name;
        let id = &target.id_column;
        let keys_with_id: Vec<_> = self.keys.iter().filter(|key| key.contains(id)).collect();
        let Some(example_key) = keys_with_id.first() else {
            return Err(Error::misconfigured(format!(
                "the table {table} has no unique key that includes the column {id:?}; add such a \
                 key, or specify the column that stores the message id with Inbox::with_id_column"
            )));
        };

        let usable = keys_with_id
            .iter()
            .find(|key| key.iter().all(|name| names.contains(name.as_str())));
        match usable {
            Some(key) => Ok(key),
            None => Err(Error::misconfigured(format!(
                "the message does not set every column of the unique key of {table}, which is \
                 ({}); set the missing columns with Message::with or Consumer::with_column",
                example_key.join(", ")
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
                .any(|other| key.iter().any(|name| !other.contains(name)))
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

fn warn_of_unconfirmed_duplicates(target: &Target) {
    tracing::warn!(
        inbox = %target.name,
        "a new message that conflicts on another unique index of the inbox would be skipped as a \
         duplicate, because the consumer cannot read the message key; to get an error instead, use \
         a role that has SELECT on the key and is not subject to row-level security"
    );
}

fn have_same_columns(a: &Message, b: &Message) -> bool {
    a.columns.keys().eq(b.columns.keys())
}
