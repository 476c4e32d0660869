//! The description of each defect, such as a disabled trigger or a missing key. See [`describe`].
//!
//! A remedy that can remove data, or that lifts a restriction which a person may have set, says so
//! before its command. Every other remedy is a plain order.
//!
//! No remedy disables or drops an object that inboxd did not create. A tool such as pg_repack may
//! be using it to copy rows. The remedy names the object, and its owner decides.

#![deny(clippy::wildcard_enum_match_arm)]

use super::{Problem, ProblemKind as Kind, Status};
use crate::service::{
    format,
    inbox::{
        Defect, Identifier, Inbox, LaggingSequence, Likeness, LostAccess, MissingAccess, Policy,
        QualifiedName, TableObject,
    },
    inspect::{SubscriberRisk, UnusableTable},
    plan::Phase,
    postgres::{Sql, ddl::comments, remedy_sql},
    run::command::Command,
};

const IF_RETIRED: &str = "If this restriction is meant to keep all consumers off this server, for \
    example to retire it, change nothing.";
const IN_CONSUMER: &str = "Any logic that you still need belongs in the consumer";
const UNCONFIGURE: &str = "remove it from inboxd's configuration, restart the service";
const USE_NEWEST: &str = "Use the newest version of inboxd that has been used with this database.";
const NOT_MAINTAINED: &str =
    "inboxd does not maintain this table: it neither creates nor removes partitions.";
const LEFT_ALONE: &str = "inboxd leaves this table alone. If consumers use it, their inserts can \
    fail, and messages can be processed twice.";

/// How a defect ends.
enum Cure {
    /// A maintenance run repairs it in this phase. `plan/repair.rs` plans the step.
    Repair(Phase),
    /// An operator follows this remedy.
    Remedy(String),
}

/// Like [`describe`]. If the remedy is to adopt the table again, it states the former policy.
pub(crate) fn problem_with_former_policy(table: &UnusableTable, inboxd: &Command) -> Problem {
    let (mut problem, _) = describe(&table.defect, &table.name, inboxd);
    let needs_adoption = matches!(
        table.defect,
        Defect::NoTable
            | Defect::NotManaged
            | Defect::OtherPartitionKey(_)
            | Defect::TakenOverByCitus(_)
    );
    if needs_adoption
        && let Some(record) = &table.record
        && let Some(remedy) = &mut problem.remedy
    {
        *remedy += &format!(" {}", describe_former_policy(&table.name, &record.policy));
    }
    problem
}

/// States the settings that decide which rows are kept. Other roles can edit the copy of a policy,
/// so its condition, roles and schema are left out: an operator might paste them into a command.
fn describe_former_policy(inbox: &QualifiedName, policy: &Policy) -> String {
    let retention = policy
        .retention
        .map_or("unknown".into(), format::duration_argument);
    let keep_while = match policy.keep_while {
        Some(_) => "It also had a keep_while condition",
        None => "It had no keep_while condition",
    };
    format!(
        "The former policy of {inbox} is recorded as retention = {retention}, removal_delay = {} \
         and on_expiry = {}. {keep_while}.",
        format::duration_argument(policy.removal_delay),
        policy.on_expiry
    )
}

