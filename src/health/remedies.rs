//! The consequence and the remedy of each defect, such as a disabled trigger or a missing key.
//!
//! No remedy disables or drops an object that is not ours. A tool such as pg_repack may be using it
//! to carry messages over. The remedy names the object, and leaves the decision to its owner.

use std::collections::BTreeSet;

use super::{Problem, ProblemKind as Kind};
use crate::{
    format,
    inbox::{Identifier, MARKER, QualifiedName},
    inspect::{Defect, GuardDefect, Inbox, Key, MissingAccess, SessionSetting, TableObject},
    postgres::{Sql, key_sql, sql},
};

const DOUBLED: &str = "Messages that are delivered again can be processed twice.";
const FAIL: &str = "Inserts fail.";
const IN_CONSUMER: &str = "Its work belongs in the consumer";
const USE_NEWEST: &str = "Use the newest inboxd that has worked on this database.";
const LEFT_ALONE: &str = "inboxd leaves the table alone.";

pub(super) fn explain(defect: &Defect, inbox: &QualifiedName) -> Problem {
    let failing = |kind| Problem::failing(kind, defect);
    let flag = format::inbox_flag(inbox);
    match defect {
        Defect::NoTable => failing(Kind::MissingTable).detail(FAIL).remedy(format!(
            "Run `inboxd init {flag}`. If the table was renamed, give it its old name again or \
             change the settings. If it is gone for good, run `inboxd unmanage {flag}`."
        )),
        Defect::NotManaged | Defect::OtherPartitionKey(_) => failing(Kind::UnusableTable)
            .detail(LEFT_ALONE)
            .remedy(format!(
                "Correct the settings, or see `inboxd adopt --dry-run {flag}`. If it is meant to \
                 be an ordinary table, run `inboxd unmanage {flag}`."
            )),
        Defect::UnknownKey => failing(Kind::UnusableTable)
            .detail(LEFT_ALONE)
            .remedy("Restore the columns and the trigger inboxd_key from a backup."),
        Defect::NewerVersion => failing(Kind::UnusableTable)
            .detail(LEFT_ALONE)
            .remedy(USE_NEWEST),
        Defect::UnreadablePolicy => Problem::warning(Kind::Unreadable, defect)
            .detail(
                "It is damaged, or a newer inboxd has stored it. It is left as it is, settings \
                 have no effect, and no day is removed.",
            )
            .remedy(format!(
                "{USE_NEWEST} If that does not help, correct inboxd's line in the comment of the \
                 partition column, or delete the line to get the last known policy back."
            )),
        Defect::RenamedDayColumn(name) => {
            failing(Kind::UnusableTable)
                .detail(FAIL)
                .remedy(run_sql([sql!(
                    "alter table {inbox} rename {name} to inbox_day",
                    inbox,
                    name
                )]))
        }
        Defect::Guard(GuardDefect::Outdated) => Problem::warning(Kind::Guard, defect)
            .detail("Messages are processed once, but no further day is opened or closed."),
        Defect::Guard(damage) if damage.can_double_messages() => {
            failing(Kind::Guard).detail("Inserts can fail, and messages can be processed twice.")
        }
        Defect::Guard(_) => failing(Kind::Guard).detail("Inserts can fail."),
        Defect::MissingChangeTrigger(_) => Problem::warning(Kind::ChangeTrigger, defect)
            .detail("The trigger inboxd_change is missing or was changed."),
        Defect::MissingCtidCheck => Problem::warning(Kind::CtidCheck, defect)
            .detail("The triggers inboxd_update and inboxd_delete are missing or were changed."),
        Defect::UnprotectedDays(days) => {
            Problem::warning(Kind::RowSecurity, defect).detail(format!(
                "A role that may read {} directly sees the rows that the policies hide.",
                format::list(days)
            ))
        }
        Defect::WrongIdentity(tables) => {
            Problem::warning(Kind::ReplicaIdentity, defect).detail(format!(
                "The replica identity of {} can make a duplicate fail, or stop a subscriber.",
                format::list(tables)
            ))
        }
        Defect::MissingKey { key, tables } => failing(Kind::MissingKey).detail(DOUBLED).remedy(
            run_sql(tables.iter().map(|table| add_key(table, key)))
                + " This keeps one row of each message, and blocks inserts while it works.",
        ),
        Defect::NarrowedKey(keys) => failing(Kind::MissingKey)
            .detail(
                "Messages with the same id are skipped, although the rest of their key differs.",
            )
            .remedy(run_sql(keys.iter().map(|TableObject { table, name }| {
                sql!("alter table {table} drop constraint {name}", table, name)
            }))),
        Defect::OtherUniqueIndexes(indexes) => failing(Kind::ForeignIndex)
            .detail("A new message fails or is skipped if it has the same values there.")
            .remedy(ask_owner(
                "index",
                indexes,
                "An inbox can only have its key unique",
            )),
        Defect::BeforeTriggers(triggers) => failing(Kind::ForeignTrigger)
            .detail("A message that it drops counts as processed. It also fires for duplicates.")
            .remedy(ask_owner("trigger", triggers, IN_CONSUMER)),
        Defect::AfterTriggers(triggers) => Problem::warning(Kind::AfterTrigger, defect)
            .detail(
                "The row of an earlier day's duplicate moves to today. Row triggers see a delete \
                 and an insert, and statement triggers an update.",
            )
            .remedy(ask_owner("trigger", triggers, IN_CONSUMER)),
        Defect::Rules(rules) => failing(Kind::ForeignRule)
            .detail("Inserts with `on conflict` fail, and others can be lost.")
            .remedy(ask_owner("rule", rules, IN_CONSUMER)),
        Defect::DayConstraints(constraints) => failing(Kind::ForeignConstraint)
            .detail("Inserts can fail.")
            .remedy(ask_owner(
                "constraint",
                constraints,
                "It belongs on the inbox itself",
            )),
        Defect::UnmarkedDays(days) => Problem::warning(Kind::Unmarked, defect)
            .detail(
                "The day is never removed, its holds are lost, and a truncation is not noticed.",
            )
            .remedy(run_sql(days.iter().map(mark))),
        Defect::ExhaustedSequences(names) => failing(Kind::Sequence).detail(FAIL).remedy(format!(
            "Change {} and its column to bigint.",
            format::list(names)
        )),
        Defect::UnloggedDays(days) => failing(Kind::Unlogged)
            .detail("Its messages are lost in a crash or a failover.")
            .remedy(run_sql(
                days.iter()
                    .map(|day| sql!("alter table {day} set logged", day)),
            )),
        Defect::ForcedRowSecurity => failing(Kind::RowSecurity)
            .detail("The insert of a duplicate fails.")
            .remedy(
                "Let consumers connect as a role that does not own the inbox. The policies then \
                 hold for them without being forced, and you can stop forcing them.",
            ),
        Defect::DefaultPartition(partition) => Problem::warning(Kind::DefaultPartition, defect)
            .detail("PostgreSQL cannot detach partitions concurrently while it exists.")
            .remedy(format!("Move its rows elsewhere, and detach {partition}.")),
        Defect::OtherOwner {
            owner,
            relations,
            functions,
        } => failing(Kind::OtherOwner)
            .detail("Inserts and runs can fail.")
            .remedy(run_sql(hand_over(owner, relations, functions))),
        Defect::NoAccess(lacks) => failing(Kind::Access)
            .detail("Inserts fail. If a consumer is gone for good, take it out of consumer_roles.")
            .remedy(
                Vec::from_iter(lacks.iter().map(|(role, lack)| grant(role, lack, inbox)))
                    .join("\n"),
            ),
        Defect::ClosedDatabase(name) => failing(Kind::ClosedDatabase)
            .detail("Consumers cannot connect.")
            .remedy(run_sql([sql!(
                "alter database {name} allow_connections true connection limit -1",
                name
            )])),
        Defect::TriggersOff(setting) => failing(Kind::TriggersOff)
            .detail(DOUBLED)
            .remedy(reset(setting)),
        Defect::HarmfulSetting(setting) => failing(Kind::Setting)
            .detail(format!(
                "New sessions have {} = {}.",
                setting.name, setting.value
            ))
            .remedy(reset(setting)),
    }
}

