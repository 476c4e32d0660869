//! The SQL of the watch's triggers, functions and sequences, which are all in the table's schema.
//!
//! The triggers work only until a deadline, which `watch.rs` keeps renewing.

use strum::VariantArray;

use super::breaking_statements::{
    BreakingKind, COMMENTS_AND_LITERALS, SUSPECT, breaking_kinds_sql,
};
use crate::service::{
    inbox::{Identifier, Key, QualifiedName},
    postgres::{Sql, ddl::grants, key_sql, sql, sql_file},
};

/// The name of the statement trigger and of its function. All other names begin with it.
pub(super) const NAME: &str = "inboxd_watch";

/// The triggers work for this long after the last renewal.
pub(super) const LEASE_SECONDS: u32 = 3;

/// The sequences besides those of the breaking kinds.
const OTHER_SEQUENCES: [&str; 5] = ["deadline", "inserts", "updates", "others", "inserter"];

/// Precedes [`SUSPECT`] to pass over string literals, such as a payload with a `*`. After a comment
/// or another kind of quotes it accepts any text, because an apostrophe may then be no quote.
const SKIP_LITERALS: &str = r"^(?:[^']|'[^']*')*(?:(?:--|/\*|\$\w*\$|\me').*)?";

/// The OID of the role that has sent a statement, within a `security definer` function.
const SENDER: &str =
    "quote_ident(coalesce(nullif(current_setting('role'), 'none'), session_user))::regrole::bigint";

pub(super) struct WatchObjects<'a> {
    pub(super) table: &'a QualifiedName,
}