/// Describes each defect by its severity, its kind, its consequence and its cure. If a run repairs
/// the defect, the problem has no remedy yet, and comes with the phase of that repair.
pub(super) fn describe(
    defect: &Defect,
    inbox: &QualifiedName,
    inboxd: &Command,
) -> (Problem, Option<Phase>) {
    use Cure::{Remedy, Repair};

    let problem = |severity, kind, consequence: &str, cure| {
        let problem = Problem::new(kind, severity, defect).detail(consequence);
        match cure {
            Repair(phase) => (problem, Some(phase)),
            Remedy(remedy) => (problem.remedy(remedy), None),
        }
    };
    let failing = |kind, consequence: &str, cure| problem(Status::Failing, kind, consequence, cure);
    let warning = |kind, consequence: &str, cure| problem(Status::Warning, kind, consequence, cure);
    let inserts_fail = |kind, remedy| failing(kind, "Inserts fail.", Remedy(remedy));
    let unmaintained = |remedy| failing(Kind::UnusableTable, NOT_MAINTAINED, Remedy(remedy));
    let [init, run, adopt, dry_run, unmanage] =
        ["init", "run", "adopt", "adopt --dry-run", "unmanage"]
            .map(|command| inboxd.with(command).with_inbox(inbox));

    match defect {
        Defect::NoTable => inserts_fail(
            Kind::MissingTable,
            format!(
                "To create the table with the default columns, run {init}, with the same \
                 --partition-by and --consumer-roles as before. If it needs other columns, create \
                 it yourself, and adopt it. Both commands keep its former policy. Do not unmanage \
                 a table that may be restored: that drops the inbox's functions, which a dump of \
                 the table alone needs. If the table was dropped for good, {UNCONFIGURE}, and run \
                 {unmanage}."
            ),
        ),
        Defect::Renamed(renamed) => inserts_fail(
            Kind::MissingTable,
            format!(
                "Use the name {renamed} in inboxd's settings and in the consumers, or restore its \
                 old name. A new inbox named {inbox} would accept the messages in {renamed} again. \
                 If you want one nevertheless, first give up the name with {unmanage}."
            ),
        ),
        Defect::NotManaged | Defect::OtherPartitionKey(_) => unmaintained(format!(
            "Correct inboxd's settings, or run {dry_run} to check whether the table can be \
             converted into an inbox. If it was created anew, by hand or by a tool such as Citus's \
             alter_distributed_table, adopt it and restore its retention holds. If the table is \
             meant to be an ordinary table, {UNCONFIGURE}, and run {unmanage}."
        )),
        Defect::Lookalike(Likeness::FormerName(renamed)) => failing(
            Kind::UnusableTable,
            LEFT_ALONE,
            Remedy(format!(
                "If consumers use this table by mistake, rename it, and give its name back to \
                 {renamed}. If no consumer uses it, run {unmanage} to end this report. To make it \
                 an inbox of its own, begin with {dry_run}."
            )),
        ),
        Defect::Lookalike(likeness @ (Likeness::PresentDays | Likeness::Copy)) => {
            let remedy = format!(
                "If it is an archive or a copy that no consumer uses, run {unmanage}, which \
                 removes only inboxd's comments from it. If consumers use it, run {adopt}. It then \
                 becomes an inbox with the former policy, and its old partitions expire."
            );
            if *likeness == Likeness::Copy {
                warning(Kind::UnusableTable, LEFT_ALONE, Remedy(remedy))
            } else {
                failing(Kind::UnusableTable, LEFT_ALONE, Remedy(remedy))
            }
        }
        Defect::Unreadable(_) => unmaintained(
            "Revert the last migration of this table, and report the error as a bug in inboxd."
                .into(),
        ),
        Defect::NewerVersion => unmaintained(USE_NEWEST.into()),
        Defect::OldVersion { guard, policy } => unmaintained(format!(
            "Stop all processes of the old version, and run `{sql}`. Afterwards, run {run} to \
             reinstall the inbox's functions. The messages, the policy and the retention holds are \
             kept.",
            sql = remedy_sql::replace_old_state(inbox, guard.as_ref(), policy.as_ref())
        )),
        Defect::RenamedDayColumn(name) => inserts_fail(
            Kind::UnusableTable,
            sql_remedy([remedy_sql::rename_day_column(inbox, name)]),
        ),
        Defect::UnknownKey => unmaintained(
            "Restore the message key's columns and the trigger inboxd_key from a backup.".into(),
        ),
        Defect::TakenOverByCitus(foreign_keys) => failing(
            Kind::UnusableTable,
            "The guard trigger checks each insert for a duplicate in other partitions. Because it \
             does not work under Citus, the insert of a duplicate can fail with an error instead \
             of being skipped. In addition, inboxd does not maintain this table: it neither \
             creates nor removes partitions.",
            Remedy(advice_on_citus(foreign_keys, &adopt)),
        ),

        Defect::Guard(damage) if damage.can_double_messages() => failing(
            Kind::Guard,
            "This problem affects the guard trigger, which checks each insert for a duplicate in \
             other partitions. Inserts can fail, and messages can be processed twice.",
            Repair(Phase::RepairGuard),
        ),
        Defect::Guard(_) => failing(
            Kind::Guard,
            "This problem affects the guard trigger, which checks each insert for a duplicate in \
             other partitions. Inserts can fail.",
            Repair(Phase::RepairGuard),
        ),
        Defect::MissingChangeTrigger(_) => warning(
            Kind::ChangeTrigger,
            "The trigger inboxd_change is missing or was changed, so inboxd may not notice that a \
             partition is truncated.",
            Repair(Phase::Configure),
        ),
        Defect::MissingCtidCheck => warning(
            Kind::CtidCheck,
            "The trigger inboxd_update or inboxd_delete is missing or was changed. These triggers \
             reject updates and deletes that select rows by ctid alone, because a ctid is unique \
             only within one partition. Such a statement may now change unrelated rows in other \
             partitions.",
            Repair(Phase::Adjust),
        ),
        Defect::UnprotectedPartitions(days) => warning(
            Kind::RowSecurity,
            &format!(
                "The inbox's row-level security policies do not apply when a partition is queried \
                 directly. A role that may read {} directly can therefore see rows that the \
                 policies hide.",
                format::list(days)
            ),
            Repair(Phase::Adjust),
        ),
        Defect::WrongIdentity(tables) => warning(
            Kind::ReplicaIdentity,
            &format!(
                "The replica identity of {} is unsuitable for replicating updates and deletes. \
                 Duplicates can be affected too, because inboxd can move a duplicate's stored row \
                 to another partition, and PostgreSQL replicates that move as a delete and an \
                 insert. The wrong replica identity can therefore make the insert of a duplicate \
                 fail with an error, or can stop a logical replication subscriber.",
                format::list(tables)
            ),
            Repair(Phase::Adjust),
        ),
        // A run tries to restore the key too, but cannot if a message is stored twice.
        Defect::MissingKey {
            key,
            tables,
            invalid_key,
        } => failing(
            Kind::MissingKey,
            "Duplicates are detected by a conflict in the partition's unique index. Without the \
             index, messages that are delivered again can be processed twice.",
            Remedy(format!(
                "The following statements move all but one row of each message into a new table, \
                 which lists the messages that were processed twice. That table can stop a dump, a \
                 second attempt, or the subscriber of a publication that includes it. Stop the \
                 consumers first, and run `{sql}`. Drop the new table once you have reviewed it.",
                sql = remedy_sql::restore_keys(tables, key, invalid_key.as_deref())
            )),
        ),

        Defect::UnreadablePolicy => warning(
            Kind::Unreadable,
            "The policy (the retention period and other rules stored with the inbox) is damaged, \
             or was written by another version of inboxd. Until inboxd can read the policy, the \
             configured settings have no effect, and no partition is removed.",
            Remedy(format!(
                "{USE_NEWEST} If that does not help, correct the policy by hand. It is stored in \
                 the comment on the partition key column, in the line that begins with \"Managed \
                 by inboxd:\". Alternatively, delete that line, and the next maintenance run will \
                 restore the last known policy."
            )),
        ),
        Defect::OtherUniqueIndexes(indexes) => failing(
            Kind::ForeignIndex,
            "The insert of a new message fails or is skipped if a stored message has the same \
             values in the columns of the additional index.",
            Remedy(advice_on_foreign_objects(
                "index",
                indexes,
                "In an inbox, only the message key can be unique",
            )),
        ),
        Defect::BeforeTriggers(triggers) => failing(
            Kind::ForeignTrigger,
            "If the trigger skips a row, the insert reports no inserted row, as it does for a \
             duplicate. The consumer then treats that message as already processed. The trigger \
             also fires for duplicates.",
            Remedy(advice_on_triggers(triggers)),
        ),
        Defect::AfterTriggers(triggers) => warning(
            Kind::AfterTrigger,
            "When a message from an earlier day is delivered again, inboxd moves its stored row to \
             today's partition. Row-level triggers see this move as a delete and an insert. \
             Statement-level triggers see it as an update.",
            Remedy(advice_on_triggers(triggers)),
        ),
        Defect::Rules(rules) => failing(
            Kind::ForeignRule,
            "Inserts with `on conflict` fail, and other inserts can be lost.",
            Remedy(advice_on_foreign_objects("rule", rules, IN_CONSUMER)),
        ),
        Defect::PartitionConstraints(constraints) => failing(
            Kind::ForeignConstraint,
            "Inserts can fail by violating the constraint.",
            Remedy(advice_on_foreign_objects(
                "constraint",
                constraints,
                "If you need the constraint, define it on the inbox table instead of on a \
                 partition. However, no foreign key may reference the inbox",
            )),
        ),
        Defect::UnmarkedPartitions(partitions) => warning(
            Kind::Unmarked,
            "inboxd uses the comment to recognise its partitions and to store their state. Without \
             its \"Managed by inboxd\" comment, the partition will never be removed, and inboxd \
             cannot detect that it has been truncated.",
            Remedy(format!(
                "With inboxd's comment, a run can remove the partition. If it must stay, make sure \
                 that maintenance is paused, run the following statement, and only then put a \
                 retention hold on it. Otherwise just run the statement: `{sql}`.",
                sql = Sql::join(partitions.iter().map(comments::mark_sql), "; ")
            )),
        ),
        Defect::ExhaustedSequences(names) => failing(
            Kind::Sequence,
            "Inserts fail, because the next value does not fit the sequence or its column.",
            Remedy(format!(
                "Change the type of the sequence {} and of its column to bigint. If the sequence \
                 has a maximum or minimum of its own, widen that too.",
                format::list(names)
            )),
        ),
        Defect::LaggingSequence(sequence) => (
            Problem::lagging_sequence(defect)
                .remedy(format!("{}.", advice_on_sequence(inbox, sequence))),
            None,
        ),
        Defect::UnloggedPartitions(partitions) => failing(
            Kind::Unlogged,
            "The rows of an unlogged partition are lost in a crash or a failover.",
            Remedy(sql_remedy(partitions.iter().map(remedy_sql::set_logged))),
        ),
        Defect::ForcedRowSecurity => failing(
            Kind::RowSecurity,
            "The guard trigger, which detects duplicates, runs as the inbox's owner, and forced \
             row-level security applies to the owner too. The insert of a duplicate fails with an \
             error instead of being skipped.",
            Remedy(String::from(
                "Make consumers connect as a role that does not own the inbox. The row-level \
                 security policies then apply to the consumers without being forced, so you can \
                 stop forcing row-level security.",
            )),
        ),
        Defect::DefaultPartition(partition) => warning(
            Kind::DefaultPartition,
            "inboxd normally detaches an expired partition concurrently before removing it. \
             PostgreSQL cannot detach partitions concurrently while the table has a default \
             partition.",
            Remedy(format!(
                "Stop the consumers, detach the default partition {partition}, and start a \
                 maintenance run. Then insert its unexpired rows into the inbox again, or their \
                 duplicates will be accepted. If it holds only the processed backlog of a UUIDv7 \
                 inbox, you can drop it instead, as in docs/uuidv7.md. But if you raise the \
                 retention period afterwards, redeliveries of that backlog are accepted as new."
            )),
        ),
        Defect::IncomingForeignKeys(keys) => warning(
            Kind::ForeignKey,
            "inboxd removes no partition that a foreign key references, so the inbox keeps \
             growing. A key to the inbox table references all of its partitions. For each removal, \
             PostgreSQL would read the referencing table, and block that table's writers \
             meanwhile. Unless the inbox is partitioned by UUIDv7 ids, a duplicate also moves its \
             stored row, which then fails or triggers the key's action, such as `on delete \
             cascade`.",
            Remedy(advice_on_foreign_objects(
                "foreign key",
                keys,
                "The rows of an inbox expire, so keep the data that you reference in another table",
            )),
        ),
        Defect::OtherOwner {
            owner,
            relations,
            functions,
        } => failing(
            Kind::OtherOwner,
            "Inserts and maintenance runs can fail.",
            Remedy(sql_remedy(remedy_sql::restore_owner(
                owner, relations, functions,
            ))),
        ),
        Defect::NoAccess(lost) => {
            let consequence = match &lost.last_member_of {
                Some(group) => &format!(
                    "No member of the consumer role {group} works any more, not counting the \
                     inbox's owner and its members. The last member that worked was {}.",
                    lost.role
                ),
                None => {
                    "Inserts fail. If the role belongs to a consumer that no longer exists, remove \
                     the role from the setting consumer_roles."
                }
            };
            let remedy = remedy_for_access(lost, inbox);
            failing(Kind::Access, consequence, Remedy(remedy))
        }
        Defect::ClosedDatabase {
            name,
            is_disallowed,
            is_limit_zero,
        } => failing(
            Kind::ClosedDatabase,
            "Consumers cannot connect.",
            Remedy(format!(
                "{IF_RETIRED} Otherwise run `{}`.",
                remedy_sql::open_database(name, *is_disallowed, *is_limit_zero)
            )),
        ),
        Defect::HarmfulSetting {
            setting,
            guessed_login,
        } => {
            let sql = remedy_sql::reset_setting(setting).to_string();
            let remedy = match guessed_login {
                Some(role) => remedy_for_guessed_login(role, &sql, ""),
                None => {
                    format!("{IF_RETIRED} Otherwise run `{sql}`, and make the consumers reconnect.")
                }
            };
            let consequence = format!(
                "New sessions start with the setting {} = {}.",
                setting.name, setting.value
            );
            failing(Kind::Setting, &consequence, Remedy(remedy))
        }
    }
}

