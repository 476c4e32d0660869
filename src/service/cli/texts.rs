//! Formats the results of commands as human-readable text.

use std::{io::Write, iter::zip, net::SocketAddr};

use chrono::{DateTime, TimeDelta, Utc};
use tabwriter::TabWriter;

use super::embedded::Embedded;
use crate::clock;
use crate::service::{
    commands::{
        init::Setup,
        pause,
        preview::{Plan, PlannedStep},
        runs::{describe_kept, describe_step},
    },
    format::{self, date, list, one_line, rounded, time},
    health::{InboxView, PartitionView, Problem, Snapshot, Status},
    inbox::{Day, Inbox, PartitionBy, Policy, QualifiedName},
    inspect,
    postgres::{
        Database, Event, RunRecord, StepRecord,
        ddl::default_table::{NO_CONFLICT_TARGET, example_insert_sql},
        messages::Message,
    },
    run::{Context, command::Command},
};

/// The width of the column with an event's level: that of `warning`.
const LEVEL_WIDTH: usize = 7;

/// The line that tells the operator which database a command works on.
pub(super) fn database(database: &Database) -> String {
    format!("Using {database}.\n")
}

/// The hint that `inboxd init` prints at its end, with an insert statement to try.
pub(super) fn first_insert(inbox: &Inbox) -> String {
    let mut text = format!(
        "\nTry the inbox in psql. This statement inserts one row the first time, and no row when \
         you repeat it:\n\n  {}\n\n",
        example_insert_sql(inbox.name(), Day::containing(clock::now()))
    );
    text += match inbox.partition_by {
        PartitionBy::InboxDay => NO_CONFLICT_TARGET,
        PartitionBy::MessageId => {
            "Every message id must be a UUIDv7. The insert of another id, or of one that is older \
             than the retention period, fails with 23514, \"no partition of relation found for \
             row\". See docs/uuidv7.md."
        }
    };
    text + "\n"
}

/// Names the settings that a new inbox has from a dropped one, which are those that come neither
/// from the defaults nor from the operator. Empty if there are none.
pub(super) fn inherited_policy(inbox: &Inbox, context: &Context) -> String {
    let name = inbox.name();
    let mut fresh = context
        .scope
        .settings_for(name)
        .apply_to(&Policy::default());
    // The schema is left out: inboxd may have chosen it just now, and no command can change it.
    fresh.partition_schema = inbox.policy().partition_schema.clone();
    let rows = |policy: &Policy| policy.rows(inbox.partition_by);

    let mut inherited = Vec::new();
    let mut reset = Command::for_database(&context.database)
        .with("policy")
        .with_inbox(name);
    for ((setting, value), (_, default)) in zip(rows(inbox.policy()), rows(&fresh)) {
        if value != default {
            // The stored copy of a policy is untrusted.
            inherited.push(format!("{setting} of {}", one_line(value)));
            let argument = if default == "-" { "" } else { &default };
            reset = reset.with_option(&setting.replace('_', "-"), argument);
        }
    }
    if inherited.is_empty() {
        return String::new();
    }
    format!(
        "{name} inherits the dropped inbox's {}; to use the defaults instead, run {reset}.\n",
        inherited.join(", ")
    )
}

/// The last lines of `inboxd init` and `inboxd adopt`. Empty if there is no inbox to maintain.
pub(super) fn next_steps(inboxes: &[InboxView], context: &Context) -> String {
    if inboxes.is_empty() {
        return String::new();
    }

    let inboxd = Command::for_database(&context.database);
    let lacks_roles = |inbox: &&InboxView| {
        let policy = inbox.policy.as_ref();
        policy.is_some_and(|policy| policy.consumer_roles.is_empty())
    };
    let mut text = String::new();
    if let Some(inbox) = inboxes.iter().find(lacks_roles) {
        let policy = inboxd.with("policy").with_inbox(&inbox.name);
        text += &format!(
            "If your consumers have their own role, run {}. This grants the role access to the \
             inbox, and lets inboxd report if that access is lost.\n",
            policy.with("--consumer-roles ROLE")
        );
    }
    text + "Next, keep `inboxd serve` running to create and remove partitions."
}

/// The instructions that `inboxd serve --embedded` prints at startup.
pub(super) fn first_look(postgres: &Embedded, inbox: &QualifiedName, listen: SocketAddr) -> String {
    format!(
        "\nA private PostgreSQL server is running in {}. It stops when inboxd stops, and its data \
         is kept.\n\n\
         Connect to the server in a second terminal:\n\n  {}\n\n\
         Insert a message. This statement inserts one row the first time, and no row when you \
         repeat it:\n\n  {}\n\n\
         See the state of the inbox in the web UI at http://{listen}\n",
        postgres.folder.display(),
        postgres.psql_command(),
        example_insert_sql(inbox, Day::containing(clock::now())),
    )
}