impl WatchObjects<'_> {
    /// Creates the sequences and the functions, which only the table's owner may use.
    pub(super) fn create_sql(&self) -> Vec<Sql> {
        let sequences = self.sequence_names();
        // An object that existed already would keep its owner, who could change it.
        let mut statements = self.drop_objects_sql();
        for name in &sequences {
            statements.push(sql!("create sequence {name}", name));
        }
        let sequences: Vec<&QualifiedName> = sequences.iter().collect();
        let text_function = format!("{}(text)", self.name("text").quoted());
        statements.extend([
            grants::revoke_all_on_relations_sql(&sequences),
            self.text_function_sql(),
            grants::revoke_all_on_signature_sql(text_function),
            self.statement_function_sql(),
            grants::revoke_all_on_function_sql(&self.table.sibling(NAME)),
            self.row_function_sql(),
            grants::revoke_all_on_function_sql(&self.name("row")),
        ]);
        statements
    }

    /// Creates the triggers for the time before the conversion.
    pub(super) fn observing_triggers_sql(
        &self,
        key: Option<&Key>,
        partition_key: Option<&Key>,
    ) -> Vec<Sql> {
        let mut triggers = vec![self.statement_trigger_sql(sql!("insert or update or delete"))];
        triggers.extend(key.map(|key| self.key_trigger_sql(BreakingKind::KeyUpdate, key)));
        triggers.extend(
            partition_key.map(|key| self.key_trigger_sql(BreakingKind::PartitionMove, key)),
        );
        triggers
    }

    /// Creates the triggers for the new inbox. One on updates would fire for the guard's moves.
    pub(super) fn confirming_triggers_sql(&self) -> Vec<Sql> {
        let row_trigger = sql!(
            "create or replace trigger inboxd_watch_inserter after insert on {table} for each row
execute function {function}()",
            table = self.table,
            function = self.name("row"),
        );
        vec![self.statement_trigger_sql(sql!("insert")), row_trigger]
    }

    /// An expression that moves the deadline to the end of a new lease.
    pub(super) fn renew_sql(&self) -> Sql {
        sql!(
            "setval({deadline}, date_part('epoch', clock_timestamp())::bigint + {LEASE_SECONDS})",
            deadline = self.name("deadline").quoted(),
            LEASE_SECONDS,
        )
    }

    /// An expression for the value of a sequence. It is null until the first use.
    pub(super) fn last_value_sql(&self, suffix: &str) -> Sql {
        let sequence = self.name(suffix).quoted();
        sql!("pg_catalog.pg_sequence_last_value({sequence})", sequence)
    }

    /// Drops the triggers and their objects.
    pub(super) fn drop_sql(&self) -> Vec<Sql> {
        let table = self.table;
        let mut statements = vec![sql!(
            "drop trigger if exists inboxd_watch on {table}",
            table
        )];
        statements.extend(self.drop_objects_sql());
        statements
    }

    /// `cascade` drops the row triggers.
    fn drop_objects_sql(&self) -> Vec<Sql> {
        let mut sequences = self.sequence_names();
        // A watch of version 0.8 may have left this one behind.
        sequences.push(self.name("prepared_star"));
        vec![
            sql!(
                "drop function if exists {statement}(), {row}(), {text}(text) cascade",
                statement = self.table.sibling(NAME),
                row = self.name("row"),
                text = self.name("text"),
            ),
            sql!("drop sequence if exists {sequences}", sequences),
        ]
    }

    fn statement_function_sql(&self) -> Sql {
        sql!(
            sql_file!("adopt/watch_statement"),
            function = self.table.sibling(NAME),
            is_off = self.is_off_sql(),
            inserts = self.name("inserts").quoted(),
            updates = self.name("updates").quoted(),
            others = self.name("others").quoted(),
            is_harmless = sql!(
                "pg_catalog.texticregexne(pg_catalog.current_query(), {pattern})",
                pattern = format!("{SKIP_LITERALS}(?:{SUSPECT})"),
            ),
            watch_text = self.name("text"),
        )
    }

    fn text_function_sql(&self) -> Sql {
        sql!(
            sql_file!("adopt/watch_text"),
            function = self.name("text"),
            sender = Sql::fixed(SENDER),
            inserts = self.name("inserts").quoted(),
            schema = self.table.schema,
            COMMENTS_AND_LITERALS,
            SUSPECT,
            breaking_kinds = breaking_kinds_sql(self.table),
        )
    }

    fn row_function_sql(&self) -> Sql {
        sql!(
            sql_file!("adopt/watch_row"),
            function = self.name("row"),
            is_off = self.is_off_sql(),
            sender = Sql::fixed(SENDER),
            key_update = self.name(BreakingKind::KeyUpdate.into()).quoted(),
            partition_move = self.name(BreakingKind::PartitionMove.into()).quoted(),
            inserter = self.name("inserter").quoted(),
        )
    }

    /// The condition under which a trigger does nothing. It cannot be a `when` clause, which runs
    /// with the consumer's privileges.
    fn is_off_sql(&self) -> Sql {
        sql!(
            "pg_catalog.date_part('epoch', pg_catalog.clock_timestamp())
      operator(pg_catalog.>) {deadline}
    or pg_catalog.current_setting('application_name') operator(pg_catalog.=) 'inboxd'",
            deadline = self.last_value_sql("deadline"),
        )
    }

    fn statement_trigger_sql(&self, events: Sql) -> Sql {
        sql!(
            "create or replace trigger inboxd_watch after {events} on {table}
execute function {function}()",
            events,
            table = self.table,
            function = self.table.sibling(NAME),
        )
    }

    /// Creates a trigger for the rows whose `key` changes. It is a `before` trigger, because
    /// `after update` does not fire for a row that changes its partition.
    fn key_trigger_sql(&self, kind: BreakingKind, key: &Key) -> Sql {
        sql!(
            "create or replace trigger {name} before update of {columns} on {table} for each row
when (record_image_ne(row({old}), row({new}))) execute function {function}()",
            name = Identifier(self.name(kind.into()).name),
            columns = key.names(),
            table = self.table,
            old = key_sql::fields(key, "old"),
            new = key_sql::fields(key, "new"),
            function = self.name("row"),
        )
    }

    fn sequence_names(&self) -> Vec<QualifiedName> {
        let kinds = BreakingKind::VARIANTS.iter().map(<&str>::from);
        let suffixes = kinds.chain(OTHER_SEQUENCES);
        suffixes.map(|suffix| self.name(suffix)).collect()
    }

    fn name(&self, suffix: &str) -> QualifiedName {
        self.table.sibling(format!("{NAME}_{suffix}"))
    }
}