/// Warns of the copies that `create table … (like … including all)` makes. They share one problem
/// with one remedy, because an application may make a copy for each of its tenants.
pub(super) fn keyless_copies_problem(
    copies: &[QualifiedName],
    inboxd: &Command,
) -> Option<Problem> {
    let first = copies.first()?;
    let summary = "the table is a copy of an inbox, and its message key is not unique";
    let problem = Problem::warning(Kind::UnusableTable, summary)
        .detail(format!(
            "Duplicates are accepted in {}. A copy has the inbox's default for inbox_day, but \
             neither its guard trigger nor the unique keys of its partitions.",
            format::list(copies)
        ))
        .remedy(format!(
            "If consumers use {first}, add a unique key on its message key, without inbox_day. If \
             it is partitioned by inbox_day, rename it instead, create an inbox with {}, and \
             insert the rows there. For a copy that no consumer uses, end this warning with `{}`.",
            inboxd.with("init").with_inbox(first),
            remedy_sql::drop_day_default(first)
        ));
    Some(problem.concerning(copies.to_vec()))
}

/// Returns the way back from a table that Citus manages. Citus copies the rows into a new table,
/// which lacks inboxd's comments, and so must be adopted.
fn advice_on_citus(foreign_keys: &[TableObject], adopt: &Command) -> String {
    let names: Vec<&Identifier> = foreign_keys.iter().map(|key| &key.name).collect();
    let first_step = if names.is_empty() {
        "Convert the table back to an ordinary table with the Citus function undistribute_table"
            .into()
    } else {
        format!(
            "If the inbox has a foreign key to a Citus table, such as a reference table, Citus \
             starts to manage the inbox too. Drop the foreign key {}",
            format::list(&names)
        )
    };
    format!(
        "{first_step}. Then run {adopt} with the settings that the inbox had before, such as its \
         retention period."
    )
}

