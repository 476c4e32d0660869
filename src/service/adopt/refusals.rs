//! The reasons for which a table is not adopted, or not yet, each with its remedy.

use chrono::{DateTime, TimeDelta, Utc};

use super::{
    facts::{Dependent, DependentKind, Membership, Source},
    report::Finding,
};
use crate::service::{
    error::Error,
    format,
    inbox::{
        DAY_COLUMN, Defect, Identifier, Inbox, Key, Parent, PartitionBy, QualifiedName, Settings,
        TableObject,
    },
    inspect,
    postgres::{Sql, remedy_sql, sql},
    run::command::Command,
};

/// The largest table that can be partitioned by its ids. The attach reads it while inserts wait.
const MAX_BYTES_BY_ID: i64 = 1_000_000;

/// A partition that ends later than this is meant to take all future ids, as with `maxvalue`.
const MAX_TIME_AHEAD: TimeDelta = TimeDelta::days(3650);

/// The remedy for an operator who no longer wants a table to be partitioned by its ids.
pub(crate) const WAY_BACK: &str =
    "To convert it into an ordinary table, follow \"The way back\" in docs/uuidv7.md";

const MOVE_TO_CONSUMER: &str = "Remove the trigger or rule, and do its work in the consumer \
                                instead";
const CREATE_AGAIN: &str = "Drop that object, and create it again after the adoption";

/// The reasons that lie in the table, its owner, and the objects that use it.
pub(super) fn check_table(table: &Parent, source: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    for dependent in &source.dependents {
        // A rule on inserts or updates is a defect, which has the better remedy.
        let is_defect = matches!(dependent.kind, DependentKind::Rule) && !table.rules.is_empty();
        if !is_defect {
            found.push(explain_dependent(dependent, source));
        }
    }
    found.extend(check_constraints(table));

    if !source.is_standalone {
        found.push(Finding::refusal(
            "the relation is not a standalone table",
            "Specify a table that is not a view or a partition, and that does not use inheritance",
        ));
    }

    found.extend(check_owner(table));
    found.extend(check_create_privilege(table));

    if table.forces_row_security {
        let cause = Defect::ForcedRowSecurity.to_string();
        let stop = sql!(
            "alter table {table} no force row level security",
            table = &table.name
        );
        found.push(Finding::refusal(cause, format!("Run `{stop}`")));
    }
    // An interrupted adoption has added the column itself.
    if table.day_column().is_some() && source.progress.is_none() {
        found.push(Finding::refusal(
            "the table already has a column named inbox_day, and inboxd needs that name",
            "Rename that column",
        ));
    }

    for membership in &source.memberships {
        found.extend(check_published_via_root(membership));
        found.extend(check_may_alter_publication(table, membership));
    }
    found
}

/// Refuses the objects that also prevent an adoption in place, even if only a partition has them.
pub(super) fn check_dependents_in_place(source: &Source) -> Vec<Finding> {
    use DependentKind::{IncomingForeignKey, SecurityLabel};
    source
        .dependents
        .iter()
        .filter(|dependent| matches!(dependent.kind, IncomingForeignKey | SecurityLabel))
        .map(|dependent| explain_dependent(dependent, source))
        .collect()
}

/// Refuses a table whose rows Citus keeps in shards. Citus also does that with a local table that
/// has a foreign key to a reference table.
pub(super) fn check_citus(table: &Parent) -> Option<Finding> {
    const NEW_TABLE: &str = "a new table that is partitioned by UUIDv7 ids, distribute it, and \
                             adopt that table instead (see docs/scaling.md)";
    if !table.is_distributed() {
        return None;
    }
    if table.foreign_keys.is_empty() {
        return Some(Finding::refusal(
            "Citus distributes the table. inboxd needs a trigger to detect duplicates, and Citus \
             does not allow that trigger on a distributed table",
            format!("Create {NEW_TABLE}"),
        ));
    }
    Some(Finding::refusal(
        "Citus manages the table. inboxd needs a trigger to detect duplicates, and that trigger \
         does not work on a Citus table",
        format!(
            "If the table is a Citus local table, drop its foreign key {}. If the table is \
             distributed, create {NEW_TABLE}",
            list_names(&table.foreign_keys)
        ),
    ))
}

