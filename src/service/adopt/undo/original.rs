//! The parts of an ordinary table that its inbox cannot have, such as its keys. The adoption
//! records them in a comment on the guard's trigger, which outlives the old table and follows
//! dumps.

use serde::{Deserialize, Serialize};

use super::{
    columns::ColumnChanges,
    description::{Description, Kind, Part, Rename},
};
use crate::service::{
    adopt::facts::Source,
    error::{Error, Result},
    inbox::{Key, Parent, QualifiedName},
    postgres::{Session, Sql, sql, sql_file},
};

#[derive(Debug, Default, Deserialize, Serialize)]
pub(in crate::service::adopt) struct Original {
    /// The names of the columns, in their order and quoted as in SQL.
    columns: Vec<String>,
    /// The keys that contain the messages' key. They hold across partitions, although no partition
    /// has them.
    pub(super) implied_keys: Vec<String>,
    pub(super) parts: Description,
}

/// The result of `sql/catalog/original.sql`.
#[derive(Deserialize)]
struct Stored {
    record: Option<String>,
    columns: Vec<Option<String>>,
}

impl Original {
    /// Describes an ordinary table that is about to be adopted.
    pub(in crate::service::adopt) async fn of_table(
        session: &mut Session,
        table: &Parent,
        source: &Source,
        key: &Key,
    ) -> Result<Self> {
        let stored: Stored = session
            .describe(sql_file!("catalog/original"), table)
            .await?;
        let mut parts = Description::read(session, table.oid).await?;
        // Plain indexes are recorded too, so that the undo recognises one that was renamed.
        parts.remove_where(|part| part.kind.follows_to_inbox() && part.kind != Kind::Index);

        let implied_keys = source
            .unique_indexes
            .iter()
            .filter(|index| key.is_within(&index.columns))
            .map(|index| index.name.name.clone());
        Ok(Self {
            columns: stored.columns.into_iter().flatten().collect(),
            implied_keys: implied_keys.collect(),
            parts,
        })
    }

    /// The statement that stores this record with the inbox.
    pub(in crate::service::adopt) fn record_sql(&self, inbox: &QualifiedName) -> Sql {
        sql!(
            "comment on trigger inboxd_guard on {inbox} is {comment}",
            inbox,
            comment = format!("Before the adoption: {}", serde_json::json!(self)),
        )
    }

    /// Reads the record, and applies the migrations since the adoption to it. `None` if `init` has
    /// created the inbox, or if the adopted table was partitioned. `present` describes the inbox.
    pub(super) async fn read(
        session: &mut Session,
        inbox: &Parent,
        present: &Description,
    ) -> Result<Option<Self>> {
        let stored: Stored = session
            .describe(sql_file!("catalog/original"), inbox)
            .await?;
        let Some(record) = stored.record else {
            return Ok(None);
        };
        let mut original: Self = serde_json::from_str(&record).map_err(|error| {
            Error::refused(
                format!("the comment on the trigger inboxd_guard cannot be read: {error}"),
                "This comment records the keys of the original table. Restore the comment from a \
                 dump, or remove it. Without the comment, the undo gives the keys new names",
            )
        })?;

        original.apply_column_changes(&ColumnChanges::between(&original.columns, &stored.columns));
        original.apply_index_changes(present);
        Ok(Some(original))
    }

    /// Renames the columns in the recorded keys and indexes, and forgets those that have lost one.
    fn apply_column_changes(&mut self, changes: &ColumnChanges) {
        let keys = self.parts.of_kind(Kind::Key);
        let indexes: Vec<Part> = keys
            .chain(self.parts.of_kind(Kind::Index))
            .cloned()
            .collect();
        for index in indexes {
            match changes.rewrite_definition(&index.definition) {
                Some(definition) => self.parts.set(Part {
                    definition,
                    ..index
                }),
                None => self
                    .parts
                    .remove_where(|part| part.belongs_to_index(&index.name)),
            }
        }
    }

    /// Applies the renames and drops of indexes to the record. An index counts as renamed if the
    /// inbox has one with a new name and the same definition.
    fn apply_index_changes(&mut self, present: &Description) {
        let recorded: Vec<Part> = self.parts.of_kind(Kind::Index).cloned().collect();
        let mut renames = Vec::new();
        for index in &recorded {
            if present.definition(Kind::Index, &index.name).is_some() {
                continue;
            }
            let renamed = present.of_kind(Kind::Index).find(|candidate| {
                candidate.definition == index.definition
                    && recorded.iter().all(|old| old.name != candidate.name)
            });
            match renamed {
                Some(renamed) => renames.push(Rename {
                    from: index.name.clone(),
                    to: renamed.name.clone(),
                }),
                None => self
                    .parts
                    .remove_where(|part| part.belongs_to_index(&index.name)),
            }
        }

        self.parts = self.parts.with_index_names(&renames);
        // Plain indexes were recorded only for this comparison. The inbox has their definitions.
        self.parts.remove_where(|part| part.kind == Kind::Index);
    }
}