fn add_key(table: &QualifiedName, key: &Key) -> Sql {
    sql!(
        "delete from {table} where (tableoid, ctid) in (select tableoid, ctid from (\
         select tableoid, ctid, row_number() over (partition by {columns} order by ctid) as n \
         from {table} where row({columns}) is not null) as copies where n > 1); \
         alter table {table} {add}",
        table,
        columns = key.names(),
        add = key_sql::constraint(key),
    )
}

fn ask_owner(noun: &str, objects: &[TableObject], advice: &str) -> String {
    let names = objects
        .iter()
        .map(|one| format!("{} on {}", one.name, one.table));
    format!(
        "Find out who has made the {noun} {}. If a tool such as pg_repack is at work, let it \
         finish. Otherwise ask its owner to remove it. {advice}.",
        format::list(&Vec::from_iter(names))
    )
}

pub(super) fn of_publications(inbox: &Inbox) -> Vec<Problem> {
    let problem =
        |(name, risk): (&Identifier, _)| {
            let summary = format!("a subscriber cannot follow the publication {name}");
            Problem::warning(Kind::Publication, summary)
            .detail(format!("{risk}. While it is stopped, its slot keeps WAL on this server."))
            .remedy(format!(
                "Give subscribers a publication that lists whole tables, includes deletes, and has \
                 the option publish_via_partition_root. The steps are in docs/replication.md. \
                 If all readers cope, as change data capture does with new tables, run \
                 `inboxd acknowledge --publication {} {}`.",
                format::shell_word(&name.0),
                format::inbox_flag(inbox.name())
            ))
        };
    inbox
        .risky_publications()
        .into_iter()
        .map(problem)
        .collect()
}