/// Refuses the deferrable constraints and the exclusion constraints.
fn check_constraints(table: &Parent) -> Vec<Finding> {
    let mut found = Vec::new();
    for index in &table.unique_indexes {
        if index.is_deferrable_or_exclusion {
            let name = &index.origin.name;
            found.push(Finding::refusal(
                format!("the constraint {name} is deferrable, or is an exclusion constraint"),
                "Such a constraint cannot be enforced across partitions. Replace it with a unique \
                 key that is not deferrable",
            ));
        }
    }
    found
}

/// Refuses a table whose owner may not create the inbox in its schema.
fn check_create_privilege(table: &Parent) -> Option<Finding> {
    // `check_owner` reports an owner that is not available.
    if !table.owner.is_available || table.owner_may_create {
        return None;
    }
    let grant = remedy_sql::grant_create(&table.name.schema, &table.owner.name);
    Some(Finding::refusal(
        "the table's owner is not allowed to create the partitioned table that will replace the \
         original table",
        format!("Run `{grant}`"),
    ))
}

/// Refuses the triggers and rules that would be defects once the table is an inbox.
pub(super) fn check_future_defects(table: &Parent, partition_by: PartitionBy) -> Vec<Finding> {
    let mut inbox = table.clone();
    // Model the future inbox: a new parent without partitions.
    inbox.partition_relations.clear();
    inbox.range_column = match partition_by {
        PartitionBy::InboxDay => Some(Identifier(DAY_COLUMN.into())),
        PartitionBy::MessageId => None,
    };
    inspect::trigger_and_rule_defects(&inbox)
        .iter()
        .map(explain_defect)
        .collect()
}

fn explain_defect(defect: &Defect) -> Finding {
    let cause = match defect {
        Defect::BeforeTriggers(triggers) => format!(
            "the row trigger {} could discard or change messages, and would also fire for \
             duplicates",
            list_names(triggers)
        ),
        Defect::AfterTriggers(triggers) => format!(
            "the trigger {} would fire for duplicates, because inboxd handles a duplicate by \
             moving the stored row to today's partition",
            list_names(triggers)
        ),
        Defect::Rules(rules) => {
            format!(
                "the rule {} would rewrite inserts or updates",
                list_names(rules)
            )
        }
        // The other defects need no wording of their own before an adoption.
        other => other.to_string(),
    };
    if matches!(defect, Defect::Rules(_)) {
        return Finding::refusal(cause, MOVE_TO_CONSUMER);
    }
    let remedy = format!(
        "{MOVE_TO_CONSUMER}. You can keep a trigger that is only for updates, such as one that \
         sets `updated_at`, if you create it with `update of <columns>`"
    );
    Finding::refusal(cause, remedy)
}

/// The hint for a `--key` that differs from the key of an inbox.
pub(super) fn key_change_hint(inbox: &Parent, undo: &Command) -> String {
    // A UUIDv7 inbox has no undo.
    if !inbox.is_guarded() {
        return "Leave out --key".into();
    }
    format!(
        "Leave out --key. To use another key, convert the inbox back with {undo}, replace the \
         table's unique key, and adopt the table again"
    )
}

pub(super) fn list_names(objects: &[TableObject]) -> String {
    let names: Vec<&Identifier> = objects.iter().map(|object| &object.name).collect();
    format::list(&names)
}

/// Refuses a table whose owner the connected role cannot act as.
pub(super) fn check_owner(table: &Parent) -> Option<Finding> {
    if table.owner.is_available {
        return None;
    }
    let remedy = if table.has_our_comments() {
        "Run inboxd as that role, or as a member of it"
    } else {
        "Hand the table over to inboxd's role: see \"Handing a table to inboxd\" in \
         docs/connecting.md. If the table must keep its owner, run inboxd as that role, or as a \
         member of it"
    };
    Some(Finding::refusal(
        format!("the table belongs to the role {}", table.owner.name),
        remedy,
    ))
}

