//! A publication of logical replication, as `sql/catalog/publications.sql` reads it.

use serde::Deserialize;

use crate::service::inbox::Identifier;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Publication {
    pub(crate) name: Identifier,
    pub(crate) is_for_all_tables: bool,
    /// The option `publish_via_partition_root`.
    pub(crate) is_via_root: bool,
    /// Whether the publication publishes inserts but not deletes.
    pub(crate) omits_deletes: bool,
    pub(crate) tables: Vec<u32>,
    pub(crate) tables_with_column_list: Vec<u32>,
    pub(crate) schemas: Vec<String>,
}

impl Publication {
    /// Whether the publication lists the table by name, rather than through a schema or all tables.
    pub(crate) fn lists(&self, table_oid: u32) -> bool {
        self.tables.contains(&table_oid)
    }

    pub(crate) fn has_column_list(&self, table_oid: u32) -> bool {
        self.tables_with_column_list.contains(&table_oid)
    }
}
