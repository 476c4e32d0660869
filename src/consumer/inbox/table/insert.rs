//! The statements that insert messages into an inbox table, one at a time or as a batch.

use std::{
    borrow::Cow,
    collections::{HashMap, hash_map::Entry},
    slice,
};

use sqlx::{AssertSqlSafe, PgConnection, Postgres, Row, postgres::PgArguments, query::Query};

use super::column::Column;
use crate::{
    consumer::{error::Error, kind::ErrorKind, message::Message, outcome::Claim},
    name::{QualifiedName, quote},
};

/// The text of a column, which is borrowed from its message if possible. `None` is null.
type Value<'m> = Option<Cow<'m, str>>;

/// The text of each column of a key. `None` is null.
pub(super) type Values = Vec<Option<String>>;

/// The user's settings for an inbox table. Everything else is read from the database.
#[derive(Debug, Clone)]
pub(in crate::consumer::inbox) struct Target {
    pub(in crate::consumer::inbox) name: QualifiedName,
    pub(in crate::consumer::inbox) id_column: String,
    pub(in crate::consumer::inbox) uses_prepared_statements: bool,
}

/// An insert statement for messages that all set the same columns.
pub(super) struct Insert<'a> {
    pub(super) target: &'a Target,
    /// The columns to insert. The first `key_length` of them form the unique key.
    pub(super) columns: Vec<&'a Column>,
    pub(super) key_length: usize,
    /// Whether the table has another unique key, which can refuse the row of a new message.
    pub(super) has_other_key: bool,
}

impl Insert<'_> {
    /// Inserts the messages, and returns for each whether it is new or was skipped.
    pub(super) async fn execute(
        &self,
        connection: &mut PgConnection,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        // A batch finds its new messages by comparing the returned keys with those that were sent.
        let can_batch = self
            .key_columns()
            .iter()
            .all(|column| column.is_returned_as_sent());
        if can_batch && messages.len() > 1 {
            return self.insert_together(connection, messages).await;
        }

        let mut claims = Vec::with_capacity(messages.len());
        for message in messages {
            claims.push(self.insert_one(connection, message).await?);
        }
        Ok(claims)
    }

    pub(super) fn may_read_key(&self) -> bool {
        self.key_columns().iter().all(|column| column.may_select)
    }

    /// Inserts one message. A statement that inserts no row means a duplicate.
    async fn insert_one(
        &self,
        connection: &mut PgConnection,
        message: &Message,
    ) -> Result<Claim, Error> {
        let mut query = self.build_query(self.single_insert_sql());
        for value in self.encode_rows(slice::from_ref(message))? {
            query = query.bind(value.as_deref());
        }
        let result = query.execute(connection).await;
        match result.map_err(Error::from_own_statement)?.rows_affected() {
            0 => Ok(Claim::Duplicate),
            _ => Ok(Claim::New),
        }
    }

    /// Inserts with one statement, which takes an array per column and returns the new rows' keys.
    async fn insert_together(
        &self,
        connection: &mut PgConnection,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        // The statement takes only the first message with each key. A later one that differs from
        // it is inserted on its own, because a migration may have added a column to the key.
        let values = self.encode_rows(messages)?;
        let mut first_with_key = HashMap::with_capacity(messages.len());
        let mut variants = Vec::new();
        let mut sent = Vec::with_capacity(messages.len());
        for (index, row) in values.chunks(self.columns.len()).enumerate() {
            match first_with_key.entry(&row[..self.key_length]) {
                Entry::Vacant(entry) => {
                    entry.insert(index);
                    sent.push(row);
                }
                Entry::Occupied(first) if messages[*first.get()] == messages[index] => {}
                Entry::Occupied(_) => variants.push(index),
            }
        }

        let mut query = self.build_query(self.batch_insert_sql());
        for position in 0..self.columns.len() {
            let array: Vec<_> = sent.iter().map(|row| row[position].as_deref()).collect();
            query = query.bind(array);
        }
        let inserted = query
            .fetch_all(&mut *connection)
            .await
            .map_err(Error::from_own_statement)?;

        let mut claims = vec![Claim::Duplicate; messages.len()];
        let mut key = vec![None; self.key_length];
        for row in &inserted {
            for (position, value) in key.iter_mut().enumerate() {
                let text: Option<&str> =
                    row.try_get(position).map_err(Error::from_own_statement)?;
                *value = text.map(Cow::Borrowed);
            }
            let Some(&index) = first_with_key.get(key.as_slice()) else {
                return Err(Error::new(
                    ErrorKind::Database,
                    "the insert into the inbox returned a message key that differs from every key \
                     that was sent",
                ));
            };
            claims[index] = Claim::New;
        }
        for index in variants {
            claims[index] = self.insert_one(connection, &messages[index]).await?;
        }
        Ok(claims)
    }

    fn single_insert_sql(&self) -> String {
        format!(
            "insert into {} ({}) values ({}) on conflict do nothing",
            self.target.name.quoted(),
            column_list_sql(&self.columns),
            parameter_list_sql(&self.columns),
        )
    }

    /// Builds the batch insert. Rows are sorted by key, so that two batches cannot deadlock. New
    /// rows are identified by `returning`, because Citus's row count includes duplicates.
    fn batch_insert_sql(&self) -> String {
        let table = self.target.name.quoted();
        let columns = column_list_sql(&self.columns);
        let (batch, values) = (batch_sql(&self.columns), cast_values_sql(&self.columns));
        let key_positions = join_columns(self.key_columns(), |number, _| number.to_string());
        let key_texts = join_columns(self.key_columns(), |_, column| {
            format!("{}::text", quote(&column.name))
        });
        format!(
            "insert into {table} ({columns}) select {values} from {batch} order by {key_positions} \
             on conflict do nothing returning {key_texts}"
        )
    }

    pub(super) fn build_query(&self, statement: String) -> Query<'static, Postgres, PgArguments> {
        sqlx::query(AssertSqlSafe(statement)).persistent(self.target.uses_prepared_statements)
    }

    /// Returns the values of all columns, for one message after the other.
    fn encode_rows<'m>(&self, messages: &'m [Message]) -> Result<Vec<Value<'m>>, Error> {
        let mut values = Vec::with_capacity(messages.len() * self.columns.len());
        for message in messages {
            for column in &self.columns {
                values.push(self.encode_value(column, message)?);
            }
        }
        Ok(values)
    }

    pub(super) fn encode_key(&self, message: &Message) -> Result<Values, Error> {
        self.key_columns()
            .iter()
            .map(|column| Ok(self.encode_value(column, message)?.map(Cow::into_owned)))
            .collect()
    }

    /// Returns the parameters of [`batch_sql`] for these keys: an array for each column.
    pub(super) fn key_arrays<'k>(&self, keys: &'k [Values]) -> Vec<Vec<&'k Option<String>>> {
        (0..self.key_length)
            .map(|position| keys.iter().map(|key| &key[position]).collect())
            .collect()
    }

    /// Returns the message's text for a column, or `None` for null. A column that the message does
    /// not set is the id or the topic, because `Table::plan` adds no others.
    fn encode_value<'m>(&self, column: &Column, message: &'m Message) -> Result<Value<'m>, Error> {
        let text = match message.columns.get(&column.name) {
            Some(Some(value)) => column.encode(value)?,
            // Nulls never conflict, so a duplicate would go undetected.
            Some(None) if self.key_column(&column.name).is_some() => {
                return Err(column.rejection("is null, but the column is part of the message key"));
            }
            Some(None) => return Ok(None),
            None if column.name == self.target.id_column => column.encode_id(&message.id)?,
            None => column.encode_topic(&message.topic)?,
        };
        Ok(Some(text))
    }

    pub(super) fn key_columns(&self) -> &[&Column] {
        &self.columns[..self.key_length]
    }

    /// Returns the column of this name, if it is part of the unique key.
    pub(super) fn key_column(&self, name: &str) -> Option<&Column> {
        self.key_columns()
            .iter()
            .copied()
            .find(|column| column.name == name)
    }
}

