//! The reasons for which an undo does not begin, each with its remedy, and what the undo will cost.

use chrono::TimeDelta;
use serde::Deserialize;

use super::pin::{self, RESUME};
use crate::service::{
    adopt::{
        facts::{Dependent, DependentKind, Source},
        refusals,
        report::{
            Finding, Report,
            Severity::{Change, Refusal},
        },
        step::ONLINE_TIMEOUT,
    },
    error::{Error, ErrorKind, Result},
    format,
    inbox::{Partition, PartitionBy, Stage},
    inspect::{Defect, Inbox, Parent, Relation},
    postgres::{Pause, Role, Session, Sql, catalog, remedy_sql, sql, sql_file},
};

/// For the estimate. It is less than docs/performance.md has measured on a busy server.
const ROWS_PER_SECOND: i64 = 5_000;

/// A row of `sql/catalog/unique_keys.sql`.
#[derive(Deserialize)]
struct UniqueKey {
    columns: String,
    predicate: String,
    has_equal_nulls: bool,
}

pub(super) fn of_shape(table: &Parent) -> Option<Finding> {
    match table.partition_by() {
        Some(PartitionBy::MessageId) => Some(Refusal.finding(
            "it is partitioned by UUIDv7 ids, so it has its real key and needs no undo",
            "`inboxd unmanage` ends its maintenance",
        )),
        Some(PartitionBy::InboxDay) if !table.is_managed() => Some(Refusal.finding(
            "inboxd does not manage it",
            "Run `inboxd adopt` for it first",
        )),
        _ => refusals::of_owner(table),
    }
}

pub(super) fn of_pause(pause: &Pause) -> Finding {
    let cause = format!("maintenance is paused: {}", pause.reason);
    Change.finding(cause, "Run `inboxd resume`")
}

/// Adds the refusals and the costs to the report. If rows must move, it reads all days.
pub(super) async fn of_inbox(
    session: &mut Session,
    inbox: &Inbox,
    accepts_moves: bool,
    report: &mut Report,
) -> Result<()> {
    let (table, source) = (&inbox.parent, Source::read(session, &inbox.parent).await?);
    report.add(source.dependents.iter().filter_map(of_dependent));
    report.add(
        source
            .memberships
            .iter()
            .filter_map(|one| refusals::of_membership(table, one)),
    );
    report.add(inbox.partitions.iter().filter_map(of_day));
    for schema in [&table.name.schema, &inbox.object_names().prefix.schema] {
        if !catalog::may_create_in(session, &table.owner.name, schema).await? {
            let grant = remedy_sql::grant_create(schema, &table.owner.name);
            let cause = format!("its owner may not create objects in the schema {schema}");
            report.add([Change.finding(cause, format!("Run `{grant}`"))]);
        }
    }

    // Without a target yet, a run creates a new day, and all rows move there.
    let target = pin::choose_day(session, inbox)
        .await?
        .map(|target| target.partition.oid);
    let others = Vec::from_iter(table.attached().filter(|day| Some(day.oid) != target));
    let size = |day: &&Relation| {
        sql!(
            "select count(*), (select sum(pg_total_relation_size(relid))
               from pg_partition_tree({oid}::oid::regclass)) from {day}",
            oid = day.oid,
            day = day.name
        )
    };
    let query = sql!(
        "select json_build_array(sum(rows), sum(bytes)) from ({sizes}) as day (rows, bytes)",
        sizes = Sql::join(
            others.iter().map(size).chain([sql!("select 0, 0")]),
            " union all "
        ),
    );
    let role = Role::owner(&table.owner);
    let (rows, bytes): (i64, i64) = session.fetch_json(&role, query, ONLINE_TIMEOUT).await?;
    report.add(
        inbox
            .defects
            .iter()
            .filter_map(|defect| of_defect(defect, rows > 0, accepts_moves)),
    );
    if rows == 0 {
        return Ok(());
    }

    if !source.publications.is_empty() && !accepts_moves {
        let names = format::list(&source.publications);
        report.add([Change.finding(
            format!("the publication {names} would send each moved row as a delete and an insert"),
            "A subscriber copes with that, but change data capture may take it for a new message. \
             Take the table out of the publication, or confirm with --accept-moves",
        )]);
    }
    report.add(clashes(session, inbox).await?);
    report.notes = vec![
        format!(
            "{} must move into one partition. Expect that to take about {}, and to need up to {} \
             of disk space, and more than that of WAL.",
            format::count(rows, "row"),
            format::elapsed(TimeDelta::seconds(rows / ROWS_PER_SECOND + 1)),
            format::bytes(bytes),
        ),
        "Consumers go on, but inserts can be slower meanwhile. A worker that updates a row while \
         it moves gets the error 40001, and must try again."
            .into(),
        "You can interrupt the undo. Then run it again, or end it with --undo --cancel.".into(),
    ];
    Ok(())
}