/// Asks for `publish_via_partition_root`. Without it, a publication sends each row under the name
/// of its partition.
fn check_published_via_root(membership: &Membership) -> Option<Finding> {
    if membership.is_via_root {
        return None;
    }
    let name = &membership.publication;
    let alter = sql!(
        "alter publication {name} set (publish_via_partition_root = true)",
        name
    );
    Some(Finding::change(
        format!(
            "the publication {name} would publish rows under the name of each daily partition, \
             instead of the table's name"
        ),
        format!("Run `{alter}`. This setting applies to all partitioned tables in the publication"),
    ))
}

/// Requires that the connected role may alter a publication. A publication follows the table and
/// not its name, so the new table must be added to it.
pub(super) fn check_may_alter_publication(
    table: &Parent,
    membership: &Membership,
) -> Option<Finding> {
    if membership.may_alter {
        return None;
    }
    let name = &membership.publication;
    let alter = sql!(
        "alter publication {name} owner to {owner}",
        name,
        owner = table.owner.name
    );
    Some(Finding::change(
        format!(
            "the publication {name} would lose the table. The new partitioned table must be added \
             to the publication, but another role owns the publication"
        ),
        format!(
            "Run `{alter}`, or run inboxd as a role that is a member of both the publication's \
             owner and the table's owner"
        ),
    ))
}

/// Refuses a table that a publication names in `except`. That exception stays with the original
/// table when another one takes its name, and PostgreSQL allows no exception for a partition.
pub(super) fn publication_exception(name: &str) -> Finding {
    Finding::refusal(
        format!(
            "the publication {name} is for all tables except this one, and the table that takes \
             its place would be published"
        ),
        "Switch to a publication that lists its tables by name. See docs/replication.md",
    )
}

/// Refuses a table that a subscription writes to. The subscription knows its tables by their oids,
/// and skips the changes for any other table of the same name.
pub(super) fn subscription(name: &str) -> Finding {
    Finding::refusal(
        format!(
            "the subscription {name} writes to the table, and would silently skip all changes \
             for the table that takes its place"
        ),
        "Wait until the replication is complete and the subscription has been dropped. Disabling \
         it is not enough",
    )
}

fn explain_dependent(dependent: &Dependent, source: &Source) -> Finding {
    let name = &dependent.name;
    match dependent.kind {
        DependentKind::IncomingForeignKey => Finding::refusal(
            format!(
                "the foreign key {name} references the table, but the rows of an inbox are \
                 removed when they expire"
            ),
            "Let the consumer record its messages in a table that no foreign key references",
        ),
        DependentKind::PartialConstraint => Finding::refusal(
            format!("the constraint {name} is `not valid` or `no inherit`"),
            "Validate the constraint, or create it again without `no inherit`",
        ),
        DependentKind::PartitionTrigger => Finding::refusal(
            format!("{name} would not fire for rows in the new partitions"),
            MOVE_TO_CONSUMER,
        ),
        DependentKind::UnqualifiedFunction => Finding::refusal(
            format!(
                "the function {name} depends on the search_path, but would be called from \
                 inboxd's guard trigger, which has a different search_path"
            ),
            // Unless `pg_temp` is listed, it comes first, and any role can create objects there.
            format!(
                "Give the function a search_path, as in `alter function {name} set search_path = \
                 {}, pg_temp`. The path must list every schema that the function needs, also for \
                 the functions that it calls, and no consumer may create objects in one of them",
                Sql::join(&source.schemas_for_functions, ", ")
            ),
        ),
        DependentKind::SecurityLabel => Finding::refusal(
            format!(
                "the security label {name} would not protect the new partitions, which every \
                 reader of the inbox may read directly"
            ),
            format!(
                "Move the protected data to another table, or protect it with column privileges \
                 or row-level security instead. Then run `security label {name} is null`"
            ),
        ),
        DependentKind::PartialPublication => Finding::refusal(
            format!(
                "the publication {name} has a row filter or a column list, which would block the \
                 update that inboxd uses to handle a duplicate (it moves the stored row to \
                 today's partition)"
            ),
            "Remove the row filter or the column list, or publish only inserts",
        ),
        DependentKind::PublicationException => publication_exception(name),
        DependentKind::Subscription => subscription(name),
        DependentKind::ForbiddenReference => Finding::refusal(
            format!(
                "the table's owner is not allowed to create the foreign key to {name} on the new \
                 partitioned table"
            ),
            "Grant the owner the `references` privilege on the referenced table",
        ),
        DependentKind::Rule => Finding::refusal(
            format!("{name} would stay on the original table, and would not apply to the inbox"),
            CREATE_AGAIN,
        ),
        DependentKind::View => Finding::refusal(
            format!(
                "the view {name} would still refer to the original table, so it would not see \
                 the rows in the new partitions"
            ),
            CREATE_AGAIN,
        ),
        DependentKind::User => Finding::refusal(
            format!(
                "{name} uses the table, its row type or its sequence, and would not be \
                 transferred to the inbox"
            ),
            CREATE_AGAIN,
        ),
    }
}