/// Joins an item for each column with commas. The columns are numbered from 1.
fn join_columns(columns: &[&Column], item: impl Fn(usize, &Column) -> String) -> String {
    let items: Vec<String> = columns
        .iter()
        .enumerate()
        .map(|(index, column)| item(index + 1, column))
        .collect();
    items.join(", ")
}

pub(super) fn column_list_sql(columns: &[&Column]) -> String {
    join_columns(columns, |_, column| quote(&column.name))
}

/// Builds numbered placeholders cast to the columns' types, such as `$1::uuid, $2::text`.
pub(super) fn parameter_list_sql(columns: &[&Column]) -> String {
    join_columns(columns, |number, column| {
        format!("${number}::{}", column.type_name)
    })
}

/// Builds the table `batch`, whose columns `c1`, `c2` and so on each come from an array of texts.
pub(super) fn batch_sql(columns: &[&Column]) -> String {
    let arrays = join_columns(columns, |number, _| format!("${number}::text[]"));
    let aliases = join_columns(columns, |number, _| format!("c{number}"));
    format!("unnest({arrays}) as batch ({aliases})")
}

/// Builds the columns of [`batch_sql`] cast to their types, such as `batch.c1::uuid`.
pub(super) fn cast_values_sql(columns: &[&Column]) -> String {
    join_columns(columns, |number, column| {
        format!("batch.c{number}::{}", column.type_name)
    })
}

/// Builds an array with the text of each column of a stored key.
pub(super) fn key_texts_sql(key: &[&Column]) -> String {
    let texts = join_columns(key, |_, column| {
        format!(r#"{}::text collate "C""#, quote(&column.name))
    });
    format!("array[{texts}]")
}
