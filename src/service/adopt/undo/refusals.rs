//! The reasons for which an undo does not begin, each with its remedy.

use serde::Deserialize;

use super::{Undo, cost::Moves, description::Kind, pin::Target};
use crate::service::{
    adopt::{
        facts::{Dependent, DependentKind, Source},
        refusals,
        report::Finding,
    },
    error::Result,
    format,
    inbox::{Defect, Inbox, Parent, Partition, PartitionBy, QualifiedName, Stage, TableObject},
    postgres::{Pause, Role, Session, catalog, remedy_sql, sql, sql_file},
    run::command::Command,
};

const CREATE_AGAIN: &str = "Drop the dependent object, and create it again after the undo";

/// A row of `sql/catalog/partition_dependents.sql`.
#[derive(Deserialize)]
struct PartitionDependent {
    partition: QualifiedName,
    name: String,
    uses_day_column: bool,
}

/// Refuses a UUIDv7 inbox, an inbox that inboxd does not manage, and a table whose owner is not
/// available. An ordinary table passes, because an interrupted adoption can be undone too.
pub(super) fn check_can_be_undone(
    table: &Parent,
    source: &Source,
    inboxd: &Command,
) -> Option<Finding> {
    match table.partition_by() {
        Some(PartitionBy::MessageId) if source.progress.is_none() => Some(Finding::refusal(
            "the table is partitioned by UUIDv7 ids, and cannot be converted back while it is in \
             use",
            refusals::WAY_BACK,
        )),
        Some(PartitionBy::InboxDay) if !table.has_our_comments() => Some(Finding::refusal(
            "inboxd does not manage this table",
            format!("Run {} first", inboxd.with("adopt").with_inbox(&table.name)),
        )),
        Some(_) | None => refusals::check_owner(table),
    }
}

pub(super) fn explain_pause(pause: &Pause, inboxd: &Command) -> Finding {
    let cause = match pause.reason.as_str() {
        "" => "maintenance is paused".into(),
        reason => format!("maintenance is paused: {reason}"),
    };
    Finding::change(cause, inboxd.advice_to_resume())
}

/// The objects, publications, partitions and missing privileges that prevent an undo.
pub(super) async fn check_surroundings(
    session: &mut Session,
    inbox: &Inbox,
    source: &Source,
    inboxd: &Command,
) -> Result<Vec<Finding>> {
    let table = &inbox.parent;
    let mut findings = check_dependents(source);
    for membership in &source.memberships {
        findings.extend(refusals::check_may_alter_publication(table, membership));
    }
    for partition in &inbox.partitions {
        findings.extend(check_partition_can_be_dropped(partition, inboxd));
    }
    findings.extend(check_create_privileges(session, inbox).await?);
    Ok(findings)
}

/// Returns a finding if the owner may not create objects in the schema of the table or its
/// partitions.
async fn check_create_privileges(session: &mut Session, inbox: &Inbox) -> Result<Vec<Finding>> {
    let table = &inbox.parent;
    let mut findings = Vec::new();
    for schema in [&table.name.schema, &inbox.object_names().prefix.schema] {
        if !catalog::may_create_in(session, &table.owner.name, schema).await? {
            let grant = remedy_sql::grant_create(schema, &table.owner.name);
            let cause = format!(
                "the table's owner has no permission to create objects in the schema {schema}"
            );
            findings.push(Finding::change(cause, format!("Run `{grant}`")));
        }
    }
    Ok(findings)
}

/// The finding for an inbox that has no partition which could take all rows.
pub(super) fn explain_missing_target() -> Finding {
    Finding::change(
        "an undo turns one of the partitions into the ordinary table, but the inbox has no \
         suitable partition",
        "Run `inboxd status` to see how to fix this",
    )
}

/// The objects that keep a partition from being dropped, or the target from losing its column.
pub(super) async fn check_partition_dependents(
    session: &mut Session,
    inbox: &Inbox,
    target: &Target<'_>,
) -> Result<Vec<Finding>> {
    let input = [("table", inbox.parent.oid.to_string())];
    let dependents: Vec<PartitionDependent> = session
        .read_catalog(sql_file!("catalog/partition_dependents"), &input)
        .await?;

    let mut findings = Vec::new();
    for dependent in dependents {
        if !target.keeps(&dependent.partition) || dependent.uses_day_column {
            let cause = format!(
                "{} depends on the partition {}",
                dependent.name, dependent.partition
            );
            findings.push(Finding::change(cause, CREATE_AGAIN));
        }
    }
    Ok(findings)
}

/// The differences from the expected table that can be known before any row moves.
pub(super) async fn check_differences(
    session: &mut Session,
    undo: &Undo,
    inbox: &Inbox,
    target: &Target<'_>,
) -> Result<Vec<Finding>> {
    let mut causes = Vec::new();
    for difference in target.known_differences() {
        causes.push(format!("after the undo, {difference}"));
    }
    for name in taken_names(session, inbox, target).await? {
        causes.push(format!(
            "the key {name} cannot get its original name back, because another table uses that name"
        ));
    }

    let mut findings = Vec::new();
    for cause in causes {
        findings.push(if undo.accepts_differences {
            Finding::warning(
                cause,
                "You have accepted this difference with --accept-differences",
            )
        } else {
            Finding::change(
                cause,
                "Resolve this difference first, or accept it with --accept-differences",
            )
        });
    }
    Ok(findings)
}