/// The SQL script that `inboxd init --dry-run` prints.
pub(super) fn setups_sql(setups: &[Setup], context: &Context) -> String {
    let mut summary = String::from("This is a dry run, which has changed nothing.\n\n");
    summary.extend(setups.iter().map(|setup| setup_summary(setup, context)));
    summary +=
        "After this script, `inboxd run` creates the schema inboxd and the future partitions.";

    let mut text = comment_sql(&summary);
    for setup in setups {
        text += &comment_sql(&format!("\n{}", setup.inbox.name()));
        text.extend(setup.scripts.iter().map(ToString::to_string));
    }
    text
}

/// Says in a paragraph what the script does for one inbox.
fn setup_summary(setup: &Setup, context: &Context) -> String {
    let inbox = &setup.inbox;
    let name = inbox.name();
    let mut text = if setup.is_new {
        new_inbox_summary(inbox) + &inherited_policy(inbox, context)
    } else if setup.scripts.is_empty() {
        format!("{name} is already an inbox, and needs no SQL.\n")
    } else {
        format!("{name} is already an inbox. The script renews its privileges or other objects.\n")
    };
    if let Some(change) = &setup.policy_change {
        text += &format!("`inboxd run` then changes the policy of this inbox: {change}.\n");
    }
    for (name, risk) in inspect::risky_publications(inbox) {
        text += &format!(
            "WARNING: a subscriber cannot replicate this inbox through the publication {name}. \
             {risk}.\n"
        );
    }
    text + "\n"
}

fn new_inbox_summary(inbox: &Inbox) -> String {
    let policy = inbox.policy();
    let mut text = format!(
        "The script creates the inbox {}:\n\
         - a table with the message key {}, partitioned by {}\n\
         - today's partition and inboxd's functions, in the schema {}\n",
        inbox.name(),
        inbox.key,
        inbox.partition_by,
        policy.partition_schema,
    );
    if inbox.partition_by == PartitionBy::InboxDay {
        text += "- the guard trigger, which detects duplicates across partitions\n";
    }
    if let Some(retention) = policy.retention {
        let retention = format::duration(retention);
        text += &format!("- the policy, with a retention period of {retention}\n");
    }
    if !policy.consumer_roles.is_empty() {
        let roles = list(&policy.consumer_roles);
        text += &format!("- the privileges of the consumer roles: {roles}\n");
    }
    text
}

/// Comments out every line of a text, so that a line break in a table name cannot inject SQL.
fn comment_sql(text: &str) -> String {
    text.split(['\n', '\r'])
        .map(|line| format!("-- {line}\n"))
        .collect()
}

/// Formats the steps of a run, followed by the health after it.
pub(super) fn run(run: &RunRecord, snapshot: &Snapshot) -> String {
    let steps: String = run.steps.iter().map(step_line).collect();
    steps + &health_after_run(snapshot)
}

/// Like [`run`], but lists only two kinds of step: those that failed, and removals that the
/// `keep_while` condition prevented.
pub(super) fn run_in_brief(run: &RunRecord, snapshot: &Snapshot) -> String {
    let failed = run.steps.iter().filter(|record| record.error().is_some());
    let steps: String = failed.map(step_line).collect();
    steps + &health_after_run(snapshot)
}

fn health_after_run(snapshot: &Snapshot) -> String {
    // The default is never shown, because a database that was never read has no inboxes.
    let now = snapshot.observed_at.unwrap_or_default();
    let summaries: String = snapshot
        .inboxes
        .iter()
        .map(|view| inbox_summary(view, now))
        .collect();
    health_report(snapshot, &summaries)
}

fn step_line(record: &StepRecord) -> String {
    one_line(describe_step(record)) + "\n"
}

/// Formats the result of `inboxd status`: the problems, and a table with a row for each inbox.
/// If the table is wider than the terminal, a list takes its place.
pub(super) fn status(snapshot: &Snapshot, terminal_width: Option<usize>) -> String {
    let mut text = status_table(&snapshot.inboxes);
    let table_width = text.lines().map(textwrap::core::display_width).max();
    if terminal_width.is_some() && table_width > terminal_width {
        text = snapshot.inboxes.iter().map(status_list_item).collect();
    }
    for inbox in &snapshot.inboxes {
        if let Some(accepted) = inbox.accepted_ids_text() {
            text += &format!("{} {accepted}.\n", one_line(&inbox.name));
        }
        if let Some(progress) = inbox.filter_progress {
            text += &format!("{}: {progress}.\n", one_line(&inbox.name));
        }
    }
    if let Some((run, now)) = snapshot.last_run.as_ref().zip(snapshot.observed_at) {
        text += &format!(
            "Last maintenance run: {} ({} ago), {}.\n",
            time(run.started_at, now),
            format::elapsed(now - run.started_at),
            run.outcome_text()
        );
    }
    health_report(snapshot, &text)
}

