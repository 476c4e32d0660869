//! Reads the columns and keys of an inbox table, and builds its insert statements. An insert must
//! set every column of a unique key, or duplicates would go undetected.

use std::collections::{BTreeMap, HashMap};

use sqlx::{AssertSqlSafe, PgConnection, Row};
use uuid::Uuid;

use super::{Claim, Error, ErrorKind, Inbox, Message};
use crate::name::quote;

const COLUMNS: &str = include_str!("../../sql/consumer/columns.sql");
const TOPIC: &str = "topic";
const INTEGERS: [(&str, u32); 3] = [("smallint", 16), ("integer", 32), ("bigint", 64)];

#[derive(Debug, Default)]
pub(super) struct Table {
    columns: BTreeMap<String, Column>,
    /// The column names of each unique key. The map's keys only tell the unique keys apart.
    keys: BTreeMap<String, Vec<String>>,
}

#[derive(Debug)]
struct Column {
    name: String,
    /// The SQL type without a length, because a cast to `varchar(n)` silently truncates a value.
    type_name: String,
    /// The most characters that a `varchar(n)` or `char(n)` takes.
    length: Option<usize>,
    is_in_key: bool,
    /// Whether an insert that does not set the column must fail.
    is_required: bool,
    /// Whether `returning` yields exactly the text that was sent. Batch inserts need that for keys.
    is_returned_as_sent: bool,
    may_insert: bool,
    may_select: bool,
}

/// An insert statement for messages that all set the same columns.
pub(super) struct Insert<'a> {
    inbox: &'a Inbox,
    /// The columns to insert. The first `key_length` of them form the unique key.
    columns: Vec<&'a Column>,
    key_length: usize,
}

impl Table {
    pub(super) async fn read(inbox: &Inbox, connection: &mut PgConnection) -> Result<Self, Error> {
        let query = sqlx::query(COLUMNS).bind(inbox.name.quoted());
        let mut table = Self::default();
        for row in query
            .persistent(inbox.persistent)
            .fetch_all(connection)
            .await?
        {
            let name: String = row.try_get("name")?;
            let keys: Vec<String> = row.try_get("keys")?;
            for key in &keys {
                table
                    .keys
                    .entry(key.clone())
                    .or_default()
                    .push(name.clone());
            }
            let type_name: String = row.try_get("type")?;
            let has_one_form = ["uuid", "text", "character varying"].contains(&&*type_name)
                || INTEGERS.iter().any(|(name, _)| *name == type_name)
                || row.try_get("is_enum")?;
            let column = Column {
                name: name.clone(),
                type_name,
                length: usize::try_from(row.try_get::<i32, _>("length")?).ok(),
                is_in_key: !keys.is_empty(),
                is_required: row.try_get("is_required")?,
                is_returned_as_sent: has_one_form && row.try_get("may_select")?,
                may_select: row.try_get("may_select")?,
                may_insert: row.try_get("may_insert")?,
            };
            table.columns.insert(name, column);
        }
        Ok(table)
    }

    pub(super) fn has_in_key(&self, name: &str) -> bool {
        self.columns
            .get(name)
            .is_some_and(|column| column.is_in_key)
    }