/// Refuses the table's own schema for the partitions if index names would clash there. The inbox
/// takes the names of the old table's indexes.
pub(super) fn check_partition_schema(
    table: &Parent,
    source: &Source,
    settings: &Settings,
) -> Option<Finding> {
    let schema = settings.partition_schema.as_ref()?;
    let has_own_key = settings.partition_by == Some(PartitionBy::MessageId);
    let copies_indexes = !source.plain_indexes.is_empty() || has_own_key;
    if *schema != table.name.schema || !copies_indexes {
        return None;
    }
    Some(Finding::refusal(
        format!(
            "the indexes of the inbox and of the original table would have the same names in the \
             schema {schema}"
        ),
        "Choose another --partition-schema",
    ))
}

/// Refuses a published table that has a generated column and no key as its replica identity. Its
/// partitions would be published with all columns, and PostgreSQL 18 then refuses to move a
/// duplicate's row.
pub(super) fn check_published_identity(
    table: &Parent,
    key: &Key,
    source: &Source,
) -> Option<Finding> {
    let publication = source.publications.first()?;
    let has_identity =
        !key.is_nullable() && source.leaves.iter().all(|leaf| leaf.has_replica_identity);
    let has_generated = table.columns.iter().any(|column| column.is_generated);
    if has_identity || !has_generated {
        return None;
    }
    Some(Finding::refusal(
        format!(
            "the table has a generated column and is in the publication {publication}, but its \
             partitions would have no key as their replica identity"
        ),
        format!(
            "Make {key} the primary key. Otherwise the replica identity consists of all \
             columns, including the generated one. PostgreSQL 18 then rejects the update that \
             inboxd uses to handle a duplicate"
        ),
    ))
}

/// Asks the operator to prepare the subscribers. They would stop at the new column, or at a message
/// that returns after the retention.
pub(super) fn check_subscribers(source: &Source) -> Option<Finding> {
    if source.publications.is_empty() {
        return None;
    }
    let names = format::list(&source.publications);
    Some(Finding::change(
        format!("the publication {names} includes the table"),
        "Before the adoption, add the column `inbox_day date` to the table on each subscriber. \
         Each subscriber also needs its own cleanup job, because inboxd removes expired rows by \
         dropping partitions, which is not replicated. For Debezium, follow the recipe in \
         docs/replication.md instead. Then confirm with --subscribers-ready",
    ))
}

