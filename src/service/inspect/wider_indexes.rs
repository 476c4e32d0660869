//! Finds the unique indexes with which a migration may have tried to widen the message key.

use crate::service::inbox::{DAY_COLUMN, Identifier, Inbox};

/// The names of the inbox's unique indexes that have the message key and a further column, unless
/// they are acknowledged. `init` and `adopt` put no unique index on the parent of a guarded inbox,
/// so each of them was added later.
pub(crate) fn wider_indexes(inbox: &Inbox) -> Vec<&Identifier> {
    // A migration can replace the key of a UUIDv7 inbox, as on an ordinary table.
    if !inbox.parent.is_guarded() {
        return Vec::new();
    }

    let key = inbox.key.names();
    let is_further = |column: &Identifier| column.0 != DAY_COLUMN && !key.contains(column);
    inbox
        .parent
        .unique_indexes
        .iter()
        .filter(|index| inbox.key.is_within(&index.columns))
        .filter(|index| index.has_expressions || index.columns.iter().any(is_further))
        .map(|index| &index.origin.name)
        .filter(|name| !inbox.stored.acknowledged_indexes.contains(name))
        .collect()
}
