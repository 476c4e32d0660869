//! The consequence and the remedy of each defect, such as a disabled trigger or a missing key.

use std::collections::BTreeSet;

use super::{Problem, ProblemKind as Kind};
use crate::{
    format,
    inbox::{Defect, Identifier, ObjectNames, QualifiedName},
    postgres::{Sql, sql},
};

const DOUBLED: &str = "Messages that are delivered again can be processed twice.";
const LEFT_ALONE: &str = "inboxd leaves the table alone.";

pub(super) fn explain(defect: &Defect, inbox: &QualifiedName) -> Problem {
    let failing = |kind| Problem::failing(kind, defect);
    let flag = flag(inbox);
    match defect {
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
        Defect::UnknownKey => failing(Kind::Misfit)
            .detail(LEFT_ALONE)
            .remedy("Restore the columns and the trigger inboxd_key from a backup."),
        Defect::OldVersion => failing(Kind::Misfit)
            .detail("It gets no more days. Inserts fail when its partitions run out.")
            .remedy(format!(
                "Run `inboxd adopt {flag}` with its retention. No message is lost."
            )),
        Defect::MissingKey { key, partitions } => {
            let add = |day| {
                sql!(
                    "alter table {day} add unique ({key}), replica identity full",
                    day,
                    key
                )
            };
            failing(Kind::MissingKey)
                .detail(DOUBLED)
                .remedy(run(partitions.iter().map(add)))
        }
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
            guard_prefix,
        } => {
            let schemas = BTreeSet::from_iter(
                relations
                    .iter()
                    .chain(guard_prefix)
                    .map(|name| Identifier(name.schema.clone())),
            );
            let mut statements = vec![sql!(
                "grant usage, create on schema {schemas} to {owner}",
                schemas,
                owner
            )];
            statements.extend(
                relations
                    .iter()
                    .map(|table| sql!("alter table {table} owner to {owner}", table, owner)),
            );
            let functions = guard_prefix
                .iter()
                .cloned()
                .flat_map(|prefix| ObjectNames { prefix }.functions());
            statements.extend(
                functions.map(|name| sql!("alter function {name}() owner to {owner}", name, owner)),
            );
            failing(Kind::OtherOwner)
                .detail("Inserts and runs can fail.")
                .remedy(run(statements))
        }
    }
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