    /// Plans an insert of the id, the topic and the columns in `names`. They must cover a key.
    pub(super) fn plan<'a>(
        &'a self,
        inbox: &'a Inbox,
        mut names: Vec<&'a str>,
    ) -> Result<Insert<'a>, Error> {
        let (table, id) = (&inbox.label, &inbox.id_column);
        let keys: Vec<_> = self.keys.values().filter(|key| key.contains(id)).collect();
        if keys.is_empty() {
            return Err(Error::misconfigured(format!(
                "{table} has no unique key with a column {id:?}; add one, or name the id's column \
                 with Inbox::with_id_column"
            )));
        }
        names.push(id);
        names.extend(self.columns.contains_key(TOPIC).then_some(TOPIC));
        let is_set = |name: &String| names.contains(&&**name);
        let complete = keys.iter().filter(|key| key.iter().all(is_set));
        let Some(key) = complete.min_by_key(|key| key.len()) else {
            return Err(Error::misconfigured(format!(
                "the key of {table} is ({}); set all of its columns with Message::with or \
                 Consumer::with_column",
                keys[0].join(", ")
            )));
        };
        names.sort_by_key(|name| (!key.iter().any(|column| column == name), *name));
        names.dedup();
        let is_unset = |column: &&Column| column.is_required && !names.contains(&&*column.name);
        if let Some(Column { name, .. }) = self.columns.values().find(is_unset) {
            return Err(Error::misconfigured(format!(
                "the column {name:?} of {table} needs a value"
            )));
        }
        let find = |name: &str| match self.columns.get(name) {
            Some(column) if column.may_insert => Ok(column),
            Some(_) => {
                let reason = format!("the role lacks the privilege insert on {table} ({name})");
                Err(Error::new(ErrorKind::Blocked, reason))
            }
            None => Err(Error::misconfigured(format!(
                "{table} has no column {name:?}"
            ))),
        };
        let columns = names.into_iter().map(find).collect::<Result<_, _>>()?;
        Ok(Insert {
            inbox,
            columns,
            key_length: key.len(),
        })
    }

    /// Inserts messages into the inbox, and returns for each whether it is new or a duplicate.
    pub(super) async fn insert(
        &self,
        inbox: &Inbox,
        connection: &mut PgConnection,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        let groups: Vec<_> = messages
            .chunk_by(|a, b| a.columns.keys().eq(b.columns.keys()))
            .collect();
        let mut claims = Vec::with_capacity(messages.len());
        for group in groups {
            let insert = self.plan(inbox, group[0].columns.keys().map(String::as_str).collect())?;
            let key = insert.key();
            if group.len() > 1 && key.iter().all(|column| column.is_returned_as_sent) {
                claims.extend(insert.many(connection, group).await?);
            } else {
                for message in group {
                    claims.push(insert.one(connection, message).await?);
                }
            }
            let is_other = |other: &Vec<_>| key.iter().any(|column| !other.contains(&column.name));
            if self.keys.values().any(is_other) && key.iter().all(|column| column.may_select) {
                for (message, claim) in group.iter().zip(&claims[claims.len() - group.len()..]) {
                    if *claim == Claim::Duplicate {
                        insert.confirm_duplicate(connection, message).await?;
                    }
                }
            }
        }
        Ok(claims)
    }
}

impl Insert<'_> {
    fn key(&self) -> &[&Column] {
        &self.columns[..self.key_length]
    }

    /// Returns whether the key has this column. Fails if `value` does not fit it, because every
    /// message with that value would be rejected.
    pub(super) async fn takes_in_key(
        &self,
        connection: &mut PgConnection,
        name: &str,
        value: &str,
    ) -> Result<bool, Error> {
        let Some(column) = self.key().iter().find(|column| column.name == name) else {
            return Ok(false);
        };
        if column
            .length
            .is_some_and(|length| value.chars().count() > length)
        {
            return Err(Error::misconfigured(format!(
                "{value:?} is too long for {name:?}"
            )));
        }
        let cast = sqlx::query(AssertSqlSafe(format!("select $1::{}", column.type_name)));
        cast.bind(value)
            .persistent(false)
            .execute(connection)
            .await?;
        Ok(true)
    }

    async fn one(&self, connection: &mut PgConnection, message: &Message) -> Result<Claim, Error> {
        let statement = format!(
            "insert into {} ({}) values ({}) on conflict do nothing",
            self.inbox.name.quoted(),
            names(&self.columns),
            casts("$", &self.columns),
        );
        let mut query = sqlx::query(AssertSqlSafe(statement)).persistent(self.inbox.persistent);
        for value in self.values(message)? {
            query = query.bind(value);
        }
        Ok(match query.execute(connection).await?.rows_affected() {
            0 => Claim::Duplicate,
            _ => Claim::New,
        })
    }

    /// Checks that a skipped message is really stored. `on conflict do nothing` also skips a new
    /// message that violates another unique key, and that message would be lost.
    async fn confirm_duplicate(
        &self,
        connection: &mut PgConnection,
        message: &Message,
    ) -> Result<(), Error> {
        let key = self.key();
        let statement = format!(
            "select from {} where ({}) = ({}) limit 1",
            self.inbox.name.quoted(),
            names(key),
            casts("$", key),
        );
        let mut query = sqlx::query(AssertSqlSafe(statement)).persistent(self.inbox.persistent);
        for value in self.values(message)?.into_iter().take(self.key_length) {
            query = query.bind(value);
        }
        let reason = "the message is new, but another unique key of the inbox refuses its row";
        let found = query.fetch_optional(connection).await?;
        found
            .map(drop)
            .ok_or_else(|| Error::new(ErrorKind::Database, reason))
    }

    async fn many(
        &self,
        connection: &mut PgConnection,
        messages: &[Message],
    ) -> Result<Vec<Claim>, Error> {
        // If several messages of the batch have the same key, only the first one can be new.
        let mut first_with_key = HashMap::new();
        let mut arrays = vec![Vec::new(); self.columns.len()];
        for (index, message) in messages.iter().enumerate() {
            let values = self.values(message)?;
            let key = values[..self.key_length].to_vec();
            if *first_with_key.entry(key).or_insert(index) == index {
                for (array, value) in arrays.iter_mut().zip(values) {
                    array.push(value);
                }
            }
        }
        let statement = AssertSqlSafe(self.batch_statement());
        let mut query = sqlx::query_scalar(statement).persistent(self.inbox.persistent);
        for array in arrays {
            query = query.bind(array);
        }
        let inserted: Vec<Vec<Option<String>>> = query.fetch_all(connection).await?;
        let mut claims = vec![Claim::Duplicate; messages.len()];
        for key in inserted {
            let changed = || Error::new(ErrorKind::Database, "the insert altered a key");
            claims[*first_with_key.get(&key).ok_or_else(changed)?] = Claim::New;
        }
        Ok(claims)
    }

    /// Builds the batch insert. Rows are sorted by key, so that two batches cannot deadlock. New
    /// rows are identified by `returning`, because Citus's row count includes duplicates.
    fn batch_statement(&self) -> String {
        let key = self.key();
        format!(
            "insert into {} ({}) select {} from unnest({}) as batch ({}) order by {} \
             on conflict do nothing returning array[{}]",
            self.inbox.name.quoted(),
            names(&self.columns),
            casts("c", &self.columns),
            list(&self.columns, |n, _| format!("${n}::text[]")),
            list(&self.columns, |n, _| format!("c{n}")),
            list(key, |n, _| n.to_string()),
            list(key, |_, column| format!(
                r#"{}::text collate "C""#,
                quote(&column.name)
            )),
        )
    }

    fn values(&self, message: &Message) -> Result<Vec<Option<String>>, Error> {
        let value = |column: &&Column| match message.columns.get(&column.name) {
            Some(Some(value)) => column.text(value).map(Some),
            // Nulls never conflict, so a duplicate would go undetected.
            Some(None) if self.key().iter().any(|key| key.name == column.name) => {
                Err(column.rejects("is null"))
            }
            Some(None) => Ok(None),
            None if column.name != self.inbox.id_column => column.topic(&message.topic).map(Some),
            None if column.type_name == "uuid" => Ok(Some(message.id.uuid().to_string())),
            None => column.text(message.id.as_str().as_bytes()).map(Some),
        };
        self.columns.iter().map(value).collect()
    }
}