fn remedy_for_access(lost: &LostAccess, inbox: &QualifiedName) -> String {
    let LostAccess { role, missing, .. } = lost;
    let sql = remedy_sql::grant_missing_access(lost, inbox).to_string();
    if lost.last_member_of.is_some() {
        let or_forget = ", or empty it and set it again, so that inboxd forgets this member";
        return remedy_for_guessed_login(role, &sql, or_forget);
    }

    // A missing policy alone is no sign of a retired server.
    let mut conditions = Vec::new();
    if *missing != [MissingAccess::InsertPolicy] {
        conditions.push(IF_RETIRED);
    }
    if missing.contains(&MissingAccess::InsertPolicy) {
        conditions.push(
            "The following policy accepts every row. If the role had a stricter policy, restore \
             that instead.",
        );
    }

    let mut steps = Vec::new();
    if !sql.is_empty() {
        steps.push(format!("run `{sql}`"));
    }
    for access in missing {
        if let MissingAccess::Existence = access {
            steps.push(format!(
                "restore the role {role}, which was dropped or renamed"
            ));
        } else if let MissingAccess::ExemptionFrom(policy) = access {
            steps.push(format!(
                "ask the owner of the row-level security policy {policy} to correct it, because \
                 it rejects every row that the role {role} inserts"
            ));
        }
    }
    format!(
        "{} Otherwise {}.",
        conditions.join(" "),
        steps.join(", and ")
    )
}

