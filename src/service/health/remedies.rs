//! The consequence and the remedy of each defect, such as a disabled trigger or a missing key.
//!
//! No remedy disables or drops an object that inboxd did not create. A tool such as pg_repack may
//! be using it to copy rows. The remedy names the object, and its owner decides.

use super::{Problem, ProblemKind as Kind};
use crate::service::{
    format,
    inbox::{Identifier, QualifiedName},
    inspect::{Defect, Inbox, MissingAccess, SessionSetting, SubscriberRisk, TableObject},
    postgres::{Sql, remedy_sql},
};

const DOUBLED: &str = "Messages that are delivered again can be processed twice.";
const FAIL: &str = "Inserts fail.";
const CAN_FAIL: &str = "Inserts can fail.";
const IN_CONSUMER: &str = "Move its logic into the consumer";
const USE_NEWEST: &str = "Use the newest inboxd that has worked on this database.";
const LEFT_ALONE: &str = "inboxd does not maintain this table.";

pub(super) fn explain(defect: &Defect, inbox: &QualifiedName) -> Problem {
    let failing = |kind, effect: &str| Problem::failing(kind, defect).detail(effect);
    let warning = |kind, effect: &str| Problem::warning(kind, defect).detail(effect);
    let flag = format::inbox_flag(inbox);
    let mut problem = match defect {
        Defect::NoTable => failing(Kind::MissingTable, FAIL).remedy(format!(
            "Run `inboxd init {flag}`. If the table was renamed, give it its old name again or \
             change the settings. If it is gone for good, run `inboxd unmanage {flag}`."
        )),
        Defect::NotManaged | Defect::OtherPartitionKey(_) => {
            failing(Kind::UnusableTable, LEFT_ALONE).remedy(format!(
                "Correct the settings, or see `inboxd adopt --dry-run {flag}`. If it is meant to \
             be an ordinary table, run `inboxd unmanage {flag}`."
            ))
        }
        Defect::UnknownKey => failing(Kind::UnusableTable, LEFT_ALONE)
            .remedy("Restore the columns and the trigger inboxd_key from a backup."),
        Defect::NewerVersion => failing(Kind::UnusableTable, LEFT_ALONE).remedy(USE_NEWEST),
        Defect::RenamedDayColumn(_) => failing(Kind::UnusableTable, FAIL),
        Defect::UnreadablePolicy => warning(
            Kind::Unreadable,
            "The policy is damaged, or is from another version of inboxd. Until it is readable, \
             settings have no effect, and no day is removed.",
        )
        .remedy(format!(
            "{USE_NEWEST} If that does not help, correct inboxd's line in the comment of the \
             partition column, or delete the line to get the last known policy back."
        )),
        Defect::Guard(defect) if defect.can_double_messages() => failing(
            Kind::Guard,
            "Inserts can fail, and messages can be processed twice.",
        ),
        Defect::Guard(_) => failing(Kind::Guard, CAN_FAIL),
        Defect::MissingChangeTrigger(_) => warning(
            Kind::ChangeTrigger,
            "The trigger inboxd_change is missing or was changed.",
        ),
        Defect::MissingCtidCheck => warning(
            Kind::CtidCheck,
            "The trigger inboxd_update or inboxd_delete is missing or was changed.",
        ),
        Defect::UnprotectedDays(days) => warning(Kind::RowSecurity, "").detail(format!(
            "A role that may read {} directly sees the rows that the policies hide.",
            format::list(days)
        )),
        Defect::WrongIdentity(tables) => warning(Kind::ReplicaIdentity, "").detail(format!(
            "The replica identity of {} can make a duplicate fail, or stop a subscriber.",
            format::list(tables)
        )),
        Defect::MissingKey { .. } => failing(Kind::MissingKey, DOUBLED)
            .remedy("This keeps one row of each message, and blocks inserts while it runs."),
        Defect::OtherUniqueIndexes(indexes) => failing(
            Kind::ForeignIndex,
            "A new message fails or is skipped if it has the same values in that index.",
        )
        .remedy(ask_owner(
            "index",
            indexes,
            "Only the key of an inbox can be unique",
        )),
        Defect::BeforeTriggers(triggers) => failing(
            Kind::ForeignTrigger,
            "If the trigger skips a row, that message counts as processed. The trigger also \
             fires for duplicates.",
        )
        .remedy(ask_owner("trigger", triggers, IN_CONSUMER)),
        Defect::AfterTriggers(triggers) => warning(
            Kind::AfterTrigger,
            "The row of an earlier day's duplicate moves to today. Row triggers see a delete and \
             an insert, and statement triggers an update.",
        )
        .remedy(ask_owner("trigger", triggers, IN_CONSUMER)),
        Defect::Rules(rules) => failing(
            Kind::ForeignRule,
            "Inserts with `on conflict` fail, and others can be lost.",
        )
        .remedy(ask_owner("rule", rules, IN_CONSUMER)),
        Defect::DayConstraints(found) => failing(Kind::ForeignConstraint, CAN_FAIL).remedy(
            ask_owner("constraint", found, "Define it on the parent table"),
        ),
        Defect::UnmarkedDays(_) => warning(
            Kind::Unmarked,
            "The day is never removed, its holds are lost, and a truncation is not noticed.",
        ),
        Defect::ExhaustedSequences(names) => failing(Kind::Sequence, FAIL).remedy(format!(
            "Change {} and its column to bigint.",
            format::list(names)
        )),
        Defect::UnloggedDays(_) => failing(
            Kind::Unlogged,
            "Unlogged rows are lost in a crash or a failover.",
        ),
        Defect::ForcedRowSecurity => failing(Kind::RowSecurity, "The insert of a duplicate fails.")
            .remedy(
                "Let consumers connect as a role that does not own the inbox. The policies then \
             hold for them without being forced, and you can stop forcing them.",
            ),
        Defect::DefaultPartition(partition) => warning(
            Kind::DefaultPartition,
            "PostgreSQL cannot detach partitions concurrently while it exists.",
        )
        .remedy(format!("Move its rows elsewhere, and detach {partition}.")),
        Defect::OtherOwner { .. } => failing(Kind::OtherOwner, "Inserts and runs can fail."),
        Defect::NoAccess(missing) => failing(
            Kind::Access,
            "Inserts fail. If a consumer is gone for good, take it out of consumer_roles.",
        )
        .remedy(Vec::from_iter(missing.iter().filter_map(advice_on_access)).join(" ")),
        Defect::ClosedDatabase(_) => failing(Kind::ClosedDatabase, "Consumers cannot connect."),
        Defect::TriggersOff(setting) => {
            failing(Kind::TriggersOff, DOUBLED).remedy(advice_on_setting(setting))
        }
        Defect::HarmfulSetting(setting @ SessionSetting { name, value, .. }) => failing(
            Kind::Setting,
            &format!("New sessions have {name} = {value}."),
        )
        .remedy(advice_on_setting(setting)),
    };
    let statements = remedy_sql::cure(defect, inbox);
    if !statements.is_empty() {
        let advice = problem.remedy.take().unwrap_or_default();
        problem = problem.remedy(format!("{} {advice}", run_sql(statements)).trim_end());
    }
    problem
}