/// A run does not do this, because it acts as the owner, who cannot take another role's objects.
fn hand_over(
    owner: &Identifier,
    relations: &[QualifiedName],
    functions: &[QualifiedName],
) -> Vec<Sql> {
    let names = relations.iter().chain(functions);
    let schemas = BTreeSet::from_iter(names.map(|name| Identifier(name.schema.clone())));
    let table = |name| sql!("alter table {name} owner to {owner}", name, owner);
    let function = |name| sql!("alter function {name}() owner to {owner}", name, owner);
    let mut statements = vec![sql!(
        "grant usage, create on schema {schemas} to {owner}",
        schemas,
        owner
    )];
    statements.extend(relations.iter().map(table));
    statements.extend(functions.iter().map(function));
    statements
}

fn grant(role: &Identifier, lack: &MissingAccess, inbox: &QualifiedName) -> String {
    let new_policy = Identifier(format!("inbox_for_{}", role.0));
    let (template, name) = match lack {
        MissingAccess::Existence => {
            return format!("The role {role} was dropped or renamed: restore it.");
        }
        MissingAccess::Sequence(name) => {
            return run_sql([sql!("grant usage on {name} to {role}", name, role)]);
        }
        MissingAccess::Login => (
            "alter role {role} login connection limit -1 valid until 'infinity'",
            None,
        ),
        MissingAccess::Membership(group) => (
            "alter role {role} inherit; grant {name} to {role}",
            Some(group),
        ),
        MissingAccess::Connect(database) => {
            ("grant connect on database {name} to {role}", Some(database))
        }
        MissingAccess::Usage(schema) => ("grant usage on schema {name} to {role}", Some(schema)),
        MissingAccess::InsertAndSelect => ("grant insert, select on {inbox} to {role}", None),
        MissingAccess::OwnersPrivileges => ("grant all on {inbox} to {role}", None),
        MissingAccess::InsertPolicy => (
            "create policy {name} on {inbox} for insert to {role} with check (true)",
            Some(&new_policy),
        ),
        MissingAccess::ExemptionFrom(policy) => {
            return format!(
                "The policy {policy} refuses every row of {role}: ask its owner to correct it."
            );
        }
    };
    run_sql([sql!(template, role, inbox, name)])
}

fn reset(setting: &SessionSetting) -> String {
    let (name, role, database) = (&setting.name, &setting.role, &setting.database);
    if setting.is_server_wide {
        return format!(
            "Run `alter system reset {name}` and `select pg_reload_conf()`. If the setting stays, \
             remove it from postgresql.conf or from the server's command line."
        );
    }
    let scope = match (role, database) {
        (Some(_), Some(_)) => "role {role} in database {database}",
        (Some(_), None) => "role {role}",
        (None, Some(_)) => "database {database}",
        (None, None) => "role all",
    };
    let scope = sql!(scope, role, database);
    // The operator's own session may be read-only too.
    run_sql([sql!(
        "begin read write; alter {scope} reset {name}; commit",
        scope,
        name
    )]) + " Then let the consumers connect again."
}

pub(super) fn mark(day: &QualifiedName) -> Sql {
    sql!("comment on table {day} is {MARKER}", day, MARKER)
}

/// A remedy that consists of statements.
pub(super) fn run_sql(statements: impl IntoIterator<Item = Sql>) -> String {
    format!("Run `{}`.", Sql::join(statements, "; "))
}