fn status_list_item(inbox: &InboxView) -> String {
    let [name, status, key, retention, size, ahead, holds] = status_cells(inbox).map(one_line);
    format!(
        "{name}: {status}\n  key: ({key}), retention: {retention}, size: {size}\n  \
         ahead: {ahead}, holds: {holds}\n"
    )
}

/// Without inboxes, the table has no header either.
fn status_table(inboxes: &[InboxView]) -> String {
    if inboxes.is_empty() {
        return String::new();
    }
    let header = [
        "INBOX",
        "STATUS",
        "KEY",
        "RETENTION",
        "SIZE",
        "AHEAD",
        "HOLDS",
    ];
    table(header, inboxes.iter().map(status_cells))
}

/// Formats a table with aligned columns.
fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    // Writing to a vector cannot fail.
    let mut table = TabWriter::new(Vec::new());
    let _ = writeln!(table, "{}", header.join("\t"));
    for cells in rows {
        // A cell can be untrusted, like the reason for a hold.
        let cells = cells.map(one_line);
        let _ = writeln!(table, "{}", cells.join("\t"));
    }
    let aligned = table.into_inner().unwrap_or_default();
    String::from_utf8_lossy(&aligned).into_owned()
}

/// An inbox's cells in [`status_table`], in the order of its header.
fn status_cells(inbox: &InboxView) -> [String; 7] {
    let runway = match inbox.runway_seconds {
        None => "-".into(),
        Some(0) => "none".into(),
        Some(seconds) => rounded(TimeDelta::seconds(seconds)),
    };
    let held_days: Vec<_> = inbox.holds.keys().collect();
    let holds = if held_days.is_empty() {
        "-".into()
    } else {
        list(&held_days)
    };
    [
        inbox.name.to_string(),
        inbox.status.to_string(),
        inbox.key.join(", "),
        inbox.retention_text(),
        inbox.bytes.map_or("unknown".into(), format::bytes),
        runway,
        holds,
    ]
}

/// Formats a table of partitions for each inbox.
pub(super) fn partitions(partitions: &[PartitionView]) -> String {
    let header = [
        "DAY",
        "TABLE",
        "STATE",
        "ROWS",
        "SIZE",
        "REMOVAL NOT BEFORE",
        "HOLD",
    ];
    let mut text = String::new();
    for of_inbox in partitions.chunk_by(|a, b| a.inbox == b.inbox) {
        let table = table(header, of_inbox.iter().map(partition_cells));
        text += &format!("{}\n{table}\n", one_line(&of_inbox[0].inbox));
    }
    text
}