/// Returns advice for a consumer role whose access to the inbox cannot be restored by a `grant`.
fn advice_on_access((role, access): &(Identifier, MissingAccess)) -> Option<String> {
    match access {
        MissingAccess::Existence => Some(format!(
            "The role {role} was dropped or renamed: restore it."
        )),
        MissingAccess::ExemptionFrom(policy) => Some(format!(
            "The policy {policy} refuses every row of {role}: ask its owner to correct it."
        )),
        _ => None,
    }
}

fn advice_on_setting(setting: &SessionSetting) -> String {
    if !setting.is_server_wide {
        return "Then let the consumers connect again.".into();
    }
    format!(
        "Run `alter system reset {}` and `select pg_reload_conf()`. If the setting stays, remove \
         it from postgresql.conf or from the server's command line.",
        setting.name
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

pub(super) fn of_unfinished_undo(inbox: &Inbox) -> Problem {
    let undo = format!("inboxd adopt --undo {}", format::inbox_flag(inbox.name()));
    Problem::warning(Kind::UnfinishedUndo, "an undo is not complete")
        .detail("Messages are processed once, but nothing expires, and inserts can be slower.")
        .remedy(format!(
            "Unless it is still running, complete it with `{undo}`, or go back to daily \
             partitions with `{undo} --cancel`."
        ))
}

pub(super) fn of_publication(inbox: &Inbox, name: &Identifier, risk: SubscriberRisk) -> Problem {
    let summary = format!("a subscriber cannot follow the publication {name}");
    let problem = Problem::warning(Kind::Publication, summary);
    let effect = format!("{risk}. While it is stopped, its slot keeps WAL on this server.");
    problem.detail(effect).remedy(format!(
        "Give subscribers a publication that lists whole tables, includes deletes, and has the \
         option publish_via_partition_root. The steps are in docs/replication.md. If all of the \
         publication's readers can handle new tables, as change data capture tools can, run \
         `inboxd acknowledge --publication {} {}`.",
        format::shell_word(&name.0),
        format::inbox_flag(inbox.name())
    ))
}

pub(super) fn run_sql(statements: impl IntoIterator<Item = Sql>) -> String {
    format!("Run `{}`.", Sql::join(statements, "; "))
}