/// Returns the remedy for a login that `consumer_roles` does not list. That login may be a person,
/// who was restricted on purpose.
fn remedy_for_guessed_login(role: &Identifier, sql: &str, or_forget: &str) -> String {
    let cure = match sql {
        "" => "restore it, because it was dropped or renamed".into(),
        _ => format!("run `{sql}`, and make that consumer reconnect"),
    };
    format!(
        "{IF_RETIRED} Otherwise, if the role {role} belongs to a consumer, {cure}. If it is not a \
         consumer's role, set consumer_roles to the consumers' own roles{or_forget}."
    )
}

fn advice_on_triggers(triggers: &[TableObject]) -> String {
    let hint = format!(
        "{IN_CONSUMER}. A trigger that is only for updates can stay if it lists your own columns \
         after UPDATE OF"
    );
    advice_on_foreign_objects("trigger", triggers, &hint)
}

/// Returns the advice for objects that inboxd did not create. `noun` is their kind, such as
/// `index`. `hint` becomes the last sentence, and has no full stop.
fn advice_on_foreign_objects(noun: &str, objects: &[TableObject], hint: &str) -> String {
    let names: Vec<String> = objects
        .iter()
        .map(|object| format!("{} on {}", object.name, object.table))
        .collect();
    format!(
        "Find out who created the {noun} {}. If a tool such as pg_repack is using the {noun}, let \
         the tool finish. Otherwise ask the {noun}'s owner to remove it. {hint}.",
        format::list(&names)
    )
}