/// The inbox's parent table is dropped at the end, so nothing may depend on it.
fn of_dependent(Dependent { kind, name }: &Dependent) -> Option<Finding> {
    let cause = match kind {
        DependentKind::IncomingForeignKey => format!("the foreign key {name} references it"),
        DependentKind::View => format!("the view {name} depends on it"),
        DependentKind::Rule | DependentKind::User => format!("{name} depends on it"),
        _ => return None,
    };
    Some(Change.finding(cause, "Remove that, and create it again after the undo"))
}

fn of_day(day: &Partition) -> Option<Finding> {
    let (cause, remedy) = match day.stage {
        Stage::Gone => return None,
        _ if day.is_held() => ("is on hold", "End the hold with `inboxd release`"),
        _ if day.is_removing() => return None,
        Stage::Detaching(_) | Stage::Detached(_) => (
            "was detached by hand, so its messages would be lost",
            "`inboxd status` shows how to attach it again, or how to accept the loss",
        ),
        Stage::Attached if day.marker.is_none() => (
            "does not have inboxd's comment, so it would not be dropped",
            "Give it the comment 'Managed by inboxd', or detach it",
        ),
        Stage::Attached => return None,
    };
    Some(Change.finding(format!("the partition {} {cause}", day.name), remedy))
}

fn of_defect(defect: &Defect, has_moves: bool, accepts_moves: bool) -> Option<Finding> {
    let is_in_the_way = match defect {
        Defect::AfterTriggers(triggers) if has_moves && !accepts_moves => {
            let names = Vec::from_iter(triggers.iter().map(|trigger| &trigger.name));
            return Some(Change.finding(
                format!(
                    "the trigger {} would fire for each moved row",
                    format::list(&names)
                ),
                "Remove it for the time of the undo, or confirm with --accept-moves",
            ));
        }
        // These could drop, refuse or hide a moved row.
        Defect::BeforeTriggers(_) | Defect::DayConstraints(_) | Defect::ForcedRowSecurity => {
            has_moves
        }
        Defect::MissingKey { .. }
        | Defect::OtherUniqueIndexes(_)
        | Defect::DefaultPartition(_)
        | Defect::OtherOwner { .. }
        | Defect::UnreadablePolicy => true,
        _ => false,
    };
    is_in_the_way.then(|| Change.finding(defect.to_string(), "`inboxd status` shows the remedy"))
}

/// Finds the rows that are in different days, and that a unique key of one table would refuse.
async fn clashes(session: &mut Session, inbox: &Inbox) -> Result<Vec<Finding>> {
    let target = pin::choose_day(session, inbox)
        .await?
        .map(|target| target.partition);
    let newest = || inbox.parent.attached().max_by_key(|day| day.range());
    let input = Vec::from_iter(
        target
            .or_else(newest)
            .map(|day| ("table", day.oid.to_string())),
    );
    let keys: Vec<UniqueKey> = session
        .read_catalog(sql_file!("catalog/unique_keys"), &input)
        .await?;
    let (role, mut found) = (Role::owner(&inbox.parent.owner), Vec::new());
    for key in keys {
        let query = sql!(
            sql_file!("adopt/find_clashes"),
            inbox = inbox.name(),
            key = inbox.key.names(),
            columns = Sql::from_catalog(&key.columns),
            predicate = Sql::from_catalog(&key.predicate),
            has_equal_nulls = key.has_equal_nulls,
        );
        let examples: Vec<String> = session.fetch_json(&role, query, ONLINE_TIMEOUT).await?;
        found.extend(examples.iter().map(|rows| {
            Change.finding(
                format!(
                    "({}) must be unique, but several days have {rows}",
                    key.columns
                ),
                "Delete or change all but one of these rows",
            )
        }));
    }
    Ok(found)
}

/// A row can clash with one that was inserted after the undo began. The error then names both.
pub(super) async fn explain_failed_move(
    session: &mut Session,
    inbox: &Inbox,
    error: Error,
) -> Error {
    let mut report = Report::default();
    if error.kind == ErrorKind::InvalidData {
        report.add(clashes(session, inbox).await.unwrap_or_default());
    }
    let clash = report.require_ready(format!("rows cannot be moved. {RESUME}."));
    clash
        .err()
        .unwrap_or(error.context("move rows").with_hint(RESUME))
}