/// The reason why a table cannot be partitioned by its ids, with `partition_by = "message_id"`.
pub(super) fn check_uuid_key(key: &Key, source: &Source) -> Option<Finding> {
    let uuid_count = key.columns.iter().filter(|column| column.is_uuid()).count();
    if uuid_count > 1 && key.id_column().is_none() {
        return Some(Finding::refusal(
            format!(
                "the message key {key} has several UUID columns, and inboxd cannot tell which \
                 column's timestamp should determine when a row expires"
            ),
            "Rename the column that holds the message's id to message_id, or create the table \
             with `partition by range` on that column. Alternatively, leave out --partition-by",
        ));
    }

    let cause = if key.id_column().is_none() {
        "the message key has no UUID column"
    } else if key.is_nullable() {
        "the message key can be null"
    } else if source.unique_indexes.len() > 1 {
        "the table has other unique keys besides the message key"
    } else if source.is_partitioned || source.scanned_bytes > MAX_BYTES_BY_ID {
        "the table is too large, or is already partitioned in another way"
    } else {
        return None;
    };
    Some(Finding::refusal(
        cause,
        "Such a table cannot be partitioned by UUIDv7 ids. Leave out --partition-by",
    ))
}

/// Refuses a table whose partitions cannot be continued, because one of them never ends.
pub(super) fn check_last_bound(table: &Parent, now: DateTime<Utc>) -> Option<Finding> {
    let endless = table.partition_relations.iter().find(|partition| {
        partition
            .range()
            .is_some_and(|range| !range.ends_by(now + MAX_TIME_AHEAD))
    })?;
    Some(Finding::refusal(
        format!(
            "the partition {} has no upper bound within the next ten years, so no daily partition \
             could follow it, and its rows would not expire",
            endless.name
        ),
        "In one transaction, detach that partition, and attach it with an upper bound in the near \
         future",
    ))
}

/// Refuses to replace a present or former UUIDv7 inbox. Its triggers and partitions have the names
/// that the new inbox needs.
pub(super) fn check_uuidv7_inbox(table: &Parent) -> Option<Finding> {
    let is_ours = table.has_our_comments() || table.objects.is_some();
    (is_ours && table.partition_by() == Some(PartitionBy::MessageId)).then(|| {
        Finding::refusal(
            "the table is or was a UUIDv7 inbox, and cannot be partitioned in another way",
            format!("{WAY_BACK}. Then adopt that table"),
        )
    })
}

/// Refuses an archive of an inbox's past days, whose partitions an adoption would let expire.
pub(super) fn explain_shared_functions(inbox: &QualifiedName) -> Finding {
    Finding::refusal(
        format!(
            "the triggers of the table or of its partitions call the functions of {inbox}, and \
             two inboxes cannot share them"
        ),
        format!(
            "An archive or a copy needs no adoption, and inboxd leaves it alone. To create a \
             second inbox, run `inboxd init --inbox NAME`. If consumers use this table by \
             mistake, rename or drop it, and give its name to {inbox}"
        ),
    )
}

pub(super) fn explain_unknown_key() -> Finding {
    Finding::refusal(
        "the table is partitioned by a column inbox_day, but has no message key that inboxd knows",
        "If it has been an inbox, restore the message key's columns and the trigger inboxd_key \
         from a backup. Otherwise rename the column",
    )
}

/// Refuses to continue an interrupted adoption, whose function the inbox can no longer have.
pub(super) fn explain_lost_names(error: &Error, undo: &Command) -> Finding {
    Finding::refusal(
        format!(
            "the interrupted adoption cannot be continued, because {}",
            error.message
        ),
        format!("Run {undo} to remove the column inbox_day, and then adopt the table again"),
    )
}

/// Refuses a table whose own partitions have names that the inbox's partitions will need.
pub(super) fn check_partition_names(inbox: &Inbox, source: &Source) -> Option<Finding> {
    let names = inbox.object_names();
    let taken = source
        .leaves
        .iter()
        .find(|leaf| names.is_partition(&leaf.name))?;
    Some(Finding::refusal(
        format!(
            "the table's partition {} is named like those that inboxd will create",
            taken.name
        ),
        "Choose another --partition-schema",
    ))
}
