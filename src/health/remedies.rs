//! The consequence and the remedy of each defect, such as a disabled trigger or a missing key.

use chrono::{DateTime, TimeDelta, Utc};
use uuid::Uuid;

use super::{Problem, ProblemKind as Kind};
use crate::{
    format,
    inbox::{Defect, QualifiedName},
    postgres::{Sql, sql},
};

const DOUBLED: &str = "Messages that are delivered again can be processed twice.";
const LEFT_ALONE: &str = "inboxd leaves the table alone.";

/// `None` if the defect only matters once a step fails because of it.
pub(super) fn explain(
    defect: &Defect,
    inbox: &QualifiedName,
    now: DateTime<Utc>,
) -> Option<Problem> {
    let failing = |kind| Problem::failing(kind, defect);
    let flag = flag(inbox);
    Some(match defect {
        Defect::NoTable => failing(Kind::MissingTable)
            .detail("Inserts fail.")
            .remedy(format!(
                "Run `inboxd init {flag}`. If the table was renamed, give it its old name again or \
             change the settings. If it is gone for good, run `inboxd unmanage {flag}`."
            )),
        Defect::NotManaged | Defect::OtherPartitionKey(_) => {
            failing(Kind::Misfit).detail(LEFT_ALONE).remedy(format!(
                "Correct the settings, or see `inboxd adopt --dry-run {flag}`."
            ))
        }
        Defect::MissingColumn { .. } => failing(Kind::Misfit)
            .detail(LEFT_ALONE)
            .remedy("Restore the column."),
        Defect::InterruptedAdoption { deadline } => {
            let is_near = *deadline - now < TimeDelta::hours(12);
            let problem = if is_near {
                failing(Kind::Adoption)
            } else {
                Problem::warning(Kind::Adoption, defect)
            };
            problem
                .detail(format!("Inserts fail from {} on.", format::date(*deadline)))
                .remedy(format!(
                    "Run `inboxd adopt {flag}`, or `inboxd adopt --abandon {flag}`."
                ))
        }
        Defect::RequiredColumn(_) => return None,
        Defect::MissingKey(partitions) => failing(Kind::MissingKey)
            .detail(DOUBLED)
            .remedy(run(partitions.iter().map(restore_key))),
        Defect::MissingGuard => failing(Kind::MissingGuard)
            .detail(DOUBLED)
            .remedy("Run `inboxd init`."),
        Defect::OtherUniqueIndexes(indexes) => failing(Kind::ForeignIndex)
            .detail("`on conflict do nothing` skips a new message that has the same values there.")
            .remedy(format!(
                "Replace {} with an index that is not unique.",
                format::list(indexes)
            )),
        Defect::InsertTriggers(triggers) => failing(Kind::ForeignTrigger)
            .detail("A message that the trigger drops counts as processed.")
            .remedy(format!(
                "Make {} an `after insert` trigger.",
                format::list(triggers)
            )),
        Defect::ForcedRowSecurity => {
            failing(Kind::RowSecurity).detail(DOUBLED).remedy(run([sql!(
                "alter table {inbox} no force row level security",
                inbox
            )]))
        }
        Defect::DefaultPartition(partition) => Problem::warning(Kind::DefaultPartition, defect)
            .detail("PostgreSQL cannot detach partitions concurrently while it exists.")
            .remedy(format!("Move its rows elsewhere, and detach {partition}.")),
        Defect::OtherOwner {
            owner,
            relations,
            function,
        } => {
            let tables = relations
                .iter()
                .map(|table| sql!("alter table {table} owner to {owner}", table, owner));
            let function = function
                .iter()
                .map(|name| sql!("alter function {name}() owner to {owner}", name, owner));
            failing(Kind::OtherOwner)
                .detail("Inserts and runs can fail.")
                .remedy(run(tables.chain(function)))
        }
    })
}

/// Without the key, each duplicate has become another row with the max UUID.
fn restore_key(table: &QualifiedName) -> Sql {
    sql!(
        "begin; lock table {table}; delete from {table} where message_id = {own}; \
         alter table {table} add primary key (message_id); commit",
        table,
        own = Uuid::max(),
    )
}

/// A remedy that consists of statements.
pub(super) fn run(statements: impl IntoIterator<Item = Sql>) -> String {
    format!("Run `{}`.", Sql::join(statements, "; "))
}

/// `--inbox public.inbox`, as a shell takes it.
pub(super) fn flag(inbox: &QualifiedName) -> String {
    match inbox.to_string() {
        name if name.contains(['"', '$']) => format!("--inbox '{}'", name.replace('\'', r"'\''")),
        name => format!("--inbox {name}"),
    }
}
