//! Finds partitions whose row-level security or replica identity differs from the parent's.
//! PostgreSQL passes neither on to partitions, so a maintenance run has to set them.

use crate::service::inbox::{Descendant, Parent, QualifiedName, ReplicaIdentity};

/// The changes that one table needs. A property that is already correct is `None`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Adjustment {
    pub(crate) table: QualifiedName,
    pub(crate) row_security: Option<bool>,
    pub(crate) replica_identity: Option<ReplicaIdentity>,
}

/// The changes that make the partitions match the parent. A change to the parent comes first.
pub(crate) fn adjustments(table: &Parent) -> Vec<Adjustment> {
    let mut adjustments = Vec::new();

    let identity = table.needed_identity();
    if identity != table.replica_identity {
        adjustments.push(Adjustment {
            table: table.name.clone(),
            row_security: None,
            replica_identity: Some(identity),
        });
    }

    for descendant in &table.descendants {
        let row_security = row_security_to_set(table, descendant);
        let replica_identity = identity_to_set(table, descendant);
        if row_security.is_some() || replica_identity.is_some() {
            adjustments.push(Adjustment {
                table: descendant.name.clone(),
                row_security,
                replica_identity,
            });
        }
    }
    adjustments
}

/// Whether to enable (`true`) or disable (`false`) row-level security on a partition. `None` if it
/// needs no change. A run adds no policies, so that only the owner can read the partition directly.
fn row_security_to_set(table: &Parent, descendant: &Descendant) -> Option<bool> {
    let needed = table.has_row_security || descendant.has_policies;
    (needed != descendant.has_row_security).then_some(needed)
}

/// Returns the replica identity that a partition needs, or `None` if it needs no change.
fn identity_to_set(table: &Parent, descendant: &Descendant) -> Option<ReplicaIdentity> {
    if !descendant.has_messages {
        return None;
    }
    let needed = table.needed_identity_of_partition(descendant.has_identity_index);
    match (needed, descendant.replica_identity) {
        // An index that somebody has chosen identifies a row as well as the primary key does.
        (ReplicaIdentity::Default, ReplicaIdentity::Index) => None,
        (needed, present) if needed == present => None,
        (needed, _) => Some(needed),
    }
}

#[cfg(test)]
mod tests {
    use super::{ReplicaIdentity::*, *};
    use crate::service::fixtures::*;

    /// An inbox whose only descendant is partition 22.
    fn with_one_partition(mut facts: Facts) -> Facts {
        facts.table.descendants = vec![facts.descendant(22).clone()];
        facts
    }

    fn identities(facts: &Facts) -> String {
        brief(adjustments(&facts.table).iter().map(|adjustment| {
            let identity = adjustment.replica_identity.unwrap();
            format!("{} {identity:?}", adjustment.table)
        }))
    }

    #[test]
    fn a_partition_has_row_security_if_the_inbox_has_it_or_the_partition_has_policies() {
        cases! {
            given facts = with_one_partition(Facts::guarded());
            check adjustments(&facts.table).pop().and_then(|adjustment| adjustment.row_security);

            unchanged() => None;
            facts.table.has_row_security = true => Some(true);
            facts.descendant(22).has_policies = true => Some(true);
            facts.descendant(22).has_row_security = true => Some(false);
            { facts.table.has_row_security = true; facts.descendant(22).has_row_security = true }
                => None;
        }
    }

    #[test]
    fn a_partition_gets_a_replica_identity_that_matches_the_inbox() {
        let generate_on = |facts: &mut Facts, server_version| {
            facts.table.replica_identity = Full;
            facts.column("consumer").is_generated = true;
            facts.table.server_version = server_version;
        };
        cases! {
            given facts = with_one_partition(Facts::guarded());
            check identities(&facts);

            facts.table.replica_identity = Full => "22 Full";
            facts.table.replica_identity = Nothing => "22 Nothing";
            facts.descendant(22).has_identity_index = false => "22 Full";
            facts.descendant(22).replica_identity = Full => "22 Default";
            facts.descendant(22).replica_identity = Index => "";
            { facts.table.replica_identity = Full; facts.descendant(22).has_messages = false }
                => "";

            generate_on(&mut facts, 170_000) => "22 Full";
            generate_on(&mut facts, 180_000) => "";
            { generate_on(&mut facts, 180_000); facts.descendant(22).has_identity_index = false }
                => "22 Full";
        }
    }

    #[test]
    fn an_inbox_that_is_published_as_one_table_needs_an_identity_of_its_own() {
        cases! {
            given facts = with_one_partition(Facts::guarded());
            check identities(&facts);

            facts.publish() => "public.inbox Full, 22 Full";
            facts.publish().is_via_root = false => "";
            facts.publish().tables_with_column_list = vec![1] => "";
            { facts.publish(); facts.table.replica_identity = Nothing }
                => "public.inbox Full, 22 Full";
            { facts.publish(); facts.table.replica_identity = Index } => "22 Full";
        }
        cases! {
            given facts = with_one_partition(Facts::by_message_id());
            check identities(&facts);

            facts.publish() => "";
            { facts.publish(); facts.table.replica_identity = Nothing } => "22 Nothing";
        }
    }
}