impl Column {
    /// Encodes a value as text. UUIDs and integers are normalised to match PostgreSQL's output.
    fn text(&self, value: &[u8]) -> Result<String, Error> {
        if self.type_name == "bytea" {
            let halves = value.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            let digits = halves.filter_map(|half| char::from_digit(half.into(), 16));
            return Ok(r"\x".chars().chain(digits).collect());
        }
        let text = str::from_utf8(value).map_err(|_| self.rejects("is not UTF-8"))?;
        if let Some((_, bits)) = INTEGERS.iter().find(|(name, _)| *name == self.type_name) {
            let fits = |number: &i64| matches!(number >> (bits - 1), 0 | -1);
            let number = text.trim().parse().ok().filter(fits);
            return Ok(number
                .ok_or_else(|| self.rejects("is no integer of its size"))?
                .to_string());
        }
        match (self.type_name == "uuid").then(|| Uuid::try_parse(text)) {
            Some(Ok(id)) => Ok(id.to_string()),
            _ => Ok(text.to_owned()),
        }
    }

    /// Outside a key the topic is only a note, so it is made to fit and never rejects a message.
    fn topic(&self, topic: &str) -> Result<String, Error> {
        if self.is_in_key {
            return self.text(topic.as_bytes());
        }
        let characters = topic.chars().filter(|character| *character != '\0');
        let topic: String = characters.take(self.length.unwrap_or(usize::MAX)).collect();
        self.text(topic.as_bytes())
    }

    fn rejects(&self, reason: &str) -> Error {
        let reason = format!("the value for the column {:?} {reason}", self.name);
        Error::new(ErrorKind::Rejected, reason)
    }
}

fn list(columns: &[&Column], item: impl Fn(usize, &Column) -> String) -> String {
    let items = (1..).zip(columns).map(|(n, column)| item(n, column));
    items.collect::<Vec<_>>().join(", ")
}

fn names(columns: &[&Column]) -> String {
    list(columns, |_, column| quote(&column.name))
}

/// Builds numbered placeholders cast to the columns' types, such as `$1::uuid, $2::text`.
fn casts(prefix: &str, columns: &[&Column]) -> String {
    list(columns, |n, column| {
        format!("{prefix}{n}::{}", column.type_name)
    })
}
