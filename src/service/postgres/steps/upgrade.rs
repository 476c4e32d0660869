//! Step: replaces the functions of an older revision, all in one transaction.
//!
//! It takes no lock on a table, and the guard keeps its state and its filter. Open transactions may
//! still use the old functions, so each revision must work beside the earlier ones.

use super::{History, Properties};
use crate::service::{
    error::Result,
    inbox::Inbox,
    inspect,
    postgres::{
        Session, WaitsFor,
        ddl::{functions, keep_while},
        guard::Guard,
    },
};

pub(super) const PROPERTIES: Properties = Properties {
    retries: 1,
    waits_for: WaitsFor::Users,
    reads_whole_partitions: false,
    history: History::Summary("upgraded the functions of"),
};

pub(super) async fn apply(session: &mut Session, inbox: &Inbox) -> Result<()> {
    let table = &inbox.parent;
    let mut statements = keep_while::upgrade_sql(session, inbox).await?;
    for function in inspect::outdated_functions(table) {
        statements.extend(functions::create_sql(
            function,
            table,
            &inbox.object_names(),
        ));
    }
    if inspect::has_outdated_guard(table) {
        let mut guard = Guard::load_state(session, inbox).await?;
        statements.extend(guard.save_sql());
    }
    session.execute_as(&table.owner, statements).await
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::service::{
        fixtures::*,
        inbox::{Column, Filter, GuardState, marker::REVISION},
        inspect::FixedFunction,
        postgres::{Sql, guard, sql_file},
    };

    /// The SHA-256 of [`installed_sql`] in each revision, from 1 on. Never change the entry of a
    /// revision that was released. Revision 4 has changed only the comments on the functions, and
    /// its entry does not cover the function of a hold. Revision 6 has changed only the indexes of
    /// new partitions.
    const REVISIONS: [&str; REVISION as usize] = [
        "81cc4c3e5c2212e182d43b204e42a725c05033a30fde2e43d5d80eb0eeffc5af",
        "f8567a81e5b27d0877de03186f5c9b4dbbb29090259957556ea4a5dbec408de7",
        "0e33b05a38d36d0198c58758ae3c039dc1cce9310f459b9ae20b51b2b58dda45",
        "0e33b05a38d36d0198c58758ae3c039dc1cce9310f459b9ae20b51b2b58dda45",
        "791465d14731bd925a1f0330af00abf4a3abc1a184cab8f5d665108da24d516a",
        "791465d14731bd925a1f0330af00abf4a3abc1a184cab8f5d665108da24d516a",
    ];

    /// An inbox whose key has a column of each type that the guard hashes in a way of its own.
    fn inbox_with_all_types() -> Inbox {
        let mut inbox = Facts::guarded().inbox();
        let types = "uuid text int4 int8 timestamp timestamptz time pg_lsn xid8 numeric date";
        inbox.key.columns = types.split(' ').map(|kind| column(kind, kind)).collect();
        for is_enum in [false, true] {
            inbox.key.columns.push(Column {
                base_type: name("public.custom"),
                is_enum,
                ..column("custom", "custom")
            });
        }
        inbox
    }

    /// The functions and triggers of an inbox and the format of its filter, without the comments
    /// that precede a statement.
    fn installed_sql() -> String {
        let inbox = inbox_with_all_types();
        let mut statements = vec![guard::triggers_sql(&inbox)];
        let filter = Filter {
            buckets: 1_024,
            until: day(22),
            ..Filter::default()
        };
        for filter in [None, Some(filter)] {
            let mut guard = Guard::new(&inbox, GuardState::new(0, day(22)));
            // The first call sets the signature, and would discard a filter.
            guard.save_sql();
            guard.state.filter = filter;
            statements.push(guard.save_sql().remove(0));
            statements.push(Sql::from_catalog(&guard.state.signature));
        }
        statements.extend(FixedFunction::ALL.map(|function| Sql::fixed(function.template())));
        statements.push(Sql::fixed(sql_file!("partitions/keep_while")));
        statements.push(Sql::fixed(sql_file!("partitions/ctid_triggers")));

        let script = Sql::join(statements, "\n").to_string();
        let lines = script.split_inclusive('\n');
        lines.filter(|line| !line.starts_with("--")).collect()
    }

    #[test]
    fn the_installed_sql_changes_only_together_with_the_revision() {
        let checksum = hex::encode(Sha256::digest(installed_sql()));
        assert_eq!(
            REVISIONS.last(),
            Some(&checksum.as_str()),
            "The SQL has changed. Raise marker::REVISION, and add the new checksum to REVISIONS."
        );
    }
}