fn partition_cells(partition: &PartitionView) -> [String; 7] {
    let day = partition.day.map(|day| match partition.from {
        Some(_) => day.to_string(),
        // An adopted table also covers all earlier days.
        None => format!("up to {day}"),
    });
    let date = partition.removal_at.map(format::timestamp);
    let removal = match (date, partition.removal_obstacle) {
        (Some(date), Some(obstacle)) => Some(format!("{date} ({obstacle})")),
        (date, obstacle) => date.or(obstacle.map(String::from)),
    };
    let cells = [
        day,
        Some(partition.table.clone()),
        Some(partition.state.to_string()),
        partition.rows_estimate.map(|rows| rows.to_string()),
        partition.bytes.map(format::bytes),
        removal,
        partition.hold.clone(),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".into()))
}

/// Formats the events, which arrive newest first, with the oldest at the top.
pub(super) fn history(events: &[Event], terminal_width: Option<usize>) -> String {
    if events.is_empty() {
        return "No events.".into();
    }
    // On a terminal, a description has lines of its own. For `grep`, it stays beside its time.
    let is_split = terminal_width.is_some();
    let oldest_first = events.iter().rev();
    oldest_first
        .map(|event| event_lines(event, is_split))
        .collect()
}

fn event_lines(event: &Event, is_split: bool) -> String {
    let at = format::timestamp(event.at);
    let description = one_line(&event.description);
    let mut text = if is_split {
        format!("{at}  {}\n    {description}", event.level)
    } else {
        format!("{at}  {:LEVEL_WIDTH$}  {description}", event.level)
    };
    if let Some(by) = event.attribution() {
        text += &format!(" ({})", one_line(by));
    }
    text.push('\n');
    if let Some(detail) = &event.detail {
        text += &indented(detail, "    ");
    }
    text
}

fn indented(text: &str, indent: &str) -> String {
    text.lines()
        .map(|line| format!("{indent}{line}\n"))
        .collect()
}

/// Formats a health report: the problems, then `inboxes_text`, then advice and other notes.
fn health_report(snapshot: &Snapshot, inboxes_text: &str) -> String {
    let mut text: String = snapshot.problems.iter().map(problem_paragraph).collect();
    text += inboxes_text;
    for advice in &snapshot.advice {
        text += &format!("Advice: {}\n", one_line(&advice.text));
    }
    for note in snapshot.untested_notes(None) {
        text += &format!("{}\n", one_line(note));
    }
    if let Some(pause) = &snapshot.paused {
        text += &pause::notice(pause.until);
        // The remedy of a failing problem may be to resume at once.
        if snapshot.status != Status::Failing {
            text += &format!(" {}.", Command::default().advice_to_resume());
        }
        text += "\n";
    }
    text
}

fn problem_paragraph(problem: &Problem) -> String {
    // Nothing has broken in a new database, although monitoring must not take it for healthy.
    if problem.is_new_database() {
        return format!("{}.\n{}\n", problem.title, problem.explanation());
    }
    let severity = problem.severity.to_string().to_uppercase();
    let details = indented(&problem.explanation(), "  ");
    format!("{severity} {}\n{details}\n", one_line(&problem.title))
}

fn inbox_summary(inbox: &InboxView, now: DateTime<Utc>) -> String {
    let status = match inbox.status {
        Status::Healthy => "is healthy",
        Status::Warning => "has a warning",
        Status::Failing => "is failing",
    };
    let name = one_line(&inbox.name);
    match inbox.runway_seconds {
        Some(seconds) => {
            let runway = runway_text(TimeDelta::seconds(seconds), now);
            format!("{name} {status}. It has {runway}.\n")
        }
        None => format!("{name} {status}.\n"),
    }
}

/// Completes the sentence "It has …" with the time until an inbox runs out of partitions.
fn runway_text(runway: TimeDelta, now: DateTime<Utc>) -> String {
    if runway.is_zero() {
        return "run out of partitions".into();
    }
    // The runway ends at midnight, which belongs to the first day without a partition.
    let last_day = date(now + runway - TimeDelta::seconds(1), now);
    format!(
        "partitions for the next {}, until {last_day}",
        rounded(runway)
    )
}

/// Formats the planned steps under a heading for each day. Every night repeats the routine of the
/// first, so later days list only their removals.
pub(super) fn plan(plan: &Plan) -> String {
    let mut text = String::new();
    if let Some(pause) = &plan.paused {
        text += &pause::notice(pause.until);
        text += " This plan begins when the pause ends.\n";
    }

    let routine_from = Day::containing(plan.from).plus(2).start();
    let (listed, routine): (Vec<&PlannedStep>, Vec<_>) = plan.steps.iter().partition(|planned| {
        planned.at < routine_from || planned.step.action.ends_removal() || planned.is_kept
    });
    for steps_of_day in listed.chunk_by(|a, b| Day::containing(a.at) == Day::containing(b.at)) {
        text += &format!("{}\n", date(steps_of_day[0].at, clock::now()));
        text.extend(steps_of_day.iter().copied().map(planned_step_lines));
    }
    if listed.iter().any(|it| it.step.action.ends_removal()) {
        text += "A scheduled run makes each removal on its date or later.\n";
    }
    if !routine.is_empty() {
        text += &format!(
            "From {} on, only the removals are listed. Add --json to see the routine maintenance \
             too, which has {}.\n",
            date(routine_from, clock::now()),
            format::count(routine.len(), "further step")
        );
    }
    if plan.steps.is_empty() {
        text += "Nothing to do.\n";
    }
    if let Some((at, partition)) = &plan.next_removal {
        let (at, partition) = (time(*at, clock::now()), one_line(partition));
        text += &format!("The next removal is that of {partition}, on {at} or later.\n");
    }
    text
}

fn planned_step_lines(planned: &PlannedStep) -> String {
    let step = &planned.step;
    if planned.is_kept {
        return format!("  {}\n", one_line(describe_kept(step.table())));
    }
    let mut text = format!("  {}: {}\n", one_line(step), one_line(&step.reason));
    if !planned.locks.is_empty() {
        let tables = one_line(list(&planned.locks));
        text += &format!("    briefly locks {tables}\n");
    }
    text
}

/// Formats a stored message: its partition, and then a line for each column.
pub(super) fn message(message: &Message) -> String {
    let mut text = format!(
        "Found the message in {}, in the partition {}.\n",
        one_line(&message.inbox),
        one_line(&message.partition)
    );
    if let Some(note) = &message.note {
        text += &format!("{note}\n");
    }
    for (column, value) in &message.row {
        text += &format!("  {}: {value}\n", one_line(column));
    }
    for column in &message.hidden {
        text += &format!("  {}: {}\n", one_line(column), Message::NOT_SHOWN);
    }
    text
}