/// The names of the expected keys that something else has taken since the adoption.
async fn taken_names(
    session: &mut Session,
    inbox: &Inbox,
    target: &Target<'_>,
) -> Result<Vec<String>> {
    let keys = target.expected.table.of_kind(Kind::Key);
    let names: Vec<&String> = keys.map(|key| &key.name).collect();
    let query = sql!(
        "select array(
           select relname from pg_class left join pg_index on indexrelid = oid
           where relname = any (array[{names}]::name[]) and indrelid is distinct from {partition}
             and relnamespace = (select relnamespace from pg_class where oid = {inbox})
         )",
        names,
        partition = target.partition.oid,
        inbox = inbox.parent.oid,
    );
    session.fetch_value(&Role::Login, query).await
}

/// The defects that would make the undo fail, or that would harm a moved row.
pub(super) fn check_defects(undo: &Undo, inbox: &Inbox, moves: &Moves) -> Vec<Finding> {
    let has_moves = moves.rows > 0;
    let mut findings = Vec::new();
    for defect in &inbox.defects {
        match defect {
            Defect::AfterTriggers(triggers) if has_moves && !undo.accepts_moves => {
                findings.push(explain_after_triggers(triggers));
            }
            Defect::ForcedRowSecurity if has_moves => findings.push(explain_forced_security(inbox)),
            // These could drop or refuse a moved row.
            Defect::BeforeTriggers(_) | Defect::PartitionConstraints(_) if has_moves => {
                findings.push(explain_defect(defect));
            }
            Defect::MissingKey { .. }
            | Defect::OtherUniqueIndexes(_)
            | Defect::DefaultPartition(_)
            | Defect::OtherOwner { .. }
            | Defect::UnreadablePolicy => findings.push(explain_defect(defect)),
            // These are harmless if no row moves. `--accept-moves` accepts the `after` triggers.
            Defect::AfterTriggers(_)
            | Defect::ForcedRowSecurity
            | Defect::BeforeTriggers(_)
            | Defect::PartitionConstraints(_) => {}
            // The other defects end with the inbox, or the undo repairs them before it begins.
            _ => {}
        }
    }
    findings
}

/// The finding for a published inbox with rows that must move.
pub(super) fn check_publications(source: &Source) -> Option<Finding> {
    if source.publications.is_empty() {
        return None;
    }
    let names = format::list(&source.publications);
    Some(Finding::change(
        format!(
            "the publication {names} would send each moved row as a delete and an insert when \
             the undo moves all rows into one partition"
        ),
        "A PostgreSQL subscriber handles this correctly, but a change data capture tool may \
         mistake the insert for a new message. Remove the table from the publication, or accept \
         these events with --accept-moves",
    ))
}

/// The objects that would keep the undo from dropping the inbox's parent table, or would lose it.
pub(super) fn check_dependents(source: &Source) -> Vec<Finding> {
    let dependents = source.dependents.iter();
    dependents.filter_map(check_dependent).collect()
}

fn check_dependent(Dependent { kind, name }: &Dependent) -> Option<Finding> {
    let cause = match kind {
        DependentKind::IncomingForeignKey => format!("the foreign key {name} references the inbox"),
        DependentKind::View => format!("the view {name} depends on the inbox"),
        DependentKind::Rule | DependentKind::User => format!("{name} depends on the inbox"),
        DependentKind::PublicationException => return Some(refusals::publication_exception(name)),
        DependentKind::Subscription => return Some(refusals::subscription(name)),
        // The undo compares the labels, like all other parts of the table's definition.
        DependentKind::SecurityLabel => return None,
        // These prevent an adoption only.
        DependentKind::PartialConstraint
        | DependentKind::PartitionTrigger
        | DependentKind::UnqualifiedFunction
        | DependentKind::PartialPublication
        | DependentKind::ForbiddenReference => return None,
    };
    Some(Finding::change(cause, CREATE_AGAIN))
}

/// Returns a finding if the undo may not drop this partition, or would lose its messages.
fn check_partition_can_be_dropped(partition: &Partition, inboxd: &Command) -> Option<Finding> {
    let finding = |cause: &str, remedy: &str| {
        Finding::change(format!("the partition {} {cause}", partition.name), remedy)
    };
    match partition.stage {
        // In any stage, a hold stops the undo, and a partition that inboxd is removing does not.
        _ if partition.is_held() => Some(finding(
            "has a retention hold",
            &format!("Release the hold with {}", inboxd.release(&partition.name)),
        )),
        _ if partition.is_removing() => None,
        Stage::Detaching(_) | Stage::Detached(_) => Some(finding(
            "was detached by hand, so its messages would be lost: the undo takes rows only from \
             attached partitions",
            "Run `inboxd status` to see how to attach the partition again, or how to accept the \
             loss",
        )),
        Stage::Attached if partition.marker.is_none() => Some(finding(
            "lacks the comment that marks it as managed by inboxd, so the undo would not drop it",
            "With the comment `Managed by inboxd`, a run can remove the partition once it has \
             expired. If that is acceptable, give it that comment. Otherwise, if you accept that \
             its messages can be processed twice, detach it",
        )),
        Stage::Attached | Stage::Gone => None,
    }
}

fn explain_after_triggers(triggers: &[TableObject]) -> Finding {
    let names = refusals::list_names(triggers);
    Finding::change(
        format!(
            "the trigger {names} would fire for each moved row when the undo moves all rows \
             into one partition"
        ),
        "Drop the trigger and create it again after the undo, or let the trigger fire by adding \
         --accept-moves",
    )
}

fn explain_forced_security(inbox: &Inbox) -> Finding {
    let table = inbox.name();
    let stop = sql!("alter table {table} no force row level security", table);
    Finding::change(
        "forced row-level security would hide the rows that the undo must move",
        format!("Run `{stop}`, and force row-level security again after the undo"),
    )
}

fn explain_defect(defect: &Defect) -> Finding {
    Finding::change(
        defect.to_string(),
        "Run `inboxd status` to see how to fix this",
    )
}