pub(super) fn accepted_duplicate_problem(inbox: &Inbox, inboxd: &Command) -> Problem {
    let name = inbox.name();
    let repair = inboxd.with("repair").with_inbox(name);
    let first_step = match inbox.guard {
        Some(_) => format!(
            "Run {repair}, but not during a pause that protects a logical replication. If a repair \
             has not helped, an index"
        ),
        None => "An index".into(),
    };
    Problem::accepted_duplicate().remedy(format!(
        "{first_step} is probably damaged, for example by a change of the collation. Stop the \
         consumers, and run `reindex table {name}` until it succeeds, even if this problem ends \
         earlier. See \"Damaged indexes\" in docs/troubleshooting.md."
    ))
}

pub(super) fn unfinished_undo_problem(inbox: &Inbox, inboxd: &Command) -> Problem {
    let undo = inboxd.with("adopt --undo").with_inbox(inbox.name());
    let cancel = undo.with("--cancel");
    Problem::warning(
        Kind::UnfinishedUndo,
        "the conversion back to an ordinary table is not complete",
    )
    .detail(
        "Each message is still processed once, but no messages expire, and inserts can be slower.",
    )
    .remedy(format!(
        "If the conversion is no longer running, complete it with {undo}, or return to daily \
         partitions with {cancel}."
    ))
}

pub(super) fn publication_problem(
    inbox: &Inbox,
    name: &Identifier,
    risk: SubscriberRisk,
    inboxd: &Command,
) -> Problem {
    let summary = format!("a subscriber cannot follow the publication {name}");
    let acknowledge = inboxd
        .with("acknowledge --publication")
        .with(format::shell_word(&name.0))
        .with_inbox(inbox.name());

    Problem::warning(Kind::Publication, summary)
        .detail(format!(
            "{risk}. While a subscriber is stopped, its replication slot retains WAL on this \
             server."
        ))
        .remedy(format!(
            "If this publication serves a move to another server, leave it, and keep maintenance \
             paused until the move has ended. Otherwise give subscribers a publication that lists \
             whole tables rather than partitions, publishes deletes, and has the option \
             publish_via_partition_root. The steps are in docs/replication.md. Debezium needs \
             these steps too, or it can stop sending the inbox's events without reporting an \
             error. You can dismiss this warning with {acknowledge}, but do so only if every \
             reader of the publication ignores the inbox and skips unknown tables."
        ))
}

pub(super) fn wider_index_problem(inbox: &Inbox, name: &Identifier, inboxd: &Command) -> Problem {
    let undo = inboxd.with("adopt --undo").with_inbox(inbox.name());
    let acknowledge = inboxd
        .with("acknowledge --index")
        .with(format::shell_word(&name.0))
        .with_inbox(inbox.name());

    Problem::warning(
        Kind::ForeignIndex,
        "a new unique index has not changed the message key",
    )
    .detail(format!(
        "The message key is still {}. A message with a stored key is skipped as a duplicate, \
             even if it differs in another column of the index {name}.",
        inbox.key
    ))
    .remedy(format!(
        "To change the message key, remove the index {name}, convert the inbox back with \
             {undo}, replace the table's unique key, and adopt the table again with the new key. \
             If the key is meant to stay, dismiss this warning with {acknowledge}."
    ))
}

/// Formats the sentence of a remedy that asks the operator to run these statements.
pub(super) fn sql_remedy(statements: impl IntoIterator<Item = Sql>) -> String {
    format!("Run `{}`.", Sql::join(statements, "; "))
}

/// The two remedies for a sequence that is behind its ids. Only the operator knows which applies.
pub(crate) fn advice_on_sequence(table: &QualifiedName, sequence: &LaggingSequence) -> String {
    let side_effect = if sequence.is_identity {
        ". That also drops the sequence, so first give an application that calls it another one, \
         which continues at the same value"
    } else {
        ""
    };
    format!(
        "If new rows get the sequence's values, run `{}`. Sessions that have cached values of \
         the sequence must reconnect. If your application makes every id itself, as it does with \
         hi/lo, leave the sequence's value alone and run `{}`{side_effect}",
        remedy_sql::advance_sequence(table, sequence),
        remedy_sql::stop_using_sequence(table, sequence)
    )
}
